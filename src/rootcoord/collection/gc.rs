//! The leader task that deletes the metadata of dropped collections, a bounded number of rows per Raft entry. The
//! remaining work is in the tables, so a new leader resumes where the previous one stopped.

use std::sync::Arc;
use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::leader::cleanup::CleanupTask;
use roost_state_machine::state::{EraseCollection, closing};

/// How often to check for dropped collections. Callers never wait for this, since a drop frees the name immediately.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of collections read from the tables at a time.
const PAGE_SIZE: usize = 64;

pub struct DroppedCollectionGc {
    interval: Duration,
}

#[tonic::async_trait]
impl CleanupTask for DroppedCollectionGc {
    fn name(&self) -> &'static str {
        "eraser"
    }

    fn interval(&self) -> Duration {
        self.interval
    }

    /// Erases one batch per collection, round-robin, so that a large collection does not delay the others.
    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        let mut after = None;
        loop {
            let page = leader.view()?.dropping(after, PAGE_SIZE)?;
            after = page.last().copied();
            if page.is_empty() {
                return Ok(());
            }
            let mut more = false;
            for (_, collection_id) in page {
                if !closing::is_closing(leader.view()?.as_ref(), collection_id)? {
                    more |= leader.propose(EraseCollection { collection_id }).await?.more;
                }
            }
            if more {
                after = None;
            }
        }
    }
}

impl DroppedCollectionGc {
    pub fn new() -> Arc<Self> {
        Self::with_interval(POLL_INTERVAL)
    }

    fn with_interval(interval: Duration) -> Arc<Self> {
        Arc::new(DroppedCollectionGc { interval })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use roost_cluster::leader::clock::{GuardedClock, SystemClock};
    use roost_cluster::proposer::Proposer;
    use roost_cluster::raft_node::RaftNode;
    use roost_cluster::testing::SoloRaftNode;
    use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
    use roost_state_machine::state::engine::limits::ERASE_BATCH;
    use roost_state_machine::state::{CreateCollection, DdlLimits, DropCollection};

    use super::*;

    const SHORT_INTERVAL: Duration = Duration::from_millis(1);

    /// Returns a leader of term 1 with two dropped collections, each with 3.5 batches of rows to erase.
    async fn leader_with_drops() -> (Arc<SoloRaftNode>, Arc<Proposer>, Arc<GuardedClock>) {
        let raft = SoloRaftNode::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        clock.mark_verified(1);
        let proposer = Proposer::new(raft.clone(), clock.clone());
        raft.lead(1);
        for name in ["one", "two"] {
            let key = FieldSchema {
                name: "id".into(),
                data_type: DataType::Int64.into(),
                is_primary_key: true,
                ..FieldSchema::default()
            };
            let schema = CollectionSchema { name: name.into(), fields: vec![key], ..CollectionSchema::default() };
            let create = CreateCollection {
                database: String::new(),
                name: name.into(),
                schema: schema.encode_to_vec(),
                shards: 1,
                consistency: 0,
                properties: Vec::new(),
                partitions: (0..ERASE_BATCH * 7 / 2).map(|number| format!("p{number}")).collect(),
                ts: 1,
                limits: DdlLimits { max_partitions: 5000, ..DdlLimits::default() },
            };
            proposer.propose_internal(1, create).await.unwrap();
            let drop = DropCollection { database: String::new(), name: name.into() };
            proposer.propose_internal(1, drop).await.unwrap();
        }
        (raft, proposer, clock)
    }

    fn dropping_count(raft: &SoloRaftNode) -> usize {
        raft.view().unwrap().dropping(None, 10).unwrap().len()
    }

    async fn wait_until_erased(raft: &SoloRaftNode) {
        let waiting = async {
            while dropping_count(raft) > 0 {
                tokio::time::sleep(SHORT_INTERVAL).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), waiting).await.unwrap();
    }

    #[tokio::test]
    async fn dropped_data_is_deleted_and_then_nothing_is_proposed() {
        let (raft, proposer, _) = leader_with_drops().await;
        assert_eq!(dropping_count(&raft), 2);
        let task = DroppedCollectionGc::with_interval(SHORT_INTERVAL);
        let tasks = tokio::spawn(roost_cluster::leader::run(proposer, vec![task]));
        wait_until_erased(&raft).await;
        let now = std::time::Instant::now();
        let before = raft.read_barrier(now).await.unwrap();
        tokio::time::sleep(20 * SHORT_INTERVAL).await;
        assert_eq!(raft.read_barrier(now).await.unwrap(), before, "nothing is proposed when nothing is left");
        tasks.abort();
    }

    #[tokio::test]
    async fn a_new_leader_completes_deletions() {
        let (raft, proposer, clock) = leader_with_drops().await;
        let gc = DroppedCollectionGc::with_interval(SHORT_INTERVAL);
        let previous = Leader::new(proposer.clone(), 1);
        let (_, collection_id) = previous.view().unwrap().dropping(None, 1).unwrap()[0];
        assert!(previous.propose(EraseCollection { collection_id }).await.unwrap().more);
        clock.mark_verified(2);
        raft.lead(2);
        // Commands of the previous leader are rejected.
        assert!(gc.clean(&previous).await.is_err());
        assert_eq!(dropping_count(&raft), 2);
        let tasks = tokio::spawn(roost_cluster::leader::run(proposer, vec![gc]));
        wait_until_erased(&raft).await;
        tasks.abort();
    }
}
