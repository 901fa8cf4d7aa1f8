//! Executes the whole log of a stopped node, offline, and writes the resulting state as a snapshot file.
//!
//! The node may not know that the last entries of its log were committed, although their clients were answered. After
//! the loss of the majority no node can tell, so all are executed. Each was proposed by a leader, so that is a state
//! which the cluster could have reached. It must not return to the old cluster: the work is done on a copy.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::stream;
use openraft::storage::{RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine};

use crate::apply::StateStore;
use crate::codec::corrupt;
use crate::log::{LogStore, OpenError};
use crate::machine::Machine;
use crate::storage::engine::Engine;
use crate::storage::marker::{ClusterId, Marker, Refused};
use crate::storage::rocks::{RocksBudget, RocksEngine};
use crate::storage::wal::Wal;
use crate::types::{Member, NodeId};

const MARK: &str = "synced.mark";

/// The state of a node after its last entry.
#[derive(Clone, Debug)]
pub struct Replayed {
    /// A snapshot file in the work folder.
    pub file: PathBuf,
    pub node_id: NodeId,
    /// The node's addresses in the last membership of its log.
    pub member: Member,
    pub cluster_id: ClusterId,
    /// The last entry that the node had executed itself.
    pub applied_index: u64,
    pub last_log_index: u64,
}

/// Executes the log in `data_dir`, which is not changed and must not be in use. `work` is a new folder on the same file
/// system, which the caller removes. With `expected`, the disk of another node is refused.
pub fn replay<M: Machine>(data_dir: &Path, work: &Path, expected: Option<NodeId>, machine: M) -> io::Result<Replayed> {
    if !data_dir.join("db").join("CURRENT").exists() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "it contains no data of a node"));
    }
    let copy = work.join("copy");
    copy_disk(data_dir, &copy)?;
    let replayed = futures::executor::block_on(replay_copy(&copy, work.join("recovered.snapshot"), expected, machine))?;
    fs::remove_dir_all(copy)?;
    Ok(replayed)
}

async fn replay_copy<M: Machine>(
    copy: &Path,
    file: PathBuf,
    expected: Option<NodeId>,
    machine: M,
) -> io::Result<Replayed> {
    let engine: Arc<dyn Engine> = Arc::new(RocksEngine::open(&copy.join("db"), RocksBudget::default())?);
    let (node_id, cluster_id) = identity(engine.as_ref(), expected)?;
    let wal = Wal::start(engine.clone(), &copy.join(MARK))?;
    let mut log = LogStore::open(engine.clone(), wal.clone()).map_err(unusable_log)?;
    let mut store = StateStore::open(engine, wal, copy.join("snapshots"), machine)?;
    let applied_index = store.applied_state().await?.0.map_or(0, |id| id.index());
    execute_rest(&mut log, &mut store).await?;
    let (last, membership) = store.applied_state().await?;
    let removed = || corrupt(format!("node {node_id} is not a member of its cluster; use another node or a backup"));
    let member = membership.get_node(&node_id).cloned().ok_or_else(removed)?;
    let snapshot = store.get_snapshot_builder().await.build_snapshot().await?;
    let mut out = BufWriter::new(File::create_new(&file)?);
    snapshot.snapshot.write_to(&mut out)?;
    out.flush()?;
    Ok(Replayed { file, node_id, member, cluster_id, applied_index, last_log_index: last.map_or(0, |id| id.index()) })
}

/// Executes the entries after the applied one, a few megabytes at a time.
async fn execute_rest<M: Machine>(log: &mut LogStore, store: &mut StateStore<M>) -> io::Result<()> {
    let last = log.get_log_state().await?.last_log_id;
    loop {
        let applied = store.applied_state().await?.0;
        // The log may also be older than the state, if the node died just after it had installed a snapshot.
        if applied >= last {
            return Ok(());
        }
        let next = applied.map_or(0, |id| id.index() + 1);
        let entries = log.entries(next, u64::MAX)?;
        if entries.first().is_none_or(|first| first.log_id.index() != next || Some(first.log_id) < applied) {
            return Err(corrupt(format!("log entry {next} is missing; use another node or a backup")));
        }
        store.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await?;
    }
}

fn identity(engine: &dyn Engine, expected: Option<NodeId>) -> io::Result<(NodeId, ClusterId)> {
    let unused = || corrupt("this node has never belonged to a cluster");
    let found = Marker::read(engine)?.ok_or_else(unused)?;
    let marker = Marker::open(engine, expected.unwrap_or(found.node_id)).map_err(|refused| match refused {
        Refused::Condemned(why) => corrupt(format!("this disk must not be used: {why}; use another node or a backup")),
        refused => io::Error::other(refused),
    })?;
    Ok((marker.node_id, marker.cluster_id.ok_or_else(unused)?))
}

/// Replaces the advice of the log's errors, which needs a running cluster.
fn unusable_log(error: OpenError) -> io::Error {
    let why = match error {
        OpenError::Io(error) => return error,
        OpenError::NoMark => format!("{MARK} is missing or damaged, so the log may be incomplete"),
        OpenError::Lost { found_index, synced, .. } => {
            format!("the disk has lost data: its log ends at index {found_index}, but {} was durable", synced.index)
        }
    };
    corrupt(format!("{why}; use another node or a backup"))
}

fn copy_disk(from: &Path, to: &Path) -> io::Result<()> {
    for folder in ["db", "snapshots"] {
        fs::create_dir_all(to.join(folder))?;
        if from.join(folder).exists() {
            copy_files(&from.join(folder), &to.join(folder))?;
        }
    }
    if from.join(MARK).exists() {
        fs::copy(from.join(MARK), to.join(MARK))?;
    }
    Ok(())
}

/// Links the files that are never changed, which are most of the data, and copies the others.
fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let is_immutable = source.extension().is_some_and(|extension| extension == "sst" || extension == "snapshot");
        // Some file systems have no links.
        let is_linked = is_immutable && fs::hard_link(&source, &target).is_ok();
        if !is_linked && source.is_file() {
            fs::copy(&source, &target)?;
        }
    }
    Ok(())
}
