//! The identity of a disk. It is written before anything else and checked at every start. A node therefore never runs
//! on the data of another node or cluster, or on a format that this binary does not support.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::engine::Engine;
use crate::codec;
use crate::kv::{Batch, Read, Space};
use crate::random;
use crate::types::NodeId;

/// The format of a new disk, which every release opens.
pub const FIRST_FORMAT: u32 = 1;
/// The format of a disk that may have files of the Raft log.
pub const FORMAT: u32 = 2;
const KEY: &[u8] = b"marker";
/// Holds the reason why this disk must no longer be used.
const UNUSABLE_KEY: &[u8] = b"condemned";

/// Identifies a cluster for its whole life. A restored backup is a new cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl ClusterId {
    pub fn random() -> Self {
        ClusterId(u128::from(random::next_u64()) << 64 | u128::from(random::next_u64()))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::str::FromStr for ClusterId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16).map(ClusterId)
    }
}

/// The identity of one disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskMarker {
    pub format: u32,
    pub node_id: NodeId,
    /// A random id, generated on first use. A wiped disk gets a new one, so peers reject it under the old node id.
    pub incarnation: u64,
    /// `None` until the node belongs to a cluster.
    pub cluster_id: Option<ClusterId>,
}

/// Why a node refuses to run on a disk.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error(
        "this disk has format {found}, but this binary reads up to format {FORMAT}. Run the version of Roost that \
         wrote it"
    )]
    Format { found: u32 },
    #[error(
        "this disk belongs to node {found}, but the configuration names node {expected}. Correct node.id or data_dir"
    )]
    Node { found: NodeId, expected: NodeId },
    #[error(
        "this disk belongs to cluster {found}, but the configuration names cluster {expected}. \
         Correct cluster.initial_members, cluster.secret or data_dir"
    )]
    Cluster { found: ClusterId, expected: ClusterId },
    #[error(
        "this disk must not be used: {0}. Keep the directory for diagnosis; start a node on an empty directory under \
         a new node id and run `roostctl member replace`"
    )]
    Unusable(String),
    #[error(
        "this disk is fenced: {0}. To keep this disk, stop the other cluster permanently, and delete the file \
         `fenced` or run `roostctl cluster recover`. To discard it and join that cluster, start on an empty directory"
    )]
    Fenced(String),
    #[error("the storage marker cannot be read: {0}")]
    Io(#[from] io::Error),
}

/// Marks a disk, durably, as unusable for every node.
pub fn mark_unusable(engine: &dyn Engine, reason: &str) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.put(Space::META, UNUSABLE_KEY, reason);
    engine.write(batch)?;
    engine.sync()
}

/// Durably gives a disk the current format. It must belong to a cluster, so that nothing else writes the marker.
pub(crate) fn upgrade_format(engine: &dyn Engine) -> io::Result<()> {
    let marker = DiskMarker::read(engine)?.ok_or_else(|| codec::corrupt("the storage marker is missing"))?;
    DiskMarker { format: FORMAT, ..marker }.store(engine)
}

impl DiskMarker {
    pub fn read(view: &dyn Read) -> io::Result<Option<Self>> {
        view.get(Space::META, KEY)?.map(|bytes| codec::decode(&bytes)).transpose()
    }

    /// Reads the disk's marker, or creates one on an empty disk. Fails if the disk belongs to a different node.
    pub fn open(engine: &dyn Engine, node_id: NodeId) -> Result<Self, DiskError> {
        let Some(marker) = DiskMarker::read(engine)? else {
            let marker =
                DiskMarker { format: FIRST_FORMAT, node_id, incarnation: random::next_u64(), cluster_id: None };
            marker.store(engine)?;
            return Ok(marker);
        };
        if !(FIRST_FORMAT..=FORMAT).contains(&marker.format) {
            return Err(DiskError::Format { found: marker.format });
        }
        if marker.node_id != node_id {
            return Err(DiskError::Node { found: marker.node_id, expected: node_id });
        }
        if let Some(reason) = engine.get(Space::META, UNUSABLE_KEY)? {
            return Err(DiskError::Unusable(String::from_utf8_lossy(&reason).into_owned()));
        }
        Ok(marker)
    }

    /// Records durably that this disk belongs to `cluster_id` from now on.
    pub fn join(&mut self, engine: &dyn Engine, cluster_id: ClusterId) -> Result<(), DiskError> {
        match self.cluster_id {
            Some(found) if found != cluster_id => Err(DiskError::Cluster { found, expected: cluster_id }),
            Some(_) => Ok(()),
            None => {
                self.cluster_id = Some(cluster_id);
                Ok(self.store(engine)?)
            }
        }
    }

    pub(crate) fn store(&self, engine: &dyn Engine) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(Space::META, KEY, codec::encode(self)?);
        engine.write(batch)?;
        engine.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::mem::MemEngine;

    #[test]
    fn another_nodes_or_clusters_disk_is_refused() {
        let engine = MemEngine::default();
        let mut marker = DiskMarker::open(&engine, 1).unwrap();
        marker.join(&engine, ClusterId(7)).unwrap();
        engine.lose_unsynced();
        assert_eq!(DiskMarker::open(&engine, 1).unwrap(), marker);
        assert!(matches!(DiskMarker::open(&engine, 2), Err(DiskError::Node { found: 1, expected: 2 })));
        assert!(matches!(marker.join(&engine, ClusterId(8)), Err(DiskError::Cluster { .. })));
    }

    #[test]
    fn a_disk_marked_as_unusable_is_refused_permanently() {
        let engine = MemEngine::default();
        DiskMarker::open(&engine, 1).unwrap();
        mark_unusable(&engine, "a bit flipped").unwrap();
        engine.lose_unsynced();
        let refused = DiskMarker::open(&engine, 1).unwrap_err();
        assert!(refused.to_string().contains("a bit flipped"), "{refused}");
    }

    #[test]
    fn another_format_is_refused() {
        let engine = MemEngine::default();
        DiskMarker { format: FORMAT + 1, node_id: 1, incarnation: 0, cluster_id: None }.store(&engine).unwrap();
        assert!(matches!(DiskMarker::open(&engine, 1), Err(DiskError::Format { .. })));
    }
}
