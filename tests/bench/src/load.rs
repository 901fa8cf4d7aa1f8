//! A closed-loop load generator: each client sends a request once its previous one completes. Records every latency.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio::task::JoinSet;
use tonic::Status;

use crate::process::self_cpu;

/// Without a backoff, a client whose calls fail immediately would spin and dominate the load.
const ERROR_BACKOFF: Duration = Duration::from_millis(10);
const WINDOW: Duration = Duration::from_secs(10);

/// One client of the load generator.
pub trait Client: Send + 'static {
    /// Makes one call.
    fn call(&mut self) -> impl Future<Output = Result<(), Status>> + Send;

    /// Waits until the next call is due, and returns the time from which its latency counts.
    fn wait_for_turn(&mut self) -> impl Future<Output = Instant> + Send {
        async { Instant::now() }
    }
}

/// A client that calls at fixed times. A call that is late counts from its time, so a stall delays all calls in it.
pub struct Paced<C> {
    client: C,
    due: Instant,
    interval: Duration,
}

impl<C> Paced<C> {
    /// Spreads `per_second` calls evenly over the clients, from now on.
    pub fn all(clients: Vec<C>, per_second: u32) -> Vec<Self> {
        let gap = Duration::from_secs(1) / per_second;
        let interval = gap * clients.len() as u32;
        let start = Instant::now();
        clients.into_iter().zip(0..).map(|(client, turn)| Paced { client, due: start + gap * turn, interval }).collect()
    }
}

impl<C: Client> Client for Paced<C> {
    async fn call(&mut self) -> Result<(), Status> {
        self.client.call().await
    }

    async fn wait_for_turn(&mut self) -> Instant {
        let due = self.due;
        self.due += self.interval;
        tokio::time::sleep_until(due.into()).await;
        due
    }
}

/// How long a run lasts, and which of its calls are measured.
#[derive(Clone, Copy, Debug)]
pub enum RunLength {
    /// Measures the calls that complete within `duration` after the warm-up.
    Timed { warm_up: Duration, duration: Duration },
    /// Makes this many calls in total and measures all of them.
    Calls(u64),
}

/// The measurements of one run.
pub struct LoadStats {
    pub elapsed: Duration,
    /// The latency of each successful call, sorted ascending. At 4 bytes per call, a minute takes a few megabytes.
    latencies_us: Vec<u32>,
    /// The successful calls in each [`WINDOW`] since the clients began.
    window_calls: Vec<u32>,
    /// CPU time of the servers during the load.
    pub cpu: Duration,
    /// CPU time of the load generator.
    pub load_cpu: Duration,
    /// Whether every node purged its Raft log during the run, or `None` if that was not tracked.
    pub purged: Option<bool>,
}

impl LoadStats {
    /// Builds the statistics from latencies that were measured outside [`run`].
    pub fn new(latencies: impl IntoIterator<Item = Duration>, elapsed: Duration) -> Self {
        let mut latencies_us: Vec<u32> = latencies.into_iter().map(micros).collect();
        latencies_us.sort_unstable();
        let cpu = Duration::ZERO;
        LoadStats { elapsed, latencies_us, window_calls: Vec::new(), cpu, load_cpu: cpu, purged: None }
    }

    pub fn calls(&self) -> usize {
        self.latencies_us.len()
    }

    /// Returns the rate of the slowest whole [`WINDOW`]. The run must have had no warm-up.
    pub fn lowest_per_second(&self) -> f64 {
        let windows = 0..self.elapsed.div_duration_f64(WINDOW) as usize;
        let fewest = windows.map(|window| self.window_calls.get(window).copied().unwrap_or(0)).min();
        f64::from(fewest.unwrap_or(0)) / WINDOW.as_secs_f64()
    }

