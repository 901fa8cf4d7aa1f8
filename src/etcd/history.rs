//! The leader task that auto-compacts MVCC history, if enabled. Below apply version (cluster feature version) 10, it
//! also deletes compacted rows through Raft, a bounded batch per entry. From 10 on, each node deletes them locally.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::leader::cleanup::CleanupTask;
use roost_state_machine::state::keyspace::{self, KeyspaceCommand, KeyspaceReply, Revisions};
use roost_state_machine::state::{Command, Reply};

/// How often to check for new compactions. Callers never wait for this: a physical compaction deletes its own rows.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between automatic compactions. Each keeps the revision that was current at the previous one, however much
/// was written since, because a watcher may reconnect that late.
const COMPACT_INTERVAL: Duration = Duration::from_secs(60);

pub struct HistoryCompactor {
    /// Number of revisions that automatic compaction keeps; 0 turns it off.
    keep_revisions: u64,
    check_period: Duration,
    compact_period: Duration,
    progress: Mutex<Option<Progress>>,
}

/// The progress of one term.
#[derive(Clone, Copy)]
struct Progress {
    term: u64,
    /// All compacted rows below this revision were reclaimed.
    reclaimed: i64,
    compacted_at: Instant,
    /// The revision that was current at the last automatic compaction.
    prev_revision: i64,
}

#[tonic::async_trait]
impl CleanupTask for HistoryCompactor {
    fn name(&self) -> &'static str {
        "history"
    }

    fn interval(&self) -> Duration {
        self.check_period
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        // A new leader does not know what its predecessor reclaimed, so it starts from revision 0.
        let initial = Progress { term: leader.term(), reclaimed: 0, compacted_at: Instant::now(), prev_revision: 0 };
        let mut progress = self.progress.lock().filter(|saved| saved.term == leader.term()).unwrap_or(initial);
        let result = self.check(leader, &mut progress).await;
        *self.progress.lock() = Some(progress);
        result
    }
}

impl HistoryCompactor {
    pub fn new(keep_revisions: u64) -> Arc<Self> {
        Self::with_intervals(keep_revisions, CHECK_INTERVAL, COMPACT_INTERVAL)
    }

    fn with_intervals(keep_revisions: u64, check_period: Duration, compact_period: Duration) -> Arc<Self> {
        Arc::new(HistoryCompactor { keep_revisions, check_period, compact_period, progress: Mutex::default() })
    }

    async fn check(&self, leader: &Leader, progress: &mut Progress) -> Result<(), CallError> {
        if self.keep_revisions > 0 && progress.compacted_at.elapsed() >= self.compact_period {
            progress.compacted_at = Instant::now();
            self.compact(leader, &mut progress.prev_revision).await?;
        }
        let compacted = keyspace::revisions(leader.view()?.as_ref())?.compacted;
        if progress.reclaimed == compacted {
            return Ok(());
        }
        while leader.propose(Command::Keyspace(KeyspaceCommand::ReclaimHistory)).await?
            == Reply::Keyspace(KeyspaceReply::HistoryReclaimed { more: true })
        {}
        progress.reclaimed = compacted;
        Ok(())
    }

