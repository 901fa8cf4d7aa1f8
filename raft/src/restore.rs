//! Creates a node's data directory for a new cluster from a snapshot file, offline.
//!
//! Every node of the new cluster restores the same file with the same members and gets the same state. Only the disk's
//! random id differs between them. The cluster id is new, so that nodes of the old cluster, which may still run, are
//! rejected. Log indexes, which are the events' revisions, skip ahead. A new revision therefore never equals one that
//! the old cluster issued after the backup.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

use openraft::Membership;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use crate::apply::AppliedPosition;
use crate::codec::corrupt;
use crate::kv::{Batch, Txn};
use crate::lineage;
use crate::log::mark_purged;
use crate::snapshot::{self, SnapshotData, SnapshotFile, SnapshotHeader};
use crate::storage::engine::Engine;
use crate::storage::marker::{ClusterId, DiskMarker};
use crate::storage::rocks::{RocksBudget, RocksEngine};
use crate::storage::wal::create_mark;
use crate::system;
use crate::types::{CommittedLeaderId, LogId, Member, NodeId, StoredMembership};

/// How far log indexes skip ahead: more than any cluster writes between its last backup and its loss.
const INDEX_MARGIN: u64 = 1_000_000_000;

/// All that a restored state depends on, besides the snapshot and the members.
pub type Amendment = Vec<u8>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredCluster {
    pub cluster_id: ClusterId,
    /// The index at which the new cluster's log begins.
    pub index: u64,
}

