//! SaveBinlogPaths at the active coordinator, in the name of the streaming node that owns all channels.

use std::sync::Arc;

use anyhow::{Context, Result};
use roost_core::pb::etcd::api::RangeRequest;
use roost_core::pb::etcd::api::kv_client::KvClient;
use roost_core::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_core::pb::milvus::{DescribeCollectionRequest, ShowPartitionsRequest};
use tonic::transport::Channel;

use super::collections;
use super::data_coord::fixture::Home;
use super::data_coord::writer::{Segments, Writer};
use crate::cluster::Side;
use crate::connect::{connect, connect_all};
use crate::deployment::{Deployment, Plan};
use crate::lab::Lab;
use crate::load::{self, Amount};
use crate::milvus::accepted;
use crate::report::{Goal, Metric, Sample};

const CLIENTS: usize = 64;
const CONNECTIONS: usize = 4;
const COLLECTIONS: usize = 100;
/// The saved files do not exist, so a data node would fail to sort them again and again.
const PLAN: Plan = Plan { roles: &["streamingnode", "querynode", "proxy"], full_log: true, ..Plan::ON_KAFKA };
const SAVE: Metric = Metric {
    workload: "SaveBinlogPaths beside real nodes",
    clients: CLIENTS as u64,
    unit: "/s",
    goal: Goal::RatioAtLeast(3.0),
};

pub async fn run(lab: &Lab, side: Side) -> Result<Vec<Sample>> {
    let deployment = Deployment::start(lab, side, PLAN).await?;
    let entry = connect(&deployment.entry().await?).await?;
    collections::create(std::slice::from_ref(&entry), COLLECTIONS).await?;
    let mut homes = Vec::new();
    for number in 0..COLLECTIONS {
        homes.push(describe(entry.clone(), collections::name(number)).await?);
    }
    let owner = streaming_node(&deployment.cluster.endpoints()[0]).await?;
    let segments = Arc::new(Segments { homes, owner, next: 0.into() });
    let channels = connect_all(&[deployment.coordinator().await?], CONNECTIONS).await?;
    let writers = channels.into_iter().cycle().take(CLIENTS).map(|channel| Writer::new(channel, segments.clone()));
    let amount = Amount::For { warm_up: lab.warm_up(), measured: lab.measured() };
    let seen = load::run(writers.collect(), amount, || deployment.cpu()).await?;
    deployment.finish(vec![Sample::speed(SAVE, &seen)])
}

async fn describe(entry: Channel, collection_name: String) -> Result<Home> {
    let mut client = MilvusServiceClient::new(entry);
    let request = DescribeCollectionRequest { collection_name: collection_name.clone(), ..Default::default() };
    let described = client.describe_collection(request).await?.into_inner();
    accepted(&described.status.unwrap_or_default())?;
    let partitions = client.show_partitions(ShowPartitionsRequest { collection_name, ..Default::default() }).await?;
    Ok(Home {
        collection_id: described.collection_id,
        partition_id: *partitions.into_inner().partition_i_ds.first().context("a collection has no partition")?,
        vchannels: described.virtual_channel_names,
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
