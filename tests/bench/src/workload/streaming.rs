//! Measures pchannel assignment: planning time, the time until a dead node's channels are served elsewhere, the time
//! until all clients learn of a move, and the Raft log entries that keep-alives cause. Roost only; the streaming nodes
//! are simulated.

mod layout;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use roost_state_machine::pb::admin::StateHashRequest;
use roost_state_machine::pb::admin::admin_client::AdminClient;
use roost_state_machine::pb::roost_streaming::MoveChannelRequest;
use roost_state_machine::pb::roost_streaming::streaming_client::StreamingClient;
use roost_state_machine::pb::session::session_client::SessionClient;
use roost_state_machine::pb::session::{KeepAliveRequest, RegisterRequest, Role};
use roost_state_machine::pb::sim::Power;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use crate::cluster::{Cluster, Side};
use crate::connect::{connect, connect_all};
use crate::env::{BenchEnv, Size};
use crate::ports;
use crate::report::{Goal, Metric, Sample};
use crate::support::sim::Sim;
use crate::support::streaming::{Assignment, Discovery};

const CHANNELS: usize = 1000;
const NODES: u32 = 10;
const TTL: Duration = Duration::from_secs(3);
const LISTENERS: usize = 10_000;
const LISTENERS_PER_CONNECTION: usize = 100;
const KEEP_ALIVES_FULL: u64 = 1_000_000;
const KEEP_ALIVES_QUICK: u64 = 100_000;
/// Number of keep-alives in flight.
const IN_FLIGHT: usize = 256;
/// Timeout for each step; reached only if something is broken.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const fn metric(workload: &'static str, clients: u64, unit: &'static str, max: f64) -> Metric {
    Metric { workload, clients, unit, goal: Goal::OursAtMost(max) }
}

const FAILOVER: Metric = metric("node death, 1,000 pchannels on 10: served elsewhere, beyond the TTL", 0, "s", 1.0);
const NOTIFICATION: Metric = metric("a pchannel moved to told, 16 pchannels", LISTENERS as u64, "s", 1.0);
const KEEP_ALIVE_COST: Metric = metric("log entries for 1,000 keep-alives", 1, "entries", 1.0);

pub async fn run(env: &BenchEnv) -> Result<Vec<Sample>> {
    let mut samples = tokio::task::block_in_place(layout::run)?;
    samples.push(measure_failover(env).await.context("node death")?);
    samples.push(measure_notification(env).await.context("listeners")?);
    samples.push(measure_keep_alives(env).await.context("keep-alives")?);
    Ok(samples)
}

