//! DDL on one collection never waits for DDL on another. The tests prove this without timing: proposals for one
//! collection never complete, while every change to another collection succeeds. Changes to a single collection apply
//! in Raft log order.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use roost_cluster::raft_node::{AppliedCommand, ChangeFeed, ClusterMember, Proposal, RaftNode, RaftNodeError};
use roost_cluster::testing::SoloRaftNode;
use roost_config as config;
use roost_raft::types::Leadership;
use roost_state_machine::pb::milvus::*;
use roost_state_machine::state::{Command, Entry, View};
use tokio::sync::watch;

use super::{Fixture, fixture_on, new_collection, set_property, with_context};

/// A Raft node that never completes proposals for one collection and records all others.
struct BlockingRaftNode {
    inner: Arc<SoloRaftNode>,
    blocked: &'static str,
    arrived: watch::Sender<usize>,
    /// The applied commands with their Raft log indexes.
    applied: Mutex<Vec<(u64, Command)>>,
}

impl BlockingRaftNode {
    fn new(blocked: &'static str) -> Arc<Self> {
        let inner = SoloRaftNode::new();
        Arc::new(BlockingRaftNode { inner, blocked, arrived: watch::Sender::new(0), applied: Mutex::default() })
    }
}

#[tonic::async_trait]
impl RaftNode for BlockingRaftNode {
    fn node_id(&self) -> u64 {
        self.inner.node_id()
    }

    async fn propose(&self, proposal: Proposal) -> Result<AppliedCommand, RaftNodeError> {
        let command = Entry::decode(&proposal.command).unwrap().command;
        if command.to_string().split(|c: char| !c.is_alphanumeric()).any(|word| word == self.blocked) {
            self.arrived.send_modify(|count| *count += 1);
            std::future::pending::<()>().await;
        }
        // Concurrent proposals reach the Raft log in any order.
        tokio::task::yield_now().await;
        let applied = self.inner.propose(proposal).await?;
        self.applied.lock().push((applied.index, command));
        Ok(applied)
    }

    async fn read_barrier(&self, deadline: Instant) -> Result<u64, RaftNodeError> {
        self.inner.read_barrier(deadline).await
    }

