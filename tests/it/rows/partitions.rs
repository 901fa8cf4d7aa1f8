//! A partition that is created while its collection is loaded: once that is answered, searches find its rows.

use std::time::Duration;

use roost::error::UNFINISHED;
use roost::pb::milvus::{CreatePartitionRequest, LoadPartitionsRequest};
use roost::pb::query::SyncNewCreatedPartitionRequest;
use roost::pb::sim::Power;
use tonic::Request;

use super::leader::{Leader, ask};
use super::life::{Life, NAME};
use super::operator::SESSION_S;
use crate::support::client::{accepted, answered};
use crate::support::config::Settings;
use crate::support::soon;

/// The deadline of a call that cannot succeed.
const DEADLINE: Duration = Duration::from_secs(2);

fn creation(name: &str) -> CreatePartitionRequest {
    CreatePartitionRequest { collection_name: NAME.into(), partition_name: name.into(), ..Default::default() }
}

async fn streaming_nodes(life: &Life, power: Power) {
    for node in life.sim.nodes().await.unwrap().iter().filter(|node| node.role == "streamingnode") {
        life.sim.power(node.number, power).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_partition_is_searched_as_soon_as_its_creation_is_answered() {
    let mut life = Life::begin_with(Settings::new(), SESSION_S).await;
    life.index().await;
    let partition_names = vec!["_default".to_owned()];
    let request = LoadPartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
    ask!(life, milvus.load_partitions(request));
    life.loaded().await;

    // Only an election is a reason to repeat the call.
    let create = async |mut leader: Leader| {
        let status = answered(leader.milvus.create_partition(creation("by_a_client"))).await?;
        assert!(!status.reason.ends_with(UNFINISHED), "the call must wait for the delegators: {status:?}");
        accepted(Some(status))
    };
    life.leader.insist(&mut life.cluster, "create_partition", create).await;
    let partition_id = life.partition_id("by_a_client").await;
    life.insert(0..100, partition_id).await;
    life.check("created by a client").await;

    ask!(life, rootcoord.create_partition(creation("by_a_proxy")));
    let (collection_id, partition_id) = (life.collection_id, life.partition_id("by_a_proxy").await);
    let request = SyncNewCreatedPartitionRequest { collection_id, partition_id, ..Default::default() };
    ask!(life, querycoord.sync_new_created_partition(request));
    life.insert(100..200, partition_id).await;
    life.check("created by a proxy").await;

    // Paused delegators would resume with the old partitions.
    streaming_nodes(&life, Power::Paused).await;
    let client = life.client();
    soon("the creation is refused with its cause", async || {
        let mut request = Request::new(creation("while_paused"));
        request.set_timeout(DEADLINE);
        let status = answered(client.milvus.clone().create_partition(request)).await.ok()?;
        assert!(accepted(Some(status.clone())).is_err(), "no delegator knows the partition");
        status.reason.ends_with(UNFINISHED).then_some(())
    })
    .await;
    streaming_nodes(&life, Power::Running).await;
    let partition_id = life.partition("while_paused").await;
    life.insert(200..300, partition_id).await;
    life.check("created again").await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_is_created_without_streaming_nodes_and_searched_when_they_return() {
    let mut life = Life::begin().await;
    life.index().await;
    life.load().await;
    streaming_nodes(&life, Power::Crashed).await;
    let partition_id = life.partition("alone").await;
    streaming_nodes(&life, Power::Running).await;
    life.cluster.broadcasts_finished().await;
    life.insert(0..100, partition_id).await;
    life.check("the nodes have returned").await;
    life.end().await;
}
