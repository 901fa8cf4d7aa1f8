//! Measures Roost's timestamp oracle: through unary calls, over the shared stream, and on its in-memory window alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};
use roost_cluster::client::Timestamps;
use roost_cluster::leader::tso::TsoWindow;
use roost_state_machine::pb::rootcoord::AllocTimestampRequest;
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use tonic::Status;
use tonic::transport::Channel;

use super::machine::Pinger;
use crate::cluster::Cluster;
use crate::cluster::Side;
use crate::connect::{ClientPool, connect_all};
use crate::env::BenchEnv;
use crate::load::{self, Client, RunLength};
use crate::milvus::check_status;
use crate::report::{Goal, Metric, Sample};

const CLIENTS: usize = 256;
const CONNECTIONS: usize = 8;
/// Number of callers that share one stream.
const STREAM_CLIENTS: usize = 4096;
const TIMEOUT: Duration = Duration::from_secs(5);
const ALLOCATIONS: u64 = 20_000_000;

const UNARY: Metric = metric("timestamps: AllocTimestamp of 1", "/s", Goal::None);
const EMPTY: Metric = metric("timestamps: empty RPC of the same server", "/s", Goal::None);
const UNARY_OVER_EMPTY: Metric = metric("timestamps: unary over empty RPC", "x", Goal::OursAtLeast(0.6));
const STREAM: Metric = Metric {
    clients: STREAM_CLIENTS as u64,
    ..metric("timestamps: stream, each awaited", "/s", Goal::OursAtLeast(1e6))
};
const ALLOCATOR: Metric = Metric { clients: 1, ..metric("timestamps: the window alone", "/s", Goal::OursAtLeast(1e7)) };

const fn metric(workload: &'static str, unit: &'static str, goal: Goal) -> Metric {
    Metric { workload, clients: CLIENTS as u64, unit, goal }
}

pub async fn run(env: &BenchEnv) -> Result<Vec<Sample>> {
    let cluster = Cluster::start(env, Side::Roost).await?;
    let length = RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() };
    let leader = cluster.internal()[cluster.leader().await?].clone();
    let channels = connect_all(&[leader], CONNECTIONS).await?;
    let empty = load::run(Pinger::new_many(CLIENTS, &channels), length, || cluster.cpu()).await?;
    let unary = load::run(UnaryCaller::new_many(CLIENTS, &channels), length, || cluster.cpu()).await?;
    drop(channels);
    let timestamps = Timestamps::new(cluster.internal().to_vec(), None);
    let callers = StreamCaller::new_many(STREAM_CLIENTS, &timestamps);
    let stream = load::run(callers, length, || cluster.cpu()).await?;
    Ok(vec![
        Sample::throughput(EMPTY, &empty),
        Sample::throughput(UNARY, &unary),
        Sample::new(UNARY_OVER_EMPTY, unary.per_second() / empty.per_second()),
        Sample::throughput(STREAM, &stream),
        Sample::new(ALLOCATOR, tokio::task::spawn_blocking(measure_window).await??),
    ])
}

/// Requests one timestamp after the other from the leader.
struct UnaryCaller {
    clients: ClientPool<RootCoordClient<Channel>>,
    checker: OrderChecker,
}

impl UnaryCaller {
    fn new_many(count: usize, channels: &[Channel]) -> Vec<Self> {
        let checker = OrderChecker::default();
        let caller = |index| UnaryCaller {
            clients: ClientPool::new(channels, index, count, RootCoordClient::new),
            checker: checker.clone(),
        };
        (0..count).map(caller).collect()
    }
}

impl Client for UnaryCaller {
    async fn call(&mut self) -> Result<(), Status> {
        let before = self.checker.latest();
        let request = AllocTimestampRequest { count: 1, ..Default::default() };
        let reply = self.clients.next().alloc_timestamp(request).await?.into_inner();
        check_status(&reply.status.unwrap_or_default())?;
        self.checker.check(before, reply.timestamp)
    }
}

/// Takes one timestamp after the other from a stream that it shares with other callers.
struct StreamCaller {
    timestamps: Timestamps,
    checker: OrderChecker,
}

impl StreamCaller {
    fn new_many(count: usize, timestamps: &Timestamps) -> Vec<Self> {
        let checker = OrderChecker::default();
        (0..count).map(|_| StreamCaller { timestamps: timestamps.clone(), checker: checker.clone() }).collect()
    }
}

impl Client for StreamCaller {
    async fn call(&mut self) -> Result<(), Status> {
        let before = self.checker.latest();
        let ts = self.timestamps.allocate(1, TIMEOUT).await;
        self.checker.check(before, ts.map_err(|error| Status::unknown(error.to_string()))?)
    }
}

/// The largest timestamp that any caller has received. A later request must get a larger one.
#[derive(Clone, Default)]
struct OrderChecker {
    largest: Arc<AtomicU64>,
}

impl OrderChecker {
    fn latest(&self) -> u64 {
        self.largest.load(Ordering::Acquire)
    }

    fn check(&self, before: u64, ts: u64) -> Result<(), Status> {
        if ts <= before {
            return Err(Status::data_loss(format!("received {ts} after {before}")));
        }
        self.largest.fetch_max(ts, Ordering::AcqRel);
        Ok(())
    }
}

/// Returns the rate of one thread that allocates timestamps one at a time and reads the clock for each.
fn measure_window() -> Result<f64> {
    let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64);
    let window = TsoWindow::new(1, now_ms(), now_ms() + 3_600_000);
    let started = Instant::now();
    let mut last = 0;
    for _ in 0..ALLOCATIONS {
        match window.reserve(now_ms(), 1) {
            Ok(ts) if ts > last => last = ts,
            other => bail!("{other:?} after {last}"),
        }
    }
    Ok(ALLOCATIONS as f64 / started.elapsed().as_secs_f64())
}
