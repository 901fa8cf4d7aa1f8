//! Implements `RaftStateMachine`: applies batches, publishes events after the write, then replies to the proposers.
//! Also builds and installs snapshots.
//!
//! Apply writes to memory alone. Every applied entry is durable in a quorum's logs, and the applied position is written
//! atomically with the rows. The Raft log is purged only up to a snapshot, which is flushed. So a crash merely causes
//! some entries to be applied again, with exactly the same result.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use futures::{FutureExt, Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{OptionalSend, entry::RaftEntry};

use super::cache::RowCache;
use super::position::AppliedPosition;
use super::shared::{AppliedEvents, SharedState, Snapshot, SystemState};
use crate::apply_version;
use crate::codec::{self, corrupt};
use crate::failpoint;
use crate::kv::{Batch, Read, Space, Txn};
use crate::machine::{ApplyContext, Machine};
use crate::offload::run_blocking;
use crate::snapshot::{self, SnapshotData};
use crate::storage::engine::Engine;
use crate::system::{self, FIRST_APPLY_VERSION, SystemCommand};
use crate::types::{
    CommandKind, EntryOutcome, LogCommand, LogEntry, LogId, Payload, SnapshotMeta, StoredMembership, TypeConfig,
};

/// Maximum number of entries in a batch. It bounds memory and the delay of the first reply.
const BATCH_ENTRIES_MAX: usize = 1024;
/// Command bytes after which a batch is closed.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// A batch is split once its rows and replies take this much memory, because a short command may write a lot.
const WRITE_BYTES_MAX: usize = 32 << 20;
/// Once an entry's commands have produced this many bytes of writes and replies, the rest are left for the proposer to
/// resend. The result of an entry must not depend on the binary, so changing this constant, or how [`Txn::bytes`]
/// counts, needs a new apply version (the cluster-wide feature version).
const ENTRY_WRITE_BYTES_MAX: usize = 16 << 20;
/// Larger batches are applied as blocking work, or they would stall the Raft core on the same worker thread.
const INLINE_COMMANDS_MAX: usize = 256;
const INLINE_BYTES_MAX: usize = 256 << 10;

/// The state machine as openraft drives it.
pub struct StateStore<M: Machine> {
    shared: Arc<SharedState<M>>,
    position: AppliedPosition,
    cache: RowCache,
}

impl<M: Machine> StateStore<M> {
    /// Opens the state, and finishes any snapshot installation that a crash interrupted.
    pub fn open(engine: Arc<dyn Engine>, snapshot_dir: PathBuf, machine: M) -> io::Result<Self> {
        snapshot::resume_install(engine.as_ref(), &snapshot_dir)?;
        check_apply_version::<M>(engine.as_ref())?;
        let position = AppliedPosition::read(engine.as_ref())?;
        machine.on_restore(engine.as_ref())?;
        let shared = SharedState::new(engine, snapshot_dir, machine, &position)?;
        Ok(StateStore { shared: Arc::new(shared), position, cache: RowCache::default() })
    }

    pub(crate) fn shared(&self) -> Arc<SharedState<M>> {
        self.shared.clone()
    }

    /// Applies consecutive entries and replies to their proposers.
    fn apply_batch(&mut self, entries: Vec<EntryResponder<TypeConfig>>, bytes: usize) -> io::Result<()> {
        let mut commands = 0;
        let is_slow = bytes > INLINE_BYTES_MAX
            || entries.iter().any(|(entry, _)| {
                let (count, is_slow) = estimate_cost(&self.shared.machine, entry);
                commands += count;
                is_slow || commands > INLINE_COMMANDS_MAX
            });
        if is_slow { run_blocking(|| self.apply_entries(entries)) } else { self.apply_entries(entries) }
    }

    /// Applies the entries in as few writes as the memory limit allows.
    fn apply_entries(&mut self, entries: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        let mut entries = entries.into_iter().peekable();
        while entries.peek().is_some() {
            let started = Instant::now();
            // After an error the cache may be ahead of the engine.
            self.apply_chunk(&mut entries).inspect_err(|_| self.cache = RowCache::default())?;
            self.shared.record_apply(started.elapsed());
        }
        Ok(())
    }

    /// Replaces the state with a snapshot's.
    fn install(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        let shared = self.shared.clone();
        let file = snapshot::stage(data, &shared.snapshot_dir)?;
        if file.header.last_log_id != meta.last_log_id {
            return Err(corrupt("the snapshot file does not match its announced position"));
        }
        shared.begin_install();
        self.cache = RowCache::default();
        snapshot::install(shared.engine.as_ref(), &file)?;
        check_apply_version::<M>(shared.engine.as_ref())?;
        self.position = AppliedPosition::read(shared.engine.as_ref())?;
        shared.machine.on_restore(shared.engine.as_ref())?;
        *shared.system.write() = SystemState::read(shared.engine.as_ref())?;
        shared.record_hash(&self.position);
        shared.advance_visible_index(meta.last_log_id);
        shared.finish_install();
        Ok(())
    }