    pub fn per_second(&self) -> f64 {
        self.latencies_us.len() as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns the servers' CPU time per call, in microseconds.
    pub fn cpu_us_per_call(&self) -> f64 {
        self.per_call(self.cpu)
    }

    /// Returns the load generator's CPU time per call, in microseconds.
    pub fn load_cpu_us_per_call(&self) -> f64 {
        self.per_call(self.load_cpu)
    }

    fn per_call(&self, cpu: Duration) -> f64 {
        cpu.as_secs_f64() * 1e6 / self.latencies_us.len().max(1) as f64
    }

    pub fn latency_ms(&self, quantile: f64) -> f64 {
        let index = (self.latencies_us.len().saturating_sub(1) as f64 * quantile).ceil() as usize;
        self.latencies_us.get(index).map_or(0.0, |us| f64::from(*us) / 1000.0)
    }
}

#[derive(Default)]
struct ClientStats {
    latencies_us: Vec<u32>,
    window_calls: Vec<u32>,
    errors: usize,
    last_error: Option<Status>,
}

/// Shared state that tells the clients when to measure and when to stop.
struct RunControl {
    began: Instant,
    measuring: AtomicBool,
    stopped: AtomicBool,
    calls_left: AtomicU64,
}

/// Runs all clients for `length`. `cpu` returns the servers' CPU time so far. Any error fails the run, because a server
/// that rejects calls would look fast.
pub async fn run<C: Client>(
    clients: Vec<C>,
    length: RunLength,
    cpu: impl Fn() -> Result<Duration>,
) -> Result<LoadStats> {
    let calls = match length {
        RunLength::Timed { .. } => u64::MAX,
        RunLength::Calls(calls) => calls,
    };
    let control = Arc::new(RunControl {
        began: Instant::now(),
        measuring: AtomicBool::new(matches!(length, RunLength::Calls(_))),
        stopped: AtomicBool::new(false),
        calls_left: AtomicU64::new(calls),
    });
    let cpu_times = || Ok::<_, anyhow::Error>((cpu()?, self_cpu()?));
    let mut cpu_before = cpu_times()?;
    let mut started = Instant::now();
    let mut tasks = JoinSet::new();
    for client in clients {
        tasks.spawn(run_client(client, control.clone()));
    }
    if let RunLength::Timed { warm_up, duration } = length {
        tokio::time::sleep(warm_up).await;
        cpu_before = cpu_times()?;
        started = Instant::now();
        control.measuring.store(true, Ordering::Relaxed);
        tokio::time::sleep(duration).await;
        control.measuring.store(false, Ordering::Relaxed);
    }
    let mut elapsed = started.elapsed();
    let mut cpu_after = cpu_times()?;
    control.stopped.store(matches!(length, RunLength::Timed { .. }), Ordering::Relaxed);

    let mut total = ClientStats::default();
    while let Some(stats) = tasks.join_next().await {
        total.merge(stats?);
    }
    if matches!(length, RunLength::Calls(_)) {
        elapsed = started.elapsed();
        cpu_after = cpu_times()?;
    }
    if let Some(error) = total.last_error {
        bail!("{} of {} calls failed; last error: {error}", total.errors, total.errors + total.latencies_us.len());
    }
    total.latencies_us.sort_unstable();
    if total.latencies_us.is_empty() {
        bail!("no call was answered within {elapsed:?}");
    }
    let cpu = cpu_after.0.saturating_sub(cpu_before.0);
    let load_cpu = cpu_after.1.saturating_sub(cpu_before.1);
    Ok(LoadStats {
        elapsed,
        latencies_us: total.latencies_us,
        window_calls: total.window_calls,
        cpu,
        load_cpu,
        purged: None,
    })
}

async fn run_client<C: Client>(mut client: C, control: Arc<RunControl>) -> ClientStats {
    let mut stats = ClientStats::default();
    let decrement = |left: u64| left.checked_sub(1);
    while !control.stopped.load(Ordering::Relaxed)
        && control.calls_left.try_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok()
    {
        let sent_at = client.wait_for_turn().await;
        match client.call().await {
            Ok(()) if control.measuring.load(Ordering::Relaxed) => {
                stats.latencies_us.push(micros(sent_at.elapsed()));
                stats.count(control.began.elapsed().div_duration_f64(WINDOW) as usize, 1);
            }
            Ok(()) => {}
            Err(error) => {
                stats.errors += 1;
                stats.last_error = Some(error);
                tokio::time::sleep(ERROR_BACKOFF).await;
            }
        }
    }
    stats
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

impl ClientStats {
    fn count(&mut self, window: usize, calls: u32) {
        self.window_calls.resize(self.window_calls.len().max(window + 1), 0);
        self.window_calls[window] += calls;
    }

    fn merge(&mut self, other: ClientStats) {
        for (window, calls) in other.window_calls.into_iter().enumerate() {
            self.count(window, calls);
        }
        self.latencies_us.extend(other.latencies_us);
        self.errors += other.errors;
        self.last_error = other.last_error.or(self.last_error.take());
    }
}
