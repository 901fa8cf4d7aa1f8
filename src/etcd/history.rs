//! The leader task that compacts the MVCC history automatically, if enabled. Each node then deletes the rows itself.

use std::sync::Arc;
use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_state_machine::state::keyspace::{self, CompactHistory, Revisions};

/// Interval between automatic compactions. A longer one would store more, and delete it in larger bursts.
const COMPACT_INTERVAL: Duration = Duration::from_secs(15);
/// A compaction keeps the revision that was current this many intervals ago, however much was written since, because a
/// watcher may reconnect a minute late.
const RETAINED_INTERVALS: usize = 4;

/// The revisions that were current at the last compactions, oldest first.
type RecentRevisions = [i64; RETAINED_INTERVALS];

pub struct HistoryCompactor {
    /// Number of revisions that automatic compaction keeps; 0 turns it off.
    keep_revisions: u64,
    interval: Duration,
}

#[tonic::async_trait]
impl LeaderTask for HistoryCompactor {
    fn name(&self) -> &'static str {
        "history"
    }

    async fn run(&self, leader: &Leader) {
        if self.keep_revisions == 0 {
            return std::future::pending().await;
        }
        let mut recent = RecentRevisions::default();
        loop {
            tokio::time::sleep(self.interval).await;
            if let Err(error) = self.compact(leader, &mut recent).await {
                tracing::warn!(term = leader.term(), %error, "history not compacted; retrying");
            }
        }
    }
}

impl HistoryCompactor {
    pub fn new(keep_revisions: u64) -> Arc<Self> {
        Arc::new(HistoryCompactor { keep_revisions, interval: COMPACT_INTERVAL })
    }

    async fn compact(&self, leader: &Leader, recent: &mut RecentRevisions) -> Result<(), CallError> {
        let Revisions { current, compacted } = keyspace::revisions(leader.view()?.as_ref())?;
        let oldest_retained = current.saturating_sub(i64::try_from(self.keep_revisions).unwrap_or(i64::MAX));
        let revision = oldest_retained.min(std::mem::replace(&mut recent[0], current));
        recent.rotate_left(1);
        if revision > compacted {
            // The command is refused if a client has compacted further in the meantime.
            let _ = leader.propose(CompactHistory { revision }).await?;
            tracing::debug!(revision, "compacted automatically");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use roost_cluster::leader::clock::{GuardedClock, SystemClock};
    use roost_cluster::proposer::Proposer;
    use roost_cluster::raft_node::RaftNode;
    use roost_cluster::testing::SoloRaftNode;
    use roost_state_machine::pb::etcd::api::PutRequest;
    use roost_state_machine::state::keyspace::PutKey;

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
        /// Starts a leader that keeps this many revisions.
        fn with_retention(keep_revisions: u64) -> Self {
            let raft = SoloRaftNode::new();
            let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
            clock.mark_verified(1);
            let proposer = Proposer::new(raft.clone(), clock);
            raft.lead(1);
            let task = Arc::new(HistoryCompactor { keep_revisions, interval: TICK });
            let tasks = tokio::spawn(roost_cluster::leader::run(proposer.clone(), vec![task]));
            Fixture { raft, proposer, tasks }
        }

        async fn put(&self, times: usize) {
            for _ in 0..times {
                let request = PutRequest { key: b"a".to_vec(), ..PutRequest::default() };
                self.proposer.propose_internal(1, PutKey { request: request.encode_to_vec() }).await.unwrap().unwrap();
            }
        }

        fn compacted(&self) -> i64 {
            keyspace::revisions(self.raft.view().unwrap().as_ref()).unwrap().compacted
        }

        async fn wait_compacted(&self, revision: i64) {
            let waiting = async {
                while self.compacted() != revision {
                    tokio::time::sleep(TICK).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(20), waiting).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_retention_nothing_is_compacted() {
        let fixture = Fixture::with_retention(0);
        fixture.put(20).await;
        tokio::time::sleep(20 * TICK).await;
        assert_eq!(fixture.compacted(), 0);
    }

    #[tokio::test]
    async fn automatic_compaction_keeps_the_newest_revisions() {
        let fixture = Fixture::with_retention(10);
        fixture.put(20).await;
        fixture.wait_compacted(11).await;
        fixture.put(5).await;
        fixture.wait_compacted(16).await;
    }

    #[tokio::test]
    async fn recently_current_revisions_are_kept_despite_later_writes() {
        let mut fixture = Fixture::with_retention(10);
        fixture.tasks.abort();
        let task = HistoryCompactor::new(10);
        let leader = Leader::new(fixture.proposer.clone(), 1);
        let mut recent = RecentRevisions::default();
        let mut compacted = Vec::new();
        for puts in [30, 200, 50, 0, 0, 0, 0] {
            fixture.put(puts).await;
            task.compact(&leader, &mut recent).await.unwrap();
            compacted.push(fixture.compacted());
        }
        assert_eq!(compacted, [0, 0, 0, 0, 31, 231, 271]);
        fixture.tasks = tokio::spawn(async {});
    }
}