    fn view(&self) -> io::Result<View<'_>> {
        self.inner.view()
    }

    fn changes(&self) -> ChangeFeed {
        self.inner.changes()
    }

    fn all_changes(&self) -> ChangeFeed {
        self.inner.all_changes()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership()
    }

    async fn confirm_leader(&self, term: u64) -> Result<(), RaftNodeError> {
        self.inner.confirm_leader(term).await
    }

    fn members(&self) -> Vec<ClusterMember> {
        self.inner.members()
    }

    fn alarms(&self) -> Vec<roost_raft::system::Alarm> {
        self.inner.alarms()
    }

    fn is_disk_full(&self) -> bool {
        self.inner.is_disk_full()
    }

    fn cluster_id(&self) -> String {
        self.inner.cluster_id()
    }

    async fn transfer_leadership(&self) {
        self.inner.transfer_leadership().await;
    }

    async fn wait_failed(&self) -> String {
        self.inner.wait_failed().await
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

const KINDS: [&str; 10] = [
    "create",
    "alter",
    "rename",
    "truncate",
    "create partition",
    "drop partition",
    "create alias",
    "alter alias",
    "drop alias",
    "drop",
];

impl Fixture {
    /// Executes one kind of DDL on a collection.
    async fn ddl(&self, kind: &str, name: &str) {
        let catalog = &self.catalog;
        let collection_name = name.to_owned();
        let alias = format!("alias_of_{name}");
        let outcome = match kind {
            "create" => catalog.create_collection(&with_context(new_collection(name))).await,
            "alter" => catalog.alter_collection(&with_context(set_property(name, 1))).await,
            "rename" => {
                let old_name = collection_name;
                let new_name = format!("new_{name}");
                let request = RenameCollectionRequest {
                    old_name: old_name.clone(),
                    new_name: new_name.clone(),
                    ..Default::default()
                };
                let back = RenameCollectionRequest { old_name: new_name, new_name: old_name, ..Default::default() };
                let done = catalog.rename_collection(&with_context(request)).await;
                done.and(catalog.rename_collection(&with_context(back)).await)
            }
            "truncate" => {
                let request = TruncateCollectionRequest { collection_name, ..Default::default() };
                catalog.delete_rows(&with_context(request)).await.map(drop)
            }
            "create partition" | "drop partition" => {
                let partition_name = "p".to_owned();
                if kind == "create partition" {
                    let request = CreatePartitionRequest { collection_name, partition_name, ..Default::default() };
                    catalog.create_partition(&with_context(request)).await.map(drop)
                } else {
                    let request = DropPartitionRequest { collection_name, partition_name, ..Default::default() };
                    catalog.drop_partition(&with_context(request)).await
                }
            }
            "create alias" => {
                let request = CreateAliasRequest { collection_name, alias, ..Default::default() };
                catalog.create_alias(&with_context(request)).await
            }
            "alter alias" => {
                let request = AlterAliasRequest { collection_name, alias, ..Default::default() };
                catalog.alter_alias(&with_context(request)).await
            }
            "drop alias" => catalog.drop_alias(&with_context(DropAliasRequest { alias, ..Default::default() })).await,
            _ => {
                let request = DropCollectionRequest { collection_name, ..Default::default() };
                catalog.drop_collection(&with_context(request)).await
            }
        };
        outcome.unwrap_or_else(|failure| panic!("{kind} {name}: {failure}"));
    }
}

async fn blocking_fixture(blocking: &Arc<BlockingRaftNode>) -> Arc<Fixture> {
    Arc::new(fixture_on(blocking.inner.clone(), blocking.clone(), config::CacheConfig::default()).await)
}

#[tokio::test]
async fn ddl_does_not_wait_for_other_collections() {
    let blocking = BlockingRaftNode::new("held");
    let fixture = blocking_fixture(&blocking).await;
    let mut stuck = Vec::new();
    for kind in KINDS {
        let fixture = fixture.clone();
        stuck.push(tokio::spawn(async move { fixture.ddl(kind, "held").await }));
        // Wait until all the blocked proposals have reached the Raft node.
        blocking.arrived.subscribe().wait_for(|count| *count == stuck.len()).await.unwrap();
    }
    for kind in KINDS {
        fixture.ddl(kind, "free").await;
    }
    assert!(stuck.iter().all(|task| !task.is_finished()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn collection_changes_apply_in_raft_log_order() {
    const CHANGES: u64 = 64;
    let blocking = BlockingRaftNode::new("nothing");
    let fixture = blocking_fixture(&blocking).await;
    fixture.ddl("create", "books").await;
    let changes: Vec<_> = (0..CHANGES)
        .map(|value| {
            let fixture = fixture.clone();
            tokio::spawn(async move {
                fixture.catalog.alter_collection(&with_context(set_property("books", value))).await.unwrap()
            })
        })
        .collect();
    for change in changes {
        change.await.unwrap();
    }
    let mut applied = std::mem::take(&mut *blocking.applied.lock());
    applied.retain(|(_, command)| matches!(command, Command::AlterCollectionProperties(_)));
    assert_eq!(applied.len() as u64, CHANGES);
    let (index, last) = applied.into_iter().max_by_key(|(index, _)| *index).unwrap();
    let Command::AlterCollectionProperties(last) = last else { panic!("{last}") };
    let view = blocking.inner.view().unwrap();
    let row = view.collection(1, "books").unwrap().unwrap();
    let own = row.properties.iter().find(|property| property.key == "count").unwrap();
    assert_eq!((&own.value, row.revision()), (&last.set[0].1, index));
}