    /// Applies entries until their rows and replies fill one write.
    fn apply_chunk(&mut self, entries: &mut impl Iterator<Item = EntryResponder<TypeConfig>>) -> io::Result<()> {
        let shared = self.shared.clone();
        let rows = self.cache.reader(shared.engine.as_ref());
        let mut txn = Txn::new(&rows);
        let mut next = self.position.clone();
        let mut entry_events = Vec::new();
        let mut replies = Vec::new();
        let mut reply_bytes = 0;
        for (entry, responder) in entries {
            next.applied = Some(entry.log_id);
            let mut events = Vec::new();
            let outcome = execute(&shared, &entry, &mut txn, &mut next, &mut events);
            txn.check_storage()?;
            let outcome = outcome?;
            if !events.is_empty() {
                entry_events.push(AppliedEvents { index: entry.index(), events });
            }
            if let Some(responder) = responder {
                reply_bytes += outcome.bytes();
                replies.push((responder, outcome));
            }
            if txn.bytes() + reply_bytes > WRITE_BYTES_MAX {
                break;
            }
        }
        if txn.is_suspect() {
            shared.mark_suspect();
        }
        let batch = self.build_batch(txn, &mut next)?;
        let system_changed = batch.ops.iter().any(|(space, _, _)| *space == Space::SYSTEM);
        failpoint::point("apply.before_write");
        shared.advance_visible_index(next.applied);
        shared.engine.write_unlogged(batch)?;
        failpoint::point("apply.after_write");
        if system_changed {
            *shared.system.write() = SystemState::read(shared.engine.as_ref())?;
        }
        self.position = next;
        shared.record_hash(&self.position);
        shared.publish(self.position.applied, entry_events);
        for (responder, outcome) in replies {
            responder.send(outcome);
        }
        Ok(())
    }

    /// Returns the changed rows with the resulting hash and position, and records them in the cache.
    fn build_batch(&self, txn: Txn<'_>, next: &mut AppliedPosition) -> io::Result<Batch> {
        let mut batch = Batch::default();
        for (space, key, value) in txn.into_rows().into_ops() {
            if space.is_hashed() {
                let [old, new] = self.cache.replace(self.shared.engine.as_ref(), space, &key, value.as_deref())?;
                if old == new {
                    continue;
                }
                next.hash.replace(old, new);
            }
            batch.ops.push((space, key, value));
        }
        next.put_changes(&self.position, &mut batch)?;
        Ok(batch)
    }
}

/// Fails if this binary is too old for the cluster's apply version, because it would apply entries differently.
fn check_apply_version<M: Machine>(rows: &dyn Read) -> io::Result<()> {
    let version = system::apply_version(rows)?;
    let supported = apply_version::supported::<M>();
    if version <= supported {
        return Ok(());
    }
    Err(corrupt(format!(
        "the cluster runs apply version {version}, this binary supports {supported}: upgrade this node"
    )))
}

/// Returns the version by which a command that was written at `version` is executed, if this binary can execute it.
fn replay_version<M: Machine>(machine: &M, index: u64, command: &LogCommand, version: u32) -> io::Result<u32> {
    let oldest = M::OLDEST_REPLAYED_VERSION;
    if version >= oldest {
        return Ok(version);
    }
    let is_founding = command.kind == CommandKind::App && machine.is_founding_command(&command.data);
    if version == FIRST_APPLY_VERSION && is_founding {
        return Ok(oldest);
    }
    Err(corrupt(format!(
        "Raft log entry {index} has apply version {version}, and this binary replays only from {oldest}. Let the \
         previous release apply it on this disk, or replace this node once the others are upgraded"
    )))
}

/// Returns the number of commands in the entry, and whether any of them may be slow.
fn estimate_cost<M: Machine>(machine: &M, entry: &LogEntry) -> (usize, bool) {
    let Payload::Normal(command) = &entry.payload else { return (1, false) };
    match command.kind {
        CommandKind::System => (1, false),
        CommandKind::App => (1, machine.is_slow(&command.data)),
        CommandKind::AppBatch => match codec::decode_batch(command.data.clone()) {
            Ok(batch) => (batch.len(), batch.iter().any(|data| machine.is_slow(data))),
            Err(_) => (1, false),
        },
    }
}

fn is_system(entry: &LogEntry) -> bool {
    matches!(&entry.payload, Payload::Normal(command) if command.kind == CommandKind::System)
}

