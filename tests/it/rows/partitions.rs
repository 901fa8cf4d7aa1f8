//! Tests that a partition created in a loaded collection is searchable as soon as CreatePartition returns.

use std::time::Duration;

use roost::error::UNFINISHED_SUFFIX;
use roost::pb::milvus::{CreatePartitionRequest, LoadPartitionsRequest};
use roost::pb::query::SyncNewCreatedPartitionRequest;
use roost::pb::sim::Power;
use tonic::Request;

use super::leader::{Leader, call};
use super::life::{NAME, TestEnv};
use super::operator::SESSION_S;
use crate::support::client::{check_status, with_timeout};
use crate::support::config::Settings;
use crate::support::soon;

/// The deadline of a call that cannot succeed.
const DEADLINE: Duration = Duration::from_secs(2);

fn create_request(name: &str) -> CreatePartitionRequest {
    CreatePartitionRequest { collection_name: NAME.into(), partition_name: name.into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_partition_is_searched_as_soon_as_its_creation_is_answered() {
    let mut env = TestEnv::start_with(Settings::new(), SESSION_S).await;
    env.create_index().await;
    let partition_names = vec!["_default".to_owned()];
    let request = LoadPartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
    call!(env, milvus.load_partitions(request));
    env.wait_loaded().await;

    // Retry the call only if an election interrupted it.
    let create = async |mut leader: Leader| {
        let status = with_timeout(leader.milvus.create_partition(create_request("by_a_client"))).await?;
        assert!(!status.reason.ends_with(UNFINISHED_SUFFIX), "the call must wait for the delegators: {status:?}");
        check_status(Some(status))
    };
    env.leader.retry(&mut env.cluster, "create_partition", create).await;
    let partition_id = env.partition_id("by_a_client").await;
    env.insert(0..100, partition_id).await;
    env.check_rows("created by a client").await;

    call!(env, rootcoord.create_partition(create_request("by_a_proxy")));
    let collection_id = env.collection_id;
    let partition_id = env.partition_id("by_a_proxy").await;
    let request = SyncNewCreatedPartitionRequest { collection_id, partition_id, ..Default::default() };
    call!(env, querycoord.sync_new_created_partition(request));
    env.insert(100..200, partition_id).await;
    env.check_rows("created by a proxy").await;

    // Paused delegators would resume with the old partitions.
    env.set_role_power("streamingnode", Power::Paused).await;
    let client = env.client();
    soon("the creation is refused with its cause", async || {
        let mut request = Request::new(create_request("while_paused"));
        request.set_timeout(DEADLINE);
        let status = with_timeout(client.milvus.clone().create_partition(request)).await.ok()?;
        assert!(check_status(Some(status.clone())).is_err(), "no delegator knows the partition");
        status.reason.ends_with(UNFINISHED_SUFFIX).then_some(())
    })
    .await;
    env.set_role_power("streamingnode", Power::Running).await;
    let partition_id = env.ensure_partition("while_paused").await;
    env.insert(200..300, partition_id).await;
    env.check_rows("created again").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_is_created_without_streaming_nodes_and_searched_when_they_return() {
    let mut env = TestEnv::start().await;
    env.create_index().await;
    env.load().await;
    env.set_role_power("streamingnode", Power::Crashed).await;
    let partition_id = env.ensure_partition("alone").await;
    env.set_role_power("streamingnode", Power::Running).await;
    env.cluster.wait_for_broadcasts().await;
    env.insert(0..100, partition_id).await;
    env.check_rows("the nodes have returned").await;
    env.finish().await;
}
