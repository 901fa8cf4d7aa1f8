//! The cost of many watchers and leases if nothing happens except keep-alives.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
use roost_state_machine::pb::etcd::api::watch_client::WatchClient;
use roost_state_machine::pb::etcd::api::watch_request::RequestUnion;
use roost_state_machine::pb::etcd::api::{
    LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::cluster::{Cluster, Side};
use crate::connect::connect_all;
use crate::env::{BenchEnv, Size};
use crate::report::{Goal, Metric, Sample};

const WATCHERS: usize = 10_000;
const LEASES: usize = 10_000;
const LEASE_TTL_S: i64 = 60;
/// etcd's clients renew a lease after a third of its TTL.
const RENEW_INTERVAL: Duration = Duration::from_secs(LEASE_TTL_S as u64 / 3);
const STREAMS: usize = 10;
const RPC_TIMEOUT: Duration = Duration::from_secs(20);

const CPU: Metric = Metric {
    workload: "idle: 10,000 watchers, 10,000 leases of 60 s",
    clients: STREAMS as u64,
    unit: "% of a core",
    goal: Goal::OursAtMost(20.0),
};

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let cluster = Cluster::start(env, side).await?;
    let channels = connect_all(cluster.endpoints(), STREAMS).await?;
    let mut watches = Vec::new();
    for (stream, channel) in channels.iter().enumerate() {
        watches.push(WatchStream::open(channel, stream).await.context("opening watchers")?);
    }
    let mut renewals = JoinSet::new();
    for channel in &channels {
        let leases = grant(channel).await.context("granting leases")?;
        renewals.spawn(keep_alive(channel.clone(), leases));
    }
    // Wait for one full round of keep-alives, so that the setup cost is not measured.
    run_for(&mut renewals, RENEW_INTERVAL).await?;
    let cpu_before = cluster.cpu()?;
    let started = Instant::now();
    let duration = if env.size == Size::Quick { RENEW_INTERVAL } else { RENEW_INTERVAL * 3 };
    run_for(&mut renewals, duration).await?;
    let cpu = cluster.cpu()?.saturating_sub(cpu_before);
    let percent = cpu.as_secs_f64() / started.elapsed().as_secs_f64() * 100.0;
    for (stream, watch) in watches.iter_mut().enumerate() {
        watch.verify(&channels[(stream + 1) % channels.len()], stream).await.context("after the measurement")?;
    }
    Ok(vec![Sample::new(CPU, percent)])
}

/// Lets the renewals run for `time`, and fails if any of them stops.
async fn run_for(renewals: &mut JoinSet<Result<()>>, time: Duration) -> Result<()> {
    match tokio::time::timeout(time, renewals.join_next()).await {
        Err(_) => Ok(()),
        Ok(Some(result)) => result?.and_then(|()| bail!("keep-alives ended")),
        Ok(None) => bail!("no keep-alives"),
    }
}

/// One stream with its share of the watchers, each on a separate key.
struct WatchStream {
    responses: Streaming<WatchResponse>,
    /// Dropping the sender would end the stream.
    _requests: mpsc::Sender<WatchRequest>,
}

fn key(stream: usize, watcher: usize) -> Vec<u8> {
    format!("idle/{stream:03}/{watcher:06}").into_bytes()
}

impl WatchStream {
    async fn open(channel: &Channel, stream: usize) -> Result<Self> {
        let (requests, queue) = mpsc::channel(64);
        let create = move |watcher| {
            let create = WatchCreateRequest { key: key(stream, watcher), ..Default::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        };
        let sender = requests.clone();
        tokio::spawn(async move {
            for watcher in 0..WATCHERS / STREAMS {
                if sender.send(create(watcher)).await.is_err() {
                    return;
                }
            }
        });
        let mut responses = WatchClient::new(channel.clone()).watch(ReceiverStream::new(queue)).await?.into_inner();
        for _ in 0..WATCHERS / STREAMS {
            let response = next(&mut responses).await?;
            if !response.created || response.canceled {
                bail!("a watcher was not created: {response:?}");
            }
        }
        Ok(WatchStream { responses, _requests: requests })
    }

    /// Checks that the stream is still live: changes a key through another node, and waits for the event.
    async fn verify(&mut self, channel: &Channel, stream: usize) -> Result<()> {
        let request = PutRequest { key: key(stream, 0), ..Default::default() };
        KvClient::new(channel.clone()).put(request).await?;
        let response = next(&mut self.responses).await?;
        if response.events.len() != 1 {
            bail!("not one event: {response:?}");
        }
        Ok(())
    }
}

async fn next<T>(responses: &mut Streaming<T>) -> Result<T> {
    tokio::time::timeout(RPC_TIMEOUT, responses.message()).await.context("no answer")??.context("the stream ended")
}

async fn grant(channel: &Channel) -> Result<Vec<i64>> {
    let mut client = LeaseClient::new(channel.clone());
    let mut leases = Vec::new();
    for _ in 0..LEASES / STREAMS {
        let request = LeaseGrantRequest { ttl: LEASE_TTL_S, ..Default::default() };
        leases.push(client.lease_grant(request).await?.into_inner().id);
    }
    Ok(leases)
}

/// Renews each lease once per round, evenly spread over the round. Ends only after an error.
async fn keep_alive(channel: Channel, leases: Vec<i64>) -> Result<()> {
    let (requests, queue) = mpsc::channel(64);
    let mut responses = LeaseClient::new(channel).lease_keep_alive(ReceiverStream::new(queue)).await?.into_inner();
    let mut ticker = tokio::time::interval(RENEW_INTERVAL / leases.len() as u32);
    for lease in leases.iter().cycle() {
        ticker.tick().await;
        requests.send(LeaseKeepAliveRequest { id: *lease }).await?;
        let response = next(&mut responses).await?;
        if response.id != *lease || response.ttl <= 0 {
            bail!("lease {lease} was not renewed: {response:?}");
        }
    }
    bail!("no leases")
}
