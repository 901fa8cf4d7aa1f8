//! Creates a new cluster from a backup. This module changes the state machine's rows; `roost_raft::restore` does the
//! rest.
//!
//! - Timestamps skip ahead during the quarantine, to the bound in the old cluster's marker.
//! - Ids skip ahead, so that none is reused. They resume from a time-based value, in case the backup is restored again.
//! - Request sessions are deleted. A restored node derives its boot number from its clock. If that clock is behind the
//!   old node's, an old session would reject all its requests as stale. No delayed retry of an old request can arrive,
//!   because forwarded calls carry their cluster id.
//! - The etcd key space resumes at a revision that the old cluster never reached, and its history is compacted. An old
//!   watcher therefore receives an error and rereads, instead of missing changes.
//! - Worker revisions and server ids skip ahead too, and worker sessions end. Otherwise a node of the old cluster,
//!   which may still be running, would be assigned channels and would fence out its own coordinator. Other leases are
//!   kept.
//! - Events are deleted and their ids skip ahead, so that subscribers detect the gap.
//! - The first entry skips all of these further, to a time-based value, to get past earlier restores.
//! - Pchannels are unassigned until the end of a quarantine, which outlasts the old streaming nodes. Their terms resume
//!   from a time-based value, beyond any that the old cluster or an earlier restore assigned.
//! - No files are deleted until an operator resumes garbage collection, because the object store may have files that
//!   are newer than the backup.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use roost_raft::injected_bug;
use roost_raft::kv::Txn;
pub use roost_raft::restore::{RestoredCluster, is_in_use};
use roost_raft::types::{Member, NodeId};
use roost_state_machine::pb::store::{AccessRemoval, Clock, IdCounter};
use roost_state_machine::state::cluster::id::RESTORE_MARGIN;
use roost_state_machine::state::cluster::{backup, journal, restored, worker};
use roost_state_machine::state::data::{garbage, history};
use roost_state_machine::state::engine::tables::{CLOCK, ID_COUNTER, RETIRED_REPLIES, SESSIONS};
use roost_state_machine::state::streaming::{pchannel, quarantine};
use roost_state_machine::state::{View, clear_replies, keyspace};

/// Number of pchannel terms and assignment revisions to skip, to get past any that the old cluster used.
const TERM_MARGIN: u32 = 1 << 20;

/// The parameters for restoring one node of the new cluster.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    pub file: PathBuf,
    /// Must not exist or be empty. Its contents are unusable until [`restore`] has returned.
    pub data_dir: PathBuf,
    /// The id of the restored node, which must be in `members`.
    pub node_id: NodeId,
    /// The initial voters, which must be identical for every restored node.
    pub members: BTreeMap<NodeId, Member>,
}

/// Writes the data directory of one node of the new cluster.
pub fn restore(options: &RestoreOptions) -> io::Result<RestoredCluster> {
    restore_without(options, &[])
}

/// Like [`restore`], but also applies removals of access that are newer than the file.
pub fn restore_without(options: &RestoreOptions, removals: &[AccessRemoval]) -> io::Result<RestoredCluster> {
    let RestoreOptions { file, data_dir, node_id, members } = options;
    let removals: &[AccessRemoval] = if injected_bug::is_active("restore-revives-rights") { &[] } else { removals };
    roost_raft::restore::restore_amended(file, data_dir, (*node_id, members), |txn| {
        let mut amendment: Vec<u8> = removals.iter().flat_map(prost::Message::encode_length_delimited_to_vec).collect();
        // Release 0.5.0 begins no quarantine then, so a node that it has restored has another state.
        if quarantine::precedes_first_channel(txn)? {
            amendment.extend(b"quarantine");
        }
        backup::removals::replay(txn, removals)?;
        rewrite_state(txn)?;
        Ok(amendment)
    })
}

pub(super) fn rewrite_state(txn: &mut Txn<'_>) -> io::Result<()> {
    backup::inherit(txn)?;
    skip_ids(txn)?;
    quarantine::begin(txn)?;
    worker::revoke_all(txn)?;
    let margin = restored::offline_margin(View::new(txn).rules()?);
    worker::skip_revisions(txn, margin)?;
    keyspace::skip_revisions(txn, margin.cast_signed())?;
    journal::skip_ids(txn, margin)?;
    pchannel::skip_terms(txn, TERM_MARGIN)?;
    garbage::hold_after_restore(txn, garbage::HOLD_RESTORED)?;
    history::restart(txn)?;
    end_sessions(txn)
}

