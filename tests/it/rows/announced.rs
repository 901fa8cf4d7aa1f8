//! Tests that proxies do not see a change before the WALs have it, since they write rows based on what they see.

use std::time::{Duration, Instant};

use prost::Message;
use roost::pb::milvus::{
    AddCollectionFieldRequest, CreatePartitionRequest, DescribeCollectionRequest, HasPartitionRequest,
    ShowPartitionsRequest,
};
use roost::pb::schema::{DataType, FieldSchema};
use roost::pb::sim::Knobs;

use super::leader::call;
use super::life::{NAME, TestEnv};
use crate::support::soon;

/// Longer than it takes to list the pending broadcasts.
const APPEND_MS: u32 = 2000;

async fn pending_broadcasts(env: &TestEnv) -> u64 {
    env.cluster.ctl(&["-o", "json", "broadcast", "list"]).await.json()["pending"].as_u64().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_sees_a_field_or_a_partition_only_when_the_logs_have_it() {
    let mut env = TestEnv::start().await;
    env.cluster.wait_for_broadcasts().await;
    for streaming_node in [1, 2] {
        env.sim.set_knobs(streaming_node, Knobs { slow_ms: APPEND_MS, ..Knobs::default() }).await.unwrap();
    }

    let field =
        FieldSchema { name: "added".into(), data_type: DataType::Int64.into(), nullable: true, ..Default::default() };
    let schema = field.encode_to_vec();
    let request = AddCollectionFieldRequest { collection_name: NAME.into(), schema, ..Default::default() };
    let mut client = env.client();
    let adding = tokio::spawn(async move { client.milvus.add_collection_field(request).await });
    soon("a proxy sees the field", async || {
        let request = DescribeCollectionRequest { collection_id: env.collection_id, ..Default::default() };
        let schema = call!(env, rootcoord.describe_collection(request)).schema?;
        schema.fields.iter().any(|field| field.name == "added").then_some(())
    })
    .await;
    assert_eq!(pending_broadcasts(&env).await, 0, "the field");
    adding.await.unwrap().unwrap();

    let request =
        CreatePartitionRequest { collection_name: NAME.into(), partition_name: "new".into(), ..Default::default() };
    let mut client = env.client();
    let creating = tokio::spawn(async move { client.milvus.create_partition(request).await });
    soon("a proxy sees the partition", async || {
        let request = ShowPartitionsRequest { collection_id: env.collection_id, ..Default::default() };
        call!(env, rootcoord.show_partitions(request)).partition_names.contains(&"new".to_owned()).then_some(())
    })
    .await;
    assert_eq!(pending_broadcasts(&env).await, 0, "the partition");
    creating.await.unwrap().unwrap();

    let request =
        CreatePartitionRequest { collection_name: NAME.into(), partition_name: "next".into(), ..Default::default() };
    let mut client = env.client();
    let creating = tokio::spawn(async move { client.milvus.create_partition(request).await });
    let waited = soon("a client finds the partition", async || {
        let request =
            HasPartitionRequest { collection_name: NAME.into(), partition_name: "next".into(), ..Default::default() };
        let started = Instant::now();
        call!(env, milvus.has_partition(request), Ok).value.then(|| started.elapsed())
    })
    .await;
    let request = ShowPartitionsRequest { collection_id: env.collection_id, ..Default::default() };
    let proxy_sees_it = call!(env, rootcoord.show_partitions(request)).partition_names.contains(&"next".to_owned());
    assert!(proxy_sees_it || waited >= Duration::from_secs(3), "the client has waited for only {waited:?}");
    creating.await.unwrap().unwrap();
    env.finish().await;
}
