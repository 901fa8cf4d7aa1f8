//! Distinguishes a cluster from its copies. All restores of one backup with the same members share a cluster id, so the
//! first leader also picks a random epoch. A restored cluster records its ancestors, so that their surviving nodes
//! stop.

use std::io;

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::kv::{Batch, Read, Space, Txn};
use crate::storage::marker::ClusterId;

/// How many ancestors are kept. Older clusters are assumed to be long gone.
const ANCESTORS_MAX: usize = 16;

const LINEAGE_KEY: &[u8] = b"lineage";
/// Holds the ancestors on a restored disk, until a leader has written them to the Raft log.
const ANCESTORS_KEY: &[u8] = b"ancestors";

/// A cluster that was superseded by a cluster restored from its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestor {
    pub cluster: ClusterId,
    /// `None` if it had no lineage yet.
    pub epoch: Option<u64>,
}

/// The replicated identity of a cluster. It exists once the cluster has had a leader, and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// A random number.
    pub epoch: u64,
    /// Whether the cluster was restored or recovered. A trial restore, which supersedes no cluster, sets this too.
    pub is_restored: bool,
    /// The superseded clusters, starting with the direct parent.
    pub ancestors: Vec<Ancestor>,
}

impl Lineage {
    pub fn read(rows: &dyn Read) -> io::Result<Option<Lineage>> {
        rows.get(Space::SYSTEM, LINEAGE_KEY)?.map(|bytes| codec::decode(&bytes)).transpose()
    }

    /// Whether `other` is an ancestor of this cluster. An unknown epoch matches any epoch.
    pub fn descends_from(&self, other: Ancestor) -> bool {
        self.ancestors.iter().any(|entry| entry.cluster == other.cluster && !epochs_differ(entry.epoch, other.epoch))
    }

    /// Stores the lineage, unless there is one.
    pub(crate) fn record(&self, txn: &mut Txn<'_>) -> io::Result<()> {
        if Lineage::read(txn)?.is_none() {
            txn.put(Space::SYSTEM, LINEAGE_KEY, codec::encode(self)?);
        }
        Ok(())
    }
}

/// Whether both epochs are known and differ.
pub(crate) fn epochs_differ(left: Option<u64>, right: Option<u64>) -> bool {
    left.zip(right).is_some_and(|(left, right)| left != right)
}

/// Returns the ancestors that a restore has left on this disk, or `None` if it was not restored.
pub(crate) fn pending_ancestors(rows: &dyn Read) -> io::Result<Option<Vec<Ancestor>>> {
    rows.get(Space::META, ANCESTORS_KEY)?.map(|bytes| codec::decode(&bytes)).transpose()
}

/// Makes the cluster `parent`, whose state is in `txn`, the ancestor of a new one. A trial restore has no parent. The
/// ancestors go into `local`, outside the state hash, so that every Roost version restores an older backup to the same
/// state.
pub(crate) fn inherit(txn: &mut Txn<'_>, parent: Option<ClusterId>, local: &mut Batch) -> io::Result<()> {
    let old = Lineage::read(txn)?;
    let epoch = old.as_ref().map(|old| old.epoch);
    let mut ancestors = Vec::from_iter(parent.map(|cluster| Ancestor { cluster, epoch }));
    if let Some(old) = old {
        ancestors.extend(old.ancestors.into_iter().filter(|_| parent.is_some()));
        txn.delete(Space::SYSTEM, LINEAGE_KEY);
    }
    ancestors.truncate(ANCESTORS_MAX);
    local.put(Space::META, ANCESTORS_KEY, codec::encode(&ancestors)?);
    Ok(())
}
