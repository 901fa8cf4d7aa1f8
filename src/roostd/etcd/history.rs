//! The leader task that limits the history. It compacts automatically unless that is turned off. Before apply version
//! 10 it also reclaims the compacted rows, a bounded number with each log entry; then each node sweeps its own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::state::keyspace::{self, KeyspaceCommand, KeyspaceReply, Revisions};
use roost_core::state::{Command, Reply};

/// Interval between two checks for new compactions. No caller waits for them, because a physical compaction reclaims
/// its rows itself.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Interval between automatic compactions. Each keeps the revision that was current at the previous one, however much
/// was written since, because a watcher may reconnect that late.
const COMPACT_EVERY: Duration = Duration::from_secs(60);

/// Reclaims and compacts the history while this node leads.
pub struct HistoryTask {
    /// Number of revisions that automatic compaction keeps; 0 turns it off.
    keep_revisions: u64,
    check_every: Duration,
    compact_every: Duration,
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
    current_then: i64,
}

#[tonic::async_trait]
impl Cleanup for HistoryTask {
    fn name(&self) -> &'static str {
        "history"
    }

    fn interval(&self) -> Duration {
        self.check_every
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        // It is unknown what an earlier leader reclaimed. So the first check finds work, unless nothing was ever
        // compacted.
        let first = Progress { term: leader.term(), reclaimed: 0, compacted_at: Instant::now(), current_then: 0 };
        let mut progress = self.progress.lock().filter(|known| known.term == leader.term()).unwrap_or(first);
        let checked = self.check(leader, &mut progress).await;
        *self.progress.lock() = Some(progress);
        checked
    }
}

impl HistoryTask {
    pub fn new(keep_revisions: u64) -> Arc<Self> {
        Self::with_intervals(keep_revisions, CHECK_EVERY, COMPACT_EVERY)
    }

    fn with_intervals(keep_revisions: u64, check_every: Duration, compact_every: Duration) -> Arc<Self> {
        Arc::new(HistoryTask { keep_revisions, check_every, compact_every, progress: Mutex::default() })
    }

    async fn check(&self, leader: &Leader, progress: &mut Progress) -> Result<(), CallError> {
        if self.keep_revisions > 0 && progress.compacted_at.elapsed() >= self.compact_every {
            progress.compacted_at = Instant::now();
            self.compact(leader, &mut progress.current_then).await?;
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

    async fn compact(&self, leader: &Leader, current_then: &mut i64) -> Result<(), CallError> {
        let Revisions { current, compacted } = keyspace::revisions(leader.view()?.as_ref())?;
        let beyond_kept = current.saturating_sub(i64::try_from(self.keep_revisions).unwrap_or(i64::MAX));
        let revision = beyond_kept.min(std::mem::replace(current_then, current));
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
    use roost_core::cluster::leader::clock::{GuardedClock, SystemClock};
    use roost_core::cluster::proposer::Proposer;
    use roost_core::cluster::replica::Replica;
    use roost_core::pb::etcd::api::PutRequest;
    use roost_core::state::tables::KEY_SPACE;
    use roost_core::testing::SoloReplica;

    use super::*;

    const SOON: Duration = Duration::from_millis(1);

    struct Bench {
        replica: Arc<SoloReplica>,
        proposer: Arc<Proposer>,
        tasks: tokio::task::JoinHandle<()>,
    }

    impl Drop for Bench {
        fn drop(&mut self) {
            self.tasks.abort();
        }
    }

    impl Bench {
        /// Starts a leader that keeps this many revisions, at an apply version whose log deletes the rows.
        fn keeping(revisions: u64) -> Self {
            let replica = SoloReplica::new();
            replica.apply_version_max.store(9, Ordering::Relaxed);
            let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
            clock.settled_for(1);
            let proposer = Proposer::new(replica.clone(), clock);
            replica.lead(1);
            let task = HistoryTask::with_intervals(revisions, SOON, SOON);
            let tasks = tokio::spawn(roost_core::cluster::leader::run(proposer.clone(), vec![task]));
            Bench { replica, proposer, tasks }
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
        async fn reclaimed(&self, revision: i64) {
            let waiting = async {
                loop {
                    let view = self.replica.view().unwrap();
                    let space = KEY_SPACE.get_or_default(view.as_ref(), &()).unwrap();
                    if (space.compacted, space.reclaimed) == (revision, revision) {
                        return;
                    }
                    tokio::time::sleep(SOON).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(20), waiting).await.unwrap();
        }
    }

    #[tokio::test]
    async fn only_compacted_history_is_reclaimed() {
        let bench = Bench::keeping(0);
        bench.put(20).await;
        for revision in [5, 21] {
            bench.execute(KeyspaceCommand::Compact { revision }).await;
            bench.reclaimed(revision).await;
        }
        let before = bench.replica.read_barrier(Instant::now()).await.unwrap();
        tokio::time::sleep(20 * SOON).await;
        assert_eq!(bench.replica.read_barrier(Instant::now()).await.unwrap(), before, "it rests when all is done");
    }

    #[tokio::test]
    async fn automatic_compaction_keeps_the_newest_revisions() {
        let bench = Bench::keeping(10);
        bench.put(20).await;
        bench.reclaimed(11).await;
        bench.put(5).await;
        bench.reclaimed(16).await;
    }

    #[tokio::test]
    async fn recently_current_revisions_are_kept_despite_later_writes() {
        let mut bench = Bench::keeping(10);
        bench.tasks.abort();
        let task = HistoryTask::new(10);
        let leader = Leader::new(bench.proposer.clone(), 1);
        let mut current_then = 0;
        let mut compacted = Vec::new();
        for puts in [30, 200, 0] {
            bench.put(puts).await;
            task.compact(&leader, &mut current_then).await.unwrap();
            compacted.push(keyspace::revisions(leader.view().unwrap().as_ref()).unwrap().compacted);
        }
        assert_eq!(compacted, [0, 31, 221]);
        bench.tasks = tokio::spawn(async {});
    }
}