fn execute<M: Machine>(
    shared: &SharedState<M>,
    entry: &LogEntry,
    txn: &mut Txn<'_>,
    position: &mut AppliedPosition,
    events: &mut Vec<M::Event>,
) -> io::Result<EntryOutcome> {
    let command = match &entry.payload {
        Payload::Blank => return Ok(EntryOutcome::Empty),
        Payload::Membership(membership) => {
            if membership.get_joint_config().len() > 1 {
                failpoint::point("joint-membership");
            }
            let removed = position.membership.nodes().map(|(id, _)| *id).filter(|id| membership.get_node(id).is_none());
            for node in removed.collect::<Vec<_>>() {
                system::apply(&SystemCommand::Retire { node }, txn)?;
            }
            position.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            return Ok(EntryOutcome::Empty);
        }
        Payload::Normal(command) => command,
    };
    let term = **entry.log_id.committed_leader_id();
    if command.term != term {
        // openraft's batch API cannot fence by term, so each entry carries the term in which it was proposed.
        return Ok(EntryOutcome::Fenced);
    }
    match command.kind {
        CommandKind::System => {
            let command: SystemCommand = codec::decode(&command.data)?;
            if let SystemCommand::CompareHash { at, hash } = command {
                shared.compare_hash(at, hash);
            }
            let reply = system::apply(&command, txn)?;
            check_apply_version::<M>(txn)?;
            Ok(EntryOutcome::Reply(codec::encode(&reply)?))
        }
        CommandKind::App | CommandKind::AppBatch => {
            let context = ApplyContext {
                index: entry.index(),
                term,
                leader: command.proposer,
                apply_version: replay_version(&shared.machine, entry.index(), command, system::apply_version(txn)?)?,
            };
            let decode_error =
                |error| corrupt(format!("Raft log entry {} cannot be executed by this binary: {error}", entry.log_id));
            if command.kind == CommandKind::App {
                let reply = shared.machine.apply(&context, &command.data, txn, events);
                return reply.map(EntryOutcome::Reply).map_err(decode_error);
            }
            let start_bytes = txn.bytes();
            let mut replies = Vec::new();
            let mut reply_bytes = 0;
            for command in codec::decode_batch(command.data.clone())? {
                // This limit has the same effect on every node. The proposer resends the remaining commands.
                if txn.bytes() - start_bytes + reply_bytes > ENTRY_WRITE_BYTES_MAX {
                    break;
                }
                let reply = shared.machine.apply(&context, &command, txn, events).map_err(decode_error)?;
                txn.release_savepoints();
                reply_bytes += shared.machine.counted_bytes(context.apply_version, &reply);
                replies.push(reply);
            }
            Ok(EntryOutcome::Replies(replies))
        }
    }
}

impl<M: Machine> RaftStateMachine<TypeConfig> for StateStore<M> {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder<M>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.position.applied, self.position.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        // A batch may reach the end of the stream, which is then polled once more.
        let mut entries = entries.fuse();
        let mut batch = Vec::new();
        let mut bytes = 0;
        loop {
            let next = if batch.is_empty() { Some(entries.next().await) } else { entries.next().now_or_never() };
            let Some(next) = next else {
                // No further entry is ready: apply these now instead of letting their proposers wait.
                self.apply_batch(std::mem::take(&mut batch), bytes)?;
                bytes = 0;
                continue;
            };
            let Some(entry) = next.transpose()? else { break };
            let is_checkpoint = is_system(&entry.0);
            if is_checkpoint || batch.len() >= BATCH_ENTRIES_MAX || bytes >= BATCH_BYTES_MAX {
                self.apply_batch(std::mem::take(&mut batch), bytes)?;
                bytes = 0;
            }
            if is_checkpoint {
                // Every node ends a batch here, so that the hashes can be compared.
                self.shared.add_checkpoint(entry.0.index().saturating_sub(1), self.position.hash);
            }
            bytes += codec::entry_bytes(&entry.0);
            batch.push(entry);
        }
        self.apply_batch(batch, bytes)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder<M> {
        SnapshotBuilder { shared: self.shared.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        run_blocking(|| self.install(meta, data))?;
        let shared = self.shared.clone();
        let index = self.position.index();
        shared.publish(self.position.applied, vec![AppliedEvents { index, events: Vec::new() }]);
        shared.has_snapshot.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Pins the newest state. A view that was kept since the last build would keep all rows that were deleted since.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        if !self.shared.has_snapshot.load(Ordering::SeqCst) {
            return Ok(None);
        }
        self.shared.snapshot().map(Some)
    }
}

/// Pins the current state. Rows are copied only when the snapshot is streamed.
pub struct SnapshotBuilder<M: Machine> {
    shared: Arc<SharedState<M>>,
}

impl<M: Machine> RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder<M> {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let snapshot = self.shared.snapshot()?;
        // Raft may now purge the entries.
        self.shared.flush().await?;
        self.shared.has_snapshot.store(true, Ordering::SeqCst);
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests;
