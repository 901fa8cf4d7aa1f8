//! Replays the whole Raft log of a stopped node offline, and writes the resulting state as a snapshot file.
//!
//! The node may not know that its last entries were committed, even though their clients got a reply. Once the majority
//! is lost no node can tell, so all entries are applied. Each was proposed by a leader, so the cluster could have
//! reached the resulting state. That state must never rejoin the old cluster, so the replay works on a copy.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::stream;
use openraft::storage::{RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine};

use crate::apply::StateStore;
use crate::codec::corrupt;
use crate::log::{LogOpenError, LogStore};
use crate::machine::Machine;
use crate::storage::engine::Engine;
use crate::storage::log_files::LOG_DIR;
use crate::storage::marker::{ClusterId, DiskError, DiskMarker};
use crate::storage::rocks::{RocksBudget, RocksEngine};
use crate::storage::wal::WalSyncer;
use crate::types::{Member, NodeId};

/// The file that records how far the Raft log was synced, so that lost writes can be detected.
const MARK_FILE: &str = "synced.mark";

/// The state of a node after its last entry.
#[derive(Clone, Debug)]
pub struct ReplayedState {
    /// A snapshot file in the work directory.
    pub file: PathBuf,
    pub node_id: NodeId,
    /// The node's addresses in the last membership of its log.
    pub member: Member,
    pub cluster_id: ClusterId,
    /// The last index that the node had applied, as far as its disk shows.
    pub applied_index: u64,
    pub last_log_index: u64,
}

/// Replays the log in `data_dir`, which stays unchanged and must not be in use. `work_dir` is a new directory on the
/// same file system, which the caller removes. If `expected` is set, any other node's disk is refused.
pub fn replay<M: Machine>(
    data_dir: &Path,
    work_dir: &Path,
    expected: Option<NodeId>,
    machine: M,
) -> io::Result<ReplayedState> {
    if !data_dir.join("db").join("CURRENT").try_exists()? {
        return Err(io::Error::new(io::ErrorKind::NotFound, "it contains no data of a node"));
    }
    let copy = work_dir.join("copy");
    copy_disk(data_dir, &copy)?;
    let replayed =
        futures::executor::block_on(replay_copy(&copy, work_dir.join("recovered.snapshot"), expected, machine))?;
    fs::remove_dir_all(copy)?;
    Ok(replayed)
}

async fn replay_copy<M: Machine>(
    copy: &Path,
    file: PathBuf,
    expected: Option<NodeId>,
    machine: M,
) -> io::Result<ReplayedState> {
    let engine: Arc<dyn Engine> = Arc::new(RocksEngine::open(&copy.join("db"), RocksBudget::default())?);
    let (node_id, cluster_id) = read_identity(engine.as_ref(), expected)?;
    let wal = WalSyncer::start(engine.clone(), &copy.join(MARK_FILE))?;
    let mut log = LogStore::open(engine.clone(), wal, &copy.join("db")).map_err(to_recovery_error)?;
    let mut store = StateStore::open(engine, copy.join("snapshots"), machine)?;
    let applied_index = store.applied_state().await?.0.max(log.committed()?).map_or(0, |id| id.index());
    apply_remaining(&mut log, &mut store).await?;
    let (last, membership) = store.applied_state().await?;
    let not_member = || corrupt(format!("node {node_id} is not a member of its cluster; use another node or a backup"));
    let member = membership.get_node(&node_id).cloned().ok_or_else(not_member)?;
    let snapshot = store.get_snapshot_builder().await.build_snapshot().await?;
    let mut out = BufWriter::new(File::create_new(&file)?);
    snapshot.snapshot.write_to(&mut out)?;
    out.flush()?;
    Ok(ReplayedState {
        file,
        node_id,
        member,
        cluster_id,
        applied_index,
        last_log_index: last.map_or(0, |id| id.index()),
    })
}

/// Executes the entries after the applied one, a few megabytes at a time.
async fn apply_remaining<M: Machine>(log: &mut LogStore, store: &mut StateStore<M>) -> io::Result<()> {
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
            return Err(corrupt(format!("Raft log entry {next} is missing; use another node or a backup")));
        }
        store.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await?;
    }
}

fn read_identity(engine: &dyn Engine, expected: Option<NodeId>) -> io::Result<(NodeId, ClusterId)> {
    let no_cluster = || corrupt("this node has never belonged to a cluster");
    let stored = DiskMarker::read(engine)?.ok_or_else(no_cluster)?;
    let marker = DiskMarker::open(engine, expected.unwrap_or(stored.node_id)).map_err(|error| match error {
        DiskError::Unusable(reason) => {
            corrupt(format!("this disk must not be used: {reason}; use another node or a backup"))
        }
        error => io::Error::other(error),
    })?;
    Ok((marker.node_id, marker.cluster_id.ok_or_else(no_cluster)?))
}

/// Rewords a log error, because its usual advice assumes a running cluster.
fn to_recovery_error(error: LogOpenError) -> io::Error {
    let reason = match error {
        LogOpenError::Io(error) => return error,
        LogOpenError::NoMark => format!("{MARK_FILE} is missing or damaged, so the Raft log may be incomplete"),
        LogOpenError::Lost { found_index, synced, .. } => {
            format!(
                "the disk has lost data: its Raft log ends at index {found_index}, but {} was durable",
                synced.index
            )
        }
    };
    corrupt(format!("{reason}; use another node or a backup"))
}

fn copy_disk(from: &Path, to: &Path) -> io::Result<()> {
    for dir in ["db".into(), Path::new("db").join(LOG_DIR), "snapshots".into()] {
        fs::create_dir_all(to.join(&dir))?;
        if from.join(&dir).try_exists()? {
            copy_files(&from.join(&dir), &to.join(&dir))?;
        }
    }
    if from.join(MARK_FILE).try_exists()? {
        fs::copy(from.join(MARK_FILE), to.join(MARK_FILE))?;
    }
    Ok(())
}

/// Hard-links the immutable files, which hold most of the data, and copies the others.
fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    let sources = fs::read_dir(from)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    let has_extension = |path: &Path, wanted: &str| path.extension().is_some_and(|extension| extension == wanted);
    let newest_segment = sources.iter().filter(|path| has_extension(path, "seg")).max();
    for source in &sources {
        let target = to.join(source.file_name().unwrap_or_default());
        let is_written_once = ["sst", "snapshot", "seg"].iter().any(|extension| has_extension(source, extension));
        let is_immutable = is_written_once && Some(source) != newest_segment;
        // Some file systems do not support hard links.
        let is_linked = is_immutable && fs::hard_link(source, &target).is_ok();
        if !is_linked && source.metadata()?.is_file() {
            fs::copy(source, &target)?;
        }
    }
    Ok(())
}