    async fn compact(&self, leader: &Leader, prev_revision: &mut i64) -> Result<(), CallError> {
        let Revisions { current, compacted } = keyspace::revisions(leader.view()?.as_ref())?;
        let oldest_retained = current.saturating_sub(i64::try_from(self.keep_revisions).unwrap_or(i64::MAX));
        let revision = oldest_retained.min(std::mem::replace(prev_revision, current));
        if revision > compacted {
            // The command is rejected if a client has compacted further in the meantime.
            leader.propose(Command::Keyspace(KeyspaceCommand::Compact { revision })).await?;
            tracing::debug!(revision, "compacted automatically");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use prost::Message;
    use roost_cluster::leader::clock::{GuardedClock, SystemClock};
    use roost_cluster::proposer::Proposer;
    use roost_cluster::raft_node::RaftNode;
    use roost_cluster::testing::SoloRaftNode;
    use roost_state_machine::pb::etcd::api::PutRequest;
    use roost_state_machine::state::engine::tables::KEY_SPACE;

    use super::*;

    const TICK: Duration = Duration::from_millis(1);

    struct Fixture {
        raft: Arc<SoloRaftNode>,
        proposer: Arc<Proposer>,
        tasks: tokio::task::JoinHandle<()>,
    }

    impl Drop for Fixture {
        fn drop(&mut self) {
            self.tasks.abort();
        }
    }

    impl Fixture {
        /// Starts a leader that keeps this many revisions, at an apply version that deletes rows through Raft.
        fn with_retention(revisions: u64) -> Self {
            let raft = SoloRaftNode::new();
            raft.apply_version_max.store(9, Ordering::Relaxed);
            let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
            clock.mark_verified(1);
            let proposer = Proposer::new(raft.clone(), clock);
            raft.lead(1);
            let task = HistoryCompactor::with_intervals(revisions, TICK, TICK);
            let tasks = tokio::spawn(roost_cluster::leader::run(proposer.clone(), vec![task]));
            Fixture { raft, proposer, tasks }
        }

        async fn execute(&self, command: KeyspaceCommand) {
            let reply = self.proposer.propose_internal(1, Command::Keyspace(command)).await.unwrap();
            assert!(!matches!(reply, Reply::Keyspace(KeyspaceReply::Refused(_))), "{reply:?}");
        }

        async fn put(&self, times: usize) {
            for _ in 0..times {
                let request = PutRequest { key: b"a".to_vec(), ..PutRequest::default() };
                self.execute(KeyspaceCommand::Put(request.encode_to_vec())).await;
            }
        }

        /// Waits until the history below `revision` is compacted and its rows are deleted.
        async fn wait_reclaimed(&self, revision: i64) {
            let waiting = async {
                loop {
                    let view = self.raft.view().unwrap();
                    let space = KEY_SPACE.get_or_default(view.as_ref(), &()).unwrap();
                    if (space.compacted, space.reclaimed) == (revision, revision) {
                        return;
                    }
                    tokio::time::sleep(TICK).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(20), waiting).await.unwrap();
        }
    }

    #[tokio::test]
    async fn only_compacted_history_is_reclaimed() {
        let fixture = Fixture::with_retention(0);
        fixture.put(20).await;
        for revision in [5, 21] {
            fixture.execute(KeyspaceCommand::Compact { revision }).await;
            fixture.wait_reclaimed(revision).await;
        }
        let before = fixture.raft.read_barrier(Instant::now()).await.unwrap();
        tokio::time::sleep(20 * TICK).await;
        assert_eq!(fixture.raft.read_barrier(Instant::now()).await.unwrap(), before, "it rests when all is done");
    }

    #[tokio::test]
    async fn automatic_compaction_keeps_the_newest_revisions() {
        let fixture = Fixture::with_retention(10);
        fixture.put(20).await;
        fixture.wait_reclaimed(11).await;
        fixture.put(5).await;
        fixture.wait_reclaimed(16).await;
    }

    #[tokio::test]
    async fn recently_current_revisions_are_kept_despite_later_writes() {
        let mut fixture = Fixture::with_retention(10);
        fixture.tasks.abort();
        let task = HistoryCompactor::new(10);
        let leader = Leader::new(fixture.proposer.clone(), 1);
        let mut prev_revision = 0;
        let mut compacted = Vec::new();
        for puts in [30, 200, 0] {
            fixture.put(puts).await;
            task.compact(&leader, &mut prev_revision).await.unwrap();
            compacted.push(keyspace::revisions(leader.view().unwrap().as_ref()).unwrap().compacted);
        }
        assert_eq!(compacted, [0, 31, 221]);
        fixture.tasks = tokio::spawn(async {});
    }
}
