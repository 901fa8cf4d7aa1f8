//! Raft snapshots. A snapshot is a pinned view until it is streamed, then a checksummed file. Backups use this format.

mod format;
mod install;
mod sealed;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use format::{SnapshotReader, write_kept_rows, write_snapshot};
pub use install::{install, resume_install, stage};
pub use sealed::SealWriter;
pub(crate) use sealed::open_content;

use crate::apply::{StateHash, StateView};
use crate::kv::{Read, Space};
use crate::record;
use crate::storage::marker::{ClusterId, DiskMarker};
use crate::types::{LogId, NodeId, SnapshotMeta, StoredMembership};

/// The first record of a snapshot, which identifies it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    pub cluster_id: Option<ClusterId>,
    /// The node that built the snapshot.
    pub node_id: NodeId,
    #[serde(with = "record::field")]
    pub last_log_id: Option<LogId>,
    #[serde(with = "record::field")]
    pub membership: StoredMembership,
    /// Hash of all rows. It is recomputed and compared while reading.
    pub hash: StateHash,
}

impl SnapshotHeader {
    pub fn from_view(view: &StateView) -> io::Result<Self> {
        let marker = DiskMarker::read(view)?;
        let position = view.position()?;
        Ok(SnapshotHeader {
            cluster_id: marker.as_ref().and_then(|marker| marker.cluster_id),
            node_id: marker.map_or(0, |marker| marker.node_id),
            last_log_id: position.applied,
            membership: position.membership,
            hash: position.hash,
        })
    }

    pub fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last_log_id, last_membership: self.membership.clone() }
    }
}

/// A complete and verified snapshot file.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    pub path: PathBuf,
    pub header: SnapshotHeader,
    /// The number of rows in the file.
    pub rows: u64,
    /// Removes the file if it was not moved elsewhere.
    #[allow(dead_code, reason = "held for its Drop")]
    pub(crate) temporary: Option<Arc<TemporaryFile>>,
}

/// Removes its file when dropped, unless it was renamed before.
#[derive(Debug)]
pub struct TemporaryFile(pub PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The file may have been renamed, or never created.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl SnapshotFile {
    /// Reads the whole file and checks all checksums, the row count and the state hash. An etcdctl trailer is allowed.
    pub fn verify(path: &Path) -> io::Result<Self> {
        let mut reader = SnapshotReader::open(open_content(path)?)?;
        while reader.next_chunk()?.is_some() {}
        Ok(SnapshotFile {
            path: path.to_path_buf(),
            rows: reader.rows(),
            header: reader.into_header(),
            temporary: None,
        })
    }
}

/// A snapshot as openraft passes it around.
#[derive(Clone)]
pub enum SnapshotData {
    /// Built here: a pinned view that is encoded when it is streamed.
    Pinned { rows: Arc<dyn Read>, header: Arc<SnapshotHeader> },
    /// Received from the leader: a complete, verified file.
    File(SnapshotFile),
}

impl SnapshotData {
    /// Writes the snapshot in the file format. Returns the number of rows.
    pub fn write_to(&self, out: &mut dyn io::Write) -> io::Result<u64> {
        match self {
            SnapshotData::Pinned { rows, header } => write_snapshot(rows.as_ref(), header, out),
            SnapshotData::File(file) => {
                io::copy(&mut File::open(&file.path)?, out)?;
                Ok(file.rows)
            }
        }
    }
}

/// The spaces in the order of their rows in a snapshot.
const SPACES: [Space; 5] = Space::REPLICATED;
