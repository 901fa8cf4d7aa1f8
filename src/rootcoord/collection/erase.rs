//! The leader task that deletes the data of dropped collections, a limited number of rows per entry. The tables hold
//! the remaining work, so a new leader continues where the previous one stopped.

use std::sync::Arc;
use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::state::{CollectionChange, Command, EraseCollection, Reply};

/// Interval between checks for dropped collections. Callers do not depend on it, as the name is free at once.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Collections that are read from the tables at once.
const PAGE: usize = 64;

/// Deletes the rows of dropped collections.
pub struct DroppedCollectionGc {
    look_every: Duration,
}

#[tonic::async_trait]
impl Cleanup for DroppedCollectionGc {
    fn name(&self) -> &'static str {
        "eraser"
    }

    fn interval(&self) -> Duration {
        self.look_every
    }

    /// Executes one step for each collection in turn until none is left, so that a large collection does not delay
    /// others.
    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        let mut after = None;
        loop {
            let page = leader.view()?.dropping(after, PAGE)?;
            after = page.last().copied();
            if page.is_empty() {
                return Ok(());
            }
            let mut more = false;
            for (_, collection_id) in page {
                more |= self.step(leader, collection_id).await?;
            }
            if more {
                after = None;
            }
        }
    }
}

impl DroppedCollectionGc {
    pub fn new() -> Arc<Self> {
        Self::looking_every(LOOK_EVERY)
    }

    fn looking_every(look_every: Duration) -> Arc<Self> {
        Arc::new(DroppedCollectionGc { look_every })
    }

    /// Deletes some rows. Returns whether any are left.
    async fn step(&self, leader: &Leader, collection_id: i64) -> Result<bool, CallError> {
        let step = CollectionChange::Erase(EraseCollection { collection_id });
        let reply = leader.propose(Command::Collection(step)).await?;
        Ok(reply == Reply::CollectionErased { more: true })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use roost_core::cluster::leader::clock::{GuardedClock, SystemClock};
    use roost_core::cluster::proposer::Proposer;
    use roost_core::cluster::replica::Replica;
    use roost_core::pb::schema::{CollectionSchema, DataType, FieldSchema};
    use roost_core::state::limits::ERASED_ROWS;
    use roost_core::state::{CreateCollection, DropCollection, Limits};
    use roost_core::testing::SoloReplica;

    use super::*;

    const SOON: Duration = Duration::from_millis(1);

    /// Returns a leader of term 1 that has dropped two collections, each of which needs three and a half steps.
    async fn dropped() -> (Arc<SoloReplica>, Arc<Proposer>, Arc<GuardedClock>) {
        let replica = SoloReplica::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        clock.settled_for(1);
        let proposer = Proposer::new(replica.clone(), clock.clone());
        replica.lead(1);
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
                partitions: (0..ERASED_ROWS * 7 / 2).map(|number| format!("p{number}")).collect(),
                ts: 1,
                limits: Limits { max_partitions: 5000, ..Limits::default() },
            };
            proposer.propose_internal(1, Command::CreateCollection(create)).await.unwrap();
            let drop = DropCollection { database: String::new(), name: name.into() };
            proposer.propose_internal(1, Command::DropCollection(drop)).await.unwrap();
        }
        (replica, proposer, clock)
    }

    fn left(replica: &SoloReplica) -> usize {
        replica.view().unwrap().dropping(None, 10).unwrap().len()
    }

    async fn erased(replica: &SoloReplica) {
        let waiting = async {
            while left(replica) > 0 {
                tokio::time::sleep(SOON).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), waiting).await.unwrap();
    }

    #[tokio::test]
    async fn dropped_data_is_deleted_and_then_nothing_is_proposed() {
        let (replica, proposer, _) = dropped().await;
        assert_eq!(left(&replica), 2);
        let task = DroppedCollectionGc::looking_every(SOON);
        let tasks = tokio::spawn(roost_core::cluster::leader::run(proposer, vec![task]));
        erased(&replica).await;
        let now = std::time::Instant::now();
        let before = replica.read_barrier(now).await.unwrap();
        tokio::time::sleep(20 * SOON).await;
        assert_eq!(replica.read_barrier(now).await.unwrap(), before, "nothing is proposed when nothing is left");
        tasks.abort();
    }

    #[tokio::test]
    async fn a_new_leader_completes_deletions() {
        let (replica, proposer, clock) = dropped().await;
        let first = DroppedCollectionGc::looking_every(SOON);
        let previous = Leader::new(proposer.clone(), 1);
        let (_, collection_id) = previous.view().unwrap().dropping(None, 1).unwrap()[0];
        assert!(first.step(&previous, collection_id).await.unwrap());
        clock.settled_for(2);
        replica.lead(2);
        // Commands of the previous leader are rejected.
        assert!(first.clean(&previous).await.is_err());
        assert_eq!(left(&replica), 2);
        let tasks = tokio::spawn(roost_core::cluster::leader::run(proposer, vec![first]));
        erased(&replica).await;
        tasks.abort();
    }
}