/// Skips the ids that the old cluster may have assigned after the backup, because none may be assigned again.
fn skip_ids(txn: &mut Txn<'_>) -> io::Result<()> {
    let next = View::new(txn).next_id()?.checked_add(RESTORE_MARGIN);
    let next = next.ok_or_else(|| io::Error::other("the id space is used up"))?;
    // Under one cluster id, every release must restore the same state, so the backup's own rules apply.
    let view = View::new(txn);
    let backup_ms = if view.rules()?.ids_skip_time_since_backup() { view.clock_ms()? } else { 0 };
    ID_COUNTER.put(txn, &(), &IdCounter { next, backup_ms });
    Ok(())
}

/// Deletes the per-node sessions and replies that deduplicate retries, and resets their cleanup cursor in `CLOCK`.
fn end_sessions(txn: &mut Txn<'_>) -> io::Result<()> {
    SESSIONS.clear(txn)?;
    clear_replies(txn)?;
    RETIRED_REPLIES.clear(txn)?;
    // Without this row, no entry was ever applied, and the first entry has yet to initialize the cluster.
    if let Some(clock) = CLOCK.get(txn, &())? {
        CLOCK.put(txn, &(), &Clock { next_sweep_ms: 0, sweep_cursor: 0, retired: 0, ..clock });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use prost::Message;
    use roost_raft::Host;
    use roost_raft::apply::StateHash;
    use roost_raft::host::HostConfig;
    use roost_raft::kv::{KeyRange, MemTables, Read, Space};
    use roost_raft::machine::{ApplyContext, Machine};
    use roost_raft::snapshot::{SealWriter, SnapshotHeader, write_snapshot};
    use roost_raft::types::{CommittedLeaderId, LogId};
    use roost_state_machine::pb::etcd::api::{PutRequest, RangeRequest};
    use roost_state_machine::pb::store::WorkerRole;
    use roost_state_machine::state::cluster::worker::RegisterWorker;
    use roost_state_machine::state::cluster::worker::SetWorkerPrefix;
    use roost_state_machine::state::engine::tables::{REPLIES, REPLY_PAGES};
    use roost_state_machine::state::keyspace::{GrantLease, PutKey, ReclaimHistory};
    use roost_state_machine::state::keyspace::{KeyspaceCommand, KeyspaceError, MvccError};
    use roost_state_machine::state::testing::{World, create_database};
    use roost_state_machine::state::{AllocId, Command, Entry, Reply, RequestId, Roost, WorkerCommand, WorkerReply};

    use super::*;

    /// A snapshot of an old cluster in term 7, whose next id is 500, as `etcdctl snapshot save` leaves it.
    fn backup(file: &std::path::Path) {
        let tables = MemTables::default();
        let mut txn = Txn::new(&tables);
        ID_COUNTER.put(&mut txn, &(), &IdCounter { next: 500, backup_ms: 0 });
        let mut hash = StateHash::default();
        let add = &mut |key: &[u8], value: &[u8]| {
            hash.add(Space::STATE, key, value);
            Ok(std::ops::ControlFlow::Continue(()))
        };
        txn.scan(Space::STATE, KeyRange::ALL, false, add).unwrap();
        let last_log_id = Some(LogId::new(CommittedLeaderId::new(7), 100));
        let header = SnapshotHeader { cluster_id: None, node_id: 4, last_log_id, membership: Default::default(), hash };
        let mut file = std::fs::File::create(file).unwrap();
        let mut sealing = SealWriter::new(&mut file);
        write_snapshot(&txn, &header, &mut sealing).unwrap();
        sealing.finish().unwrap();
    }

    /// The state of an old cluster whose node was started twice, with its clock in the future.
    fn with_sessions() -> MemTables {
        let mut tables = MemTables::default();
        for (index, (boot, sequence)) in [(9000, 0), (9000, 1), (9001, 0)].into_iter().enumerate() {
            apply(&mut tables, 1 + index as u64, boot, sequence);
        }
        let mut world = World { tables, ..World::default() };
        let request = RequestId { node: 2, ..RequestId::default() };
        world.run_at(5000, Some(request), create_database("rejected!"));
        world.tables
    }

    fn apply(tables: &mut MemTables, index: u64, boot: u64, sequence: u64) -> Reply {
        let request = Some(RequestId { node: 1, boot, sequence, acked_below: sequence });
        run(tables, index, request, Command::AllocId(AllocId { count: 1 }))
    }

    fn execute(tables: &mut MemTables, index: u64, command: Command) -> Reply {
        run(tables, index, None, command)
    }

    fn run(tables: &mut MemTables, index: u64, request: Option<RequestId>, command: Command) -> Reply {
        let entry = Entry { at_ms: 5000, request, principal: String::new(), source: String::new(), command };
        let context = ApplyContext { index, term: 1, leader: 1, apply_version: 8 };
        let mut txn = Txn::new(tables);
        let reply = Roost.apply(&context, &entry.encode().unwrap(), &mut txn, &mut Vec::new()).unwrap();
        let rows = txn.into_rows();
        tables.commit(rows);
        Reply::decode(&reply).unwrap()
    }

    #[test]
    fn a_restored_node_whose_clock_is_behind_may_write() {
        let rewritten = |mut tables: MemTables| {
            let mut txn = Txn::new(&tables);
            rewrite_state(&mut txn).unwrap();
            let rows = txn.into_rows();
            tables.commit(rows);
            tables
        };
        let mut tables = rewritten(with_sessions());
        assert!(SESSIONS.page(&tables, &(), None, 9).unwrap().is_empty());
        assert!(REPLIES.page(&tables, &(), None, 9).unwrap().is_empty());
        assert!(REPLY_PAGES.page(&tables, &(), None, 9).unwrap().is_empty());
        assert_eq!(tables.len(Space::VERSIONS), 2, "no wording is left beside the quarantine's keys");
        assert!(RETIRED_REPLIES.page(&tables, &(), None, 9).unwrap().is_empty());
        assert_eq!(CLOCK.get(&tables, &()).unwrap(), Some(Clock { now_ms: 5000, ..Clock::default() }));
        let reply = apply(&mut tables, 100, 8000, 0);
        assert!(matches!(reply, Reply::IdsAllocated { first, .. } if first > RESTORE_MARGIN), "{reply:?}");
        assert_eq!(CLOCK.get(&rewritten(MemTables::default()), &()).unwrap(), None);
    }

    #[test]
    fn two_restores_of_one_backup_assign_different_ids() {
        const CREATED_MS: u64 = 1_800_000_000_000;
        let allocate = |txn: &mut Txn<'_>, at_ms| {
            let command = Command::AllocId(AllocId { count: 1_000_000 });
            let entry = Entry { at_ms, request: None, principal: String::new(), source: String::new(), command };
            let context = ApplyContext { index: 1, term: 1, leader: 1, apply_version: Roost::APPLY_VERSION };
            let reply = Roost.apply(&context, &entry.encode().unwrap(), txn, &mut Vec::new()).unwrap();
            let Ok(Reply::IdsAllocated { first, count }) = Reply::decode(&reply) else { panic!("no ids") };
            first..first + i64::from(count)
        };
        let restored_at = |at_ms| {
            let tables = MemTables::default();
            let mut txn = Txn::new(&tables);
            let raise = roost_raft::system::SystemCommand::RaiseApplyVersion { version: Roost::APPLY_VERSION };
            roost_raft::system::apply(&raise, &mut txn).unwrap();
            // The backup is taken from a cluster that has itself just been restored.
            for _ in 0..2 {
                allocate(&mut txn, CREATED_MS);
                rewrite_state(&mut txn).unwrap();
            }
            let first = allocate(&mut txn, at_ms);
            assert_eq!(allocate(&mut txn, at_ms + 1000).start, first.end);
            first
        };
        assert!(restored_at(CREATED_MS + 60_000).end < restored_at(CREATED_MS + 120_000).start);
    }

    /// Runs `test` on the state of a cluster that has the newest apply version and Milvus' root path.
    fn with_new_cluster<T>(at_ms: u64, test: impl FnOnce(&mut Txn<'_>) -> T) -> T {
        let tables = MemTables::default();
        let mut txn = Txn::new(&tables);
        let raise = roost_raft::system::SystemCommand::RaiseApplyVersion { version: Roost::APPLY_VERSION };
        roost_raft::system::apply(&raise, &mut txn).unwrap();
        set_prefix(&mut txn, at_ms);
        test(&mut txn)
    }

    fn set_prefix(txn: &mut Txn<'_>, at_ms: u64) {
        execute_at(txn, at_ms, Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() })));
    }

    fn execute_at(txn: &mut Txn<'_>, at_ms: u64, command: Command) {
        let entry = Entry { at_ms, request: None, principal: String::new(), source: String::new(), command };
        let context = ApplyContext { index: 1, term: 1, leader: 1, apply_version: Roost::APPLY_VERSION };
        Roost.apply(&context, &entry.encode().unwrap(), txn, &mut Vec::new()).unwrap();
    }

    /// Returns the first revision and server id after restores at these times, each of the cluster before it.
    fn restored_at(backup_ms: u64, restores_ms: &[u64]) -> [i64; 2] {
        with_new_cluster(backup_ms, |txn| {
            for at_ms in restores_ms {
                rewrite_state(txn).unwrap();
                set_prefix(txn, *at_ms);
                let compacted = keyspace::revisions(txn).unwrap().compacted;
                set_prefix(txn, at_ms + 1000);
                assert_eq!(keyspace::revisions(txn).unwrap().compacted, compacted);
            }
            let counter = keyspace::get(txn, b"by-dev/meta/session/id").unwrap().unwrap();
            [keyspace::revisions(txn).unwrap().compacted, worker::parse_counter(&counter.value).unwrap()]
        })
    }

    #[test]
    fn a_later_restore_begins_above_the_revisions_and_server_ids_of_earlier_ones() {
        for first in [restored_at(5000, &[100_000]), restored_at(5000, &[80_000, 90_000, 100_000])] {
            // The same backup, a newer one, and one from a clock that was ahead.
            for backup_ms in [5000, 90_000, 900_000] {
                let second = restored_at(backup_ms, &[110_000]);
                assert!(first[0] + 1_000_000 < second[0], "revisions: {first:?}, {second:?}");
                assert!(first[1] + 1_000_000 < second[1], "server ids: {first:?}, {second:?}");
            }
        }
    }

    #[test]
    fn a_backup_without_channels_is_quarantined_unless_roost_is_only_the_etcd() {
        let is_quarantined = |key: &str| {
            with_new_cluster(5000, |txn| {
                let request = PutRequest { key: key.into(), ..PutRequest::default() }.encode_to_vec();
                execute_at(txn, 5000, Command::Keyspace(KeyspaceCommand::Put(PutKey { request })));
                rewrite_state(txn).unwrap();
                quarantine::duration(txn).unwrap().is_some()
            })
        };
        assert!(is_quarantined("colour"));
        assert!(!is_quarantined("by-dev/meta/root-coord/database/db-info/1"));
    }

    #[test]
    fn watchers_of_the_old_cluster_learn_that_their_history_was_compacted() {
        let mut tables = MemTables::default();
        let put = |index: u64, tables: &mut MemTables| {
            let put = PutRequest { key: b"k".to_vec(), value: vec![1], lease: 7, ..PutRequest::default() };
            execute(tables, index, Command::Keyspace(KeyspaceCommand::Put(PutKey { request: put.encode_to_vec() })))
        };
        execute(&mut tables, 1, Command::Keyspace(KeyspaceCommand::GrantLease(GrantLease { id: 7, ttl_s: 60 })));
        put(2, &mut tables);
        let mut txn = Txn::new(&tables);
        rewrite_state(&mut txn).unwrap();
        let rows = txn.into_rows();
        tables.commit(rows);
        // The quarantine takes one revision.
        let revision = 3 + restored::REVISION_MARGIN.cast_signed();
        let now = keyspace::revisions(&tables).unwrap();
        assert_eq!((now.current, now.compacted), (revision, revision));
        // The old cluster may have continued for a while after the backup.
        let seen = keyspace::changes(&tables, b"k", b"", 1000, false, 1 << 20, &mut |_, _| panic!("a change"));
        assert!(matches!(seen, Err(MvccError::Rejected(KeyspaceError::Compacted))), "{seen:?}");
        assert_eq!(keyspace::lease_keys(&tables, 7, None, 9).unwrap(), [b"k"]);
        let read = keyspace::range(&tables, &RangeRequest { key: b"k".to_vec(), ..Default::default() }).unwrap();
        assert_eq!((read.kvs[0].mod_revision, read.header.unwrap().revision), (2, revision));
        execute(&mut tables, 3, Command::Keyspace(KeyspaceCommand::ReclaimHistory(ReclaimHistory)));
        put(4, &mut tables);
        assert_eq!(keyspace::revisions(&tables).unwrap().current, revision + 1);
        let mut seen = Vec::new();
        let next = keyspace::changes(&tables, b"k", b"", revision, true, 1 << 20, &mut |at, events| {
            seen.push((at, events.len(), events[0].prev_kv.is_some()));
        });
        assert_eq!((next.unwrap(), seen), (revision + 2, vec![(revision + 1, 1, true)]));
    }

    #[test]
    fn nodes_of_the_old_cluster_are_not_registered() {
        let mut tables = MemTables::default();
        let command = |command| Command::Worker(command);
        execute(&mut tables, 1, command(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() })));
        for (index, role) in [WorkerRole::StreamingNode, WorkerRole::QueryNode].into_iter().enumerate() {
            let register = RegisterWorker {
                request: vec![index as u8],
                role: role.into(),
                address: format!("127.0.0.1:{}", 1 + index),
                version: "2.6.9".into(),
                hostname: "h".into(),
                labels: BTreeMap::new(),
                capacity: None,
                ttl_s: 60,
            };
            let reply = execute(&mut tables, 2 + index as u64, command(WorkerCommand::Register(register)));
            assert!(matches!(reply, Reply::Worker(WorkerReply::Registered { .. })), "{reply:?}");
        }
        let workers = worker::all(&tables).unwrap();
        assert!(workers.len() == 2 && workers.iter().all(|worker| worker.lease != 0));
        let mut txn = Txn::new(&tables);
        rewrite_state(&mut txn).unwrap();
        let rows = txn.into_rows();
        tables.commit(rows);
        assert!(worker::all(&tables).unwrap().is_empty());
        let sessions = RangeRequest {
            key: b"by-dev/meta/session/q".to_vec(),
            range_end: b"by-dev/meta/session/z".to_vec(),
            ..Default::default()
        };
        assert_eq!(keyspace::range(&tables, &sessions).unwrap().kvs, []);
    }

    #[tokio::test]
    async fn a_restored_node_leads_and_gives_out_new_ids() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("backup");
        let data_dir = home.path().join("node");
        backup(&file);
        let members = BTreeMap::from([(1, Member { peer: "127.0.0.1:1".into(), ..Member::default() })]);
        let options = RestoreOptions { file, data_dir: data_dir.clone(), node_id: 1, members: members.clone() };
        let restored = restore(&options).unwrap();
        assert!(restored.index > 100 && !is_in_use(&data_dir).unwrap());
        // The node starts twice, because the first start must leave a usable disk too.
        for start in 1..=2 {
            let config = HostConfig::new(1, data_dir.clone(), members.clone(), "secret");
            let host = Host::start(config, Roost).await.unwrap();
            let mut leadership = host.leadership();
            let leads = leadership.wait_for(|now| now.is_self);
            tokio::time::timeout(Duration::from_secs(20), leads).await.unwrap().unwrap();
            let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
            let applied = host.read_barrier(deadline).await.unwrap();
            assert!(applied > restored.index, "start {start}: {applied}");
            let view = host.view().unwrap();
            assert_eq!(View::new(&view).next_id().unwrap(), 500 + RESTORE_MARGIN);
            assert_eq!(host.status().unwrap().cluster_id, Some(restored.cluster_id));
            host.stop().await;
            drop((view, host));
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}
