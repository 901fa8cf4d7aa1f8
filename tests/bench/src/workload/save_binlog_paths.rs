//! Sends SaveBinlogPaths to the active coordinator on behalf of the streaming node that owns all channels.

use std::sync::Arc;

use anyhow::{Context, Result};
use roost_state_machine::pb::etcd::api::RangeRequest;
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_state_machine::pb::milvus::{DescribeCollectionRequest, ShowPartitionsRequest};
use tonic::transport::Channel;

use super::collections;
use super::data_coord::fixture::CollectionMeta;
use super::data_coord::writer::{Writer, WriterContext};
use crate::cluster::Side;
use crate::connect::{connect, connect_all};
use crate::deployment::{Deployment, Topology};
use crate::env::BenchEnv;
use crate::load::{self, RunLength};
use crate::milvus::check_status;
use crate::report::{Goal, Metric, Sample};

const CLIENTS: usize = 64;
const CONNECTIONS: usize = 4;
const COLLECTIONS: usize = 100;
/// Runs no data node: the saved binlogs do not exist, so it would keep failing to sort them.
const TOPOLOGY: Topology =
    Topology { roles: &["streamingnode", "querynode", "proxy"], full_log: true, ..Topology::ON_KAFKA };
const SAVE: Metric = Metric {
    workload: "SaveBinlogPaths beside real nodes",
    clients: CLIENTS as u64,
    unit: "/s",
    goal: Goal::RatioAtLeast(3.0),
};

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let deployment = Deployment::start(env, side, TOPOLOGY).await?;
    let channel = connect(&deployment.endpoint().await?).await?;
    collections::create(std::slice::from_ref(&channel), COLLECTIONS).await?;
    let mut metas = Vec::new();
    for number in 0..COLLECTIONS {
        metas.push(describe(channel.clone(), collections::name(number)).await?);
    }
    let owner = streaming_node(&deployment.cluster.endpoints()[0]).await?;
    let ctx = Arc::new(WriterContext { collections: metas, owner, next: 0.into() });
    let channels = connect_all(&[deployment.coordinator().await?], CONNECTIONS).await?;
    let writers = channels.into_iter().cycle().take(CLIENTS).map(|channel| Writer::new(channel, ctx.clone()));
    let length = RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() };
    let stats = load::run(writers.collect(), length, || deployment.cpu()).await?;
    deployment.finish(vec![Sample::throughput(SAVE, &stats)])
}

async fn describe(channel: Channel, collection_name: String) -> Result<CollectionMeta> {
    let mut client = MilvusServiceClient::new(channel);
    let request = DescribeCollectionRequest { collection_name: collection_name.clone(), ..Default::default() };
    let collection = client.describe_collection(request).await?.into_inner();
    check_status(&collection.status.unwrap_or_default())?;
    let partitions = client.show_partitions(ShowPartitionsRequest { collection_name, ..Default::default() }).await?;
    Ok(CollectionMeta {
        collection_id: collection.collection_id,
        partition_id: *partitions.into_inner().partition_i_ds.first().context("a collection has no partition")?,
        vchannels: collection.virtual_channel_names,
        index_id: 0,
        segments: Vec::new(),
    })
}

/// Returns the server id of the only streaming node, from the key of its session.
async fn streaming_node(etcd: &str) -> Result<i64> {
    const SESSIONS: &str = "by-dev/meta/session/streamingnode-";
    let request = RangeRequest { key: SESSIONS.into(), range_end: format!("{SESSIONS}~").into(), ..Default::default() };
    let sessions = KvClient::new(connect(etcd).await?).range(request).await?.into_inner().kvs;
    let key = &sessions.first().context("no streaming node has a session")?.key;
    Ok(String::from_utf8_lossy(&key[SESSIONS.len()..]).parse()?)
}
