//! What tells a cluster from its copies. All restores of one backup with the same members have the same cluster id, so
//! each first leader also draws an epoch. A restored or recovered cluster knows its ancestors, and so can fence them.

use std::io;

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::kv::{Batch, Read, Space, Txn};
use crate::storage::marker::ClusterId;

/// The first apply version in which clusters have a lineage.
pub const LINEAGE_SINCE: u32 = 11;
/// The machines of older ancestors are long gone.
const ANCESTORS_MAX: usize = 16;

const LINEAGE: &[u8] = b"lineage";
/// The ancestors on a restored disk, until a leader has put them into the log.
const INHERITED: &[u8] = b"ancestors";

/// A cluster that another one, which was made from its state, replaces.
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
    /// Whether it was restored or recovered. A trial was, and has no ancestors.
    pub is_restored: bool,
    /// The parent first.
    pub ancestors: Vec<Ancestor>,
}

impl Lineage {
    pub fn read(rows: &dyn Read) -> io::Result<Option<Lineage>> {
        rows.get(Space::SYSTEM, LINEAGE)?.map(|bytes| codec::decode(&bytes)).transpose()
    }

    /// Whether this cluster was made from that one. An unknown epoch may be any.
    pub fn descends_from(&self, other: Ancestor) -> bool {
        self.ancestors.iter().any(|own| own.cluster == other.cluster && !are_distinct(own.epoch, other.epoch))
    }

    /// Stores the lineage, unless there is one.
    pub(crate) fn record(&self, txn: &mut Txn<'_>) -> io::Result<()> {
        if Lineage::read(txn)?.is_none() {
            txn.put(Space::SYSTEM, LINEAGE, codec::encode(self)?);
        }
        Ok(())
    }
}

/// Whether two epochs are known to be those of different clusters.
pub(crate) fn are_distinct(one: Option<u64>, other: Option<u64>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

/// Returns the ancestors that a restore has left on this disk, or `None` if it was not restored.
pub(crate) fn inherited(rows: &dyn Read) -> io::Result<Option<Vec<Ancestor>>> {
    rows.get(Space::META, INHERITED)?.map(|bytes| codec::decode(&bytes)).transpose()
}

/// Makes the cluster `parent`, whose state is in `txn`, the ancestor of a new one. A mere copy has no parent. The
/// ancestors go into `local`, outside the state hash, so that all versions of a restore make the same state of an older
/// backup.
pub(crate) fn inherit(txn: &mut Txn<'_>, parent: Option<ClusterId>, local: &mut Batch) -> io::Result<()> {
    let former = Lineage::read(txn)?;
    let epoch = former.as_ref().map(|former| former.epoch);
    let mut ancestors = Vec::from_iter(parent.map(|cluster| Ancestor { cluster, epoch }));
    if let Some(former) = former {
        ancestors.extend(former.ancestors.into_iter().filter(|_| parent.is_some()));
        txn.delete(Space::SYSTEM, LINEAGE);
    }
    ancestors.truncate(ANCESTORS_MAX);
    local.put(Space::META, INHERITED, codec::encode(&ancestors)?);
    Ok(())
}