/// Turns `data_dir` (new or empty) into a disk of `node_id` in a new cluster of `members` with the snapshot's state.
/// `rewrite` changes the parts of the state that must not be taken over unchanged.
pub fn restore(
    file: &Path,
    data_dir: &Path,
    node_id: NodeId,
    members: &BTreeMap<NodeId, Member>,
    rewrite: impl Fn(&mut Txn<'_>) -> io::Result<()>,
) -> io::Result<RestoredCluster> {
    restore_amended(file, data_dir, (node_id, members), unamended(rewrite))
}

/// Like [`restore`], for a `rewrite` whose result may differ between nodes. It returns that difference, and nodes with
/// different amendments get different cluster ids.
pub fn restore_amended(
    file: &Path,
    data_dir: &Path,
    (node_id, members): (NodeId, &BTreeMap<NodeId, Member>),
    rewrite: impl Fn(&mut Txn<'_>) -> io::Result<Amendment>,
) -> io::Result<RestoredCluster> {
    create_data_dir(file, data_dir, (node_id, members), rewrite, |old| reuses_most_addresses(old, members))
}

/// Like [`restore`], but for state recovered from a surviving node. The new cluster always supersedes the old one.
pub fn restore_survivor(
    file: &Path,
    data_dir: &Path,
    node_id: NodeId,
    members: &BTreeMap<NodeId, Member>,
    rewrite: impl Fn(&mut Txn<'_>) -> io::Result<()>,
) -> io::Result<RestoredCluster> {
    create_data_dir(file, data_dir, (node_id, members), unamended(rewrite), |_| true)
}

fn unamended(rewrite: impl Fn(&mut Txn<'_>) -> io::Result<()>) -> impl Fn(&mut Txn<'_>) -> io::Result<Amendment> {
    move |txn| rewrite(txn).map(|()| Amendment::new())
}

/// Whether `members` reuse a majority of the old voters' addresses. If not, the restore may be a trial on a spare
/// machine, and must not make the original cluster's nodes stop as superseded.
fn reuses_most_addresses(old: &SnapshotHeader, members: &BTreeMap<NodeId, Member>) -> bool {
    let voters: Vec<&Member> = old.membership.voter_ids().filter_map(|id| old.membership.get_node(&id)).collect();
    voters.iter().filter(|voter| members.values().any(|new| new.peer == voter.peer)).count() > voters.len() / 2
}

fn create_data_dir(
    file: &Path,
    data_dir: &Path,
    (node_id, members): (NodeId, &BTreeMap<NodeId, Member>),
    rewrite: impl Fn(&mut Txn<'_>) -> io::Result<Amendment>,
    supersedes: impl Fn(&SnapshotHeader) -> bool,
) -> io::Result<RestoredCluster> {
    if !members.contains_key(&node_id) {
        return Err(corrupt(format!("node {node_id} is not one of the members")));
    }
    std::fs::create_dir_all(data_dir)?;
    if std::fs::read_dir(data_dir)?.next().is_some() {
        return Err(corrupt(format!("{} is not empty", data_dir.display())));
    }
    let verified = SnapshotFile::verify(file)?;
    let engine = RocksEngine::open(&data_dir.join("db"), RocksBudget::default())?;
    let snapshots = data_dir.join("snapshots");
    std::fs::create_dir_all(&snapshots)?;
    let copy = snapshots.join("restoring.snapshot");
    io::copy(&mut snapshot::open_content(file)?, &mut File::create_new(&copy)?)?;
    let staged = snapshot::stage(SnapshotData::File(SnapshotFile { path: copy, ..verified }), &snapshots)?;
    snapshot::install(&engine, &staged)?;
    let parent = staged.header.cluster_id.filter(|_| supersedes(&staged.header));
    let (index, amendment) = init_cluster(&engine, parent, members, rewrite)?;
    let cluster_id = new_cluster_id(&staged, members, &amendment);
    let mut marker = DiskMarker::open(&engine, node_id).map_err(io::Error::other)?;
    marker.join(&engine, cluster_id).map_err(io::Error::other)?;
    engine.flush()?;
    create_mark(&data_dir.join("synced.mark"))?;
    File::open(data_dir)?.sync_all()?;
    Ok(RestoredCluster { cluster_id, index })
}

/// Returns an id that is equal on every node that restores the same backup with the same members.
fn new_cluster_id(file: &SnapshotFile, members: &BTreeMap<NodeId, Member>, amendment: &[u8]) -> ClusterId {
    let mut hasher = blake3::Hasher::new_derive_key("roost 2026 restored cluster id v1");
    hasher.update(file.header.hash.to_string().as_bytes());
    hasher.update(format!("{:?} {:?}", file.header.cluster_id, file.header.last_log_id).as_bytes());
    for (id, member) in members {
        hasher.update(&id.to_be_bytes());
        hasher.update(member.peer.as_bytes());
    }
    hasher.update(amendment);
    let mut id = [0; 16];
    hasher.finalize_xof().fill(&mut id);
    ClusterId(u128::from_be_bytes(id))
}

/// Places the state at the beginning of a new cluster's log, and returns that index.
fn init_cluster(
    engine: &dyn Engine,
    parent: Option<ClusterId>,
    members: &BTreeMap<NodeId, Member>,
    rewrite: impl Fn(&mut Txn<'_>) -> io::Result<Amendment>,
) -> io::Result<(u64, Amendment)> {
    let mut position = AppliedPosition::read(engine)?;
    let last = position.applied.map_or(0, |id| id.index());
    // The first entry of every cluster has term 0. The new disks have no vote, so the first election is in term 1. An
    // old, higher term here would make every later log id smaller than this one.
    let log_id = LogId::new(CommittedLeaderId::new(0), last + INDEX_MARGIN);
    let voters: BTreeSet<NodeId> = members.keys().copied().collect();
    let membership = Membership::new(vec![voters], members.clone()).map_err(io::Error::other)?;
    position.applied = Some(log_id);
    position.membership = StoredMembership::new(Some(log_id), membership);
    let mut txn = Txn::new(engine);
    system::delete_nodes(&mut txn)?;
    let mut batch = Batch::default();
    lineage::inherit(&mut txn, parent, &mut batch)?;
    let amendment = rewrite(&mut txn)?;
    for (space, key, value) in txn.into_rows().into_ops() {
        if let Some(old) = engine.get(space, &key)? {
            position.hash.remove(space, &key, &old);
        }
        if let Some(value) = &value {
            position.hash.add(space, &key, value);
        }
        batch.ops.push((space, key, value));
    }
    position.put(&mut batch)?;
    mark_purged(&mut batch, log_id)?;
    engine.write(batch)?;
    Ok((log_id.index(), amendment))
}

/// Returns whether a running node has this data directory open.
pub fn is_in_use(data_dir: &Path) -> io::Result<bool> {
    let lock = match OpenOptions::new().read(true).write(true).open(data_dir.join("db").join("LOCK")) {
        Ok(lock) => lock,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    // RocksDB holds this lock while it is open. A lock obtained here is released at once, when the file is closed.
    match fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(false),
        Err(Errno::ACCESS | Errno::AGAIN) => Ok(true),
        Err(error) => Err(error.into()),
    }
}