/// Starts a cluster with its simulated nodes, and waits until each of them has its share of the channels.
async fn start(env: &BenchEnv, channels: usize, nodes: u32) -> Result<(Cluster, Sim, Assignment)> {
    let settings = format!("streaming: {{ pchannels: {channels} }}\n");
    let cluster = Cluster::start_with(env, Side::Roost, &settings).await?;
    let mut arguments = vec![format!("--nodes={nodes}"), format!("--ttl={}", TTL.as_secs())];
    arguments.extend(cluster.internal().iter().map(|internal| format!("--endpoint={internal}")));
    let control = format!("127.0.0.1:{}", ports::allocate()?);
    let sim = Sim::start(&env.roost_sim, cluster.dir(), &control, &arguments)?;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let serving = sim.nodes().await.unwrap_or_default();
        let all_serving = serving.len() == nodes as usize && serving.iter().all(|node| !node.channels.is_empty());
        let assignment = Discovery::fetch(&cluster.internal()[0]).await.unwrap_or_default();
        if all_serving && assignment.owners.len() == channels {
            return Ok((cluster, sim, assignment));
        }
        ensure!(Instant::now() < deadline, "{} of {channels} channels after {TIMEOUT:?}", assignment.owners.len());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Measures the time from a crash until all channels are announced at other nodes, minus the TTL during which the crash
/// cannot be detected.
async fn measure_failover(env: &BenchEnv) -> Result<Sample> {
    let (cluster, sim, before) = start(env, CHANNELS, NODES).await?;
    let dead = sim.nodes().await?.into_iter().next().context("no node")?;
    ensure!(before.owners.values().any(|owner| owner.server_id == dead.server_id), "it had channels");
    let mut discovery = Discovery::open(&cluster.internal()[1]).await?;
    sim.power(dead.number, Power::Crashed).await?;
    let crashed_at = Instant::now();
    loop {
        let assignment =
            tokio::time::timeout(TIMEOUT, discovery.next()).await.context("no assignment was received")??;
        let all_moved = assignment.owners.values().all(|owner| owner.server_id != dead.server_id);
        if all_moved && assignment.owners.len() == CHANNELS {
            break;
        }
    }
    let elapsed = crashed_at.elapsed();
    let note = format!("{:.2} s after the crash, TTL {TTL:?}, {} channels", elapsed.as_secs_f64(), dead.channels.len());
    Ok(Sample::new(FAILOVER, elapsed.saturating_sub(TTL).as_secs_f64()).with_note(&note))
}

/// Measures the time from a MoveChannel request until the last of many listeners, spread over all nodes, learns the new
/// owner.
async fn measure_notification(env: &BenchEnv) -> Result<Sample> {
    let (cluster, _sim, before) = start(env, 16, 2).await?;
    let (name, owner) = before.owners.iter().next().context("no channel")?;
    let target = before.owners.values().find(|other| other.server_id != owner.server_id).context("one node only")?;
    let mut listeners = JoinSet::new();
    let (ready_tx, mut ready_rx) = mpsc::channel(LISTENERS);
    for channel in connect_all(cluster.internal(), LISTENERS / LISTENERS_PER_CONNECTION).await? {
        for _ in 0..LISTENERS_PER_CONNECTION {
            let channel = channel.clone();
            let name = name.clone();
            let target = target.server_id;
            let ready_tx = ready_tx.clone();
            listeners.spawn(async move {
                let mut discovery = Discovery::with_channel(channel).await?;
                discovery.next().await?;
                // After an error, the receiver is gone.
                let _ = ready_tx.send(()).await;
                loop {
                    let assignment = discovery.next().await?;
                    if assignment.owners.get(&name).is_some_and(|owner| owner.server_id == target) {
                        return Ok::<Instant, tonic::Status>(Instant::now());
                    }
                }
            });
        }
    }
    for _ in 0..LISTENERS {
        tokio::time::timeout(TIMEOUT, ready_rx.recv()).await.context("some listeners received no assignment")?;
    }
    let mut client = StreamingClient::new(connect(&cluster.internal()[0]).await?);
    let requested_at = Instant::now();
    client.move_channel(MoveChannelRequest { channel: name.clone(), server_id: target.server_id }).await?;
    let mut last = requested_at;
    while let Some(notified_at) =
        tokio::time::timeout(TIMEOUT, listeners.join_next()).await.context("some listeners were not notified")?
    {
        last = last.max(notified_at??);
    }
    Ok(Sample::new(NOTIFICATION, (last - requested_at).as_secs_f64()))
}

/// Measures how many Raft log entries are written while one node's session is renewed repeatedly.
async fn measure_keep_alives(env: &BenchEnv) -> Result<Sample> {
    let cluster = Cluster::start(env, Side::Roost).await?;
    let channel = connect(&cluster.internal()[0]).await?;
    let mut client = SessionClient::new(channel.clone());
    let request = RegisterRequest {
        request_id: b"bench".to_vec(),
        role: Role::StreamingNode.into(),
        address: "127.0.0.1:1".to_owned(),
        ttl_s: 60,
        ..RegisterRequest::default()
    };
    let session = client.register(request).await?.into_inner();
    let server_id = session.server_id;
    let lease_id = session.lease_id;
    let count = if env.size == Size::Quick { KEEP_ALIVES_QUICK } else { KEEP_ALIVES_FULL };
    let (requests, rx) = mpsc::channel(IN_FLIGHT);
    let mut responses = client.keep_alive(ReceiverStream::new(rx)).await?.into_inner();
    let before = log_index(&cluster).await?;
    let started = Instant::now();
    tokio::spawn(async move {
        for _ in 0..count {
            // If the stream breaks, the response side reports the error.
            let _ = requests.send(KeepAliveRequest { server_id, lease_id, load: None }).await;
        }
    });
    for _ in 0..count {
        match tokio::time::timeout(TIMEOUT, responses.message()).await.context("no answer")?? {
            Some(response) if response.alive => {}
            other => bail!("not renewed: {other:?}"),
        }
    }
    let entries = log_index(&cluster).await? - before;
    let elapsed = started.elapsed();
    let note = format!("{entries} entries, {count} keep-alives in {:.1} s", elapsed.as_secs_f64());
    Ok(Sample::new(KEEP_ALIVE_COST, entries as f64 * 1000.0 / count as f64).with_note(&note))
}

async fn log_index(cluster: &Cluster) -> Result<u64> {
    let mut admin = AdminClient::new(connect(&cluster.internal()[0]).await?);
    let hash = admin.state_hash(StateHashRequest { min_index: 0 }).await?.into_inner();
    Ok(hash.now.context("no state")?.index)
}
