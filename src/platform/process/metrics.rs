//! RPC metrics, and the registry behind `/metrics`.

use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::process::host_stats;
use crate::process::series::{Series, on_scrape};

/// A method and its result. Only existing methods are counted, so the number of series is bounded.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CallLabels {
    method: String,
    /// The gRPC code. Rejections with a Milvus code count as 0.
    code: i32,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MethodLabel {
    method: String,
}

/// The server's metrics. The Raft host registers its own in the same registry.
pub struct Metrics {
    registry: Mutex<Registry>,
    /// The metrics without the `roost_` prefix: process metrics, and those that keep Milvus' names.
    unprefixed: Mutex<Registry>,
    calls: Family<CallLabels, Counter>,
    seconds: Family<MethodLabel, Histogram>,
    forwarded: Counter,
    retried: Counter,
    auth_failures: ListenerCounters,
    received: ListenerCounters,
    sent: ListenerCounters,
}

type ListenerCounters = Family<[(&'static str, &'static str); 1], Counter>;

impl Metrics {
    pub fn new() -> Self {
        let mut registry = Registry::with_prefix("roost");
        let calls = Family::<CallLabels, Counter>::default();
        let seconds = Family::<MethodLabel, Histogram>::new_with_constructor(latency_histogram);
        let forwarded = Counter::default();
        let retried = Counter::default();
        registry.register("calls", "Completed calls by method and gRPC code", calls.clone());
        registry.register("call_seconds", "Time from the first byte of a call to its reply", seconds.clone());
        registry.register("forwarded", "Attempts that were forwarded to the leader", forwarded.clone());
        registry.register("retried", "Attempts that were repeated", retried.clone());
        let auth_failures = Family::default();
        let help = "Calls that were refused for a missing or wrong password, token or secret";
        registry.register("auth_failures", help, auth_failures.clone());
        let [received, sent] = ["received", "sent"].map(|verb| {
            let family = ListenerCounters::default();
            let help = format!("Bytes {verb} on the connections that a listener has accepted, without those of TLS");
            registry.register(format!("network_{verb}_bytes"), help, family.clone());
            family
        });
        let mut process = Registry::default();
        on_scrape(&mut process, resident_memory);
        let registry = Mutex::new(registry);
        let unprefixed = Mutex::new(process);
        Metrics { registry, unprefixed, calls, seconds, forwarded, retried, auth_failures, received, sent }
    }

    /// Registers the metrics of other modules.
    pub fn register(&self, f: impl FnOnce(&mut Registry)) {
        f(&mut self.registry.lock());
    }

    /// Registers metrics whose names do not begin with `roost_`.
    pub fn register_unprefixed(&self, f: impl FnOnce(&mut Registry)) {
        f(&mut self.unprefixed.lock());
    }

    /// Creates the series of a method. Cache the result, so that labels are not rebuilt for each call.
    pub fn method_series(&self, path: &str) -> MethodSeries {
        let method = path.trim_start_matches('/').to_owned();
        let succeeded = self.calls.get_or_create_owned(&CallLabels { method: method.clone(), code: 0 });
        let seconds = self.seconds.get_or_create_owned(&MethodLabel { method: method.clone() });
        MethodSeries { method, calls: self.calls.clone(), succeeded, seconds }
    }

    /// Returns the authentication failure counter of a listener: `client`, `internal`, `peer` or `http`.
    pub fn auth_failures(&self, listener: &'static str) -> Counter {
        self.auth_failures.get_or_create_owned(&[("listener", listener)])
    }

    pub fn received_bytes(&self, listener: &'static str) -> Counter {
        self.received.get_or_create_owned(&[("listener", listener)])
    }

    pub fn sent_bytes(&self, listener: &'static str) -> Counter {
        self.sent.get_or_create_owned(&[("listener", listener)])
    }

    pub fn inc_forwarded(&self) {
        self.forwarded.inc();
    }

    pub fn inc_retried(&self) {
        self.retried.inc();
    }

    /// Returns all metrics in Prometheus' text format.
    pub fn encode(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        encode_registry(&mut text, &self.registry.lock())?;
        encode_registry(&mut text, &self.unprefixed.lock())?;
        encode_eof(&mut text)?;
        Ok(text)
    }
}

pub struct MethodSeries {
    method: String,
    calls: Family<CallLabels, Counter>,
    succeeded: Counter,
    seconds: Histogram,
}

impl MethodSeries {
    pub fn observe(&self, code: i32, elapsed: Duration) {
        match code {
            0 => self.succeeded.inc(),
            code => self.calls.get_or_create(&CallLabels { method: self.method.clone(), code }).inc(),
        };
        self.seconds.observe(elapsed.as_secs_f64());
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

/// `etcdctl check datascale` reads this.
fn resident_memory() -> Vec<Series> {
    let gauge = |bytes| Series::gauge("process_resident_memory_bytes", "Resident memory of this process", bytes as f64);
    host_stats::resident_bytes().map(gauge).into_iter().collect()
}

/// Buckets from 100 microseconds, for a local read, to 13 seconds, for a call that waited for an election.
fn latency_histogram() -> Histogram {
    Histogram::new(exponential_buckets(1e-4, 2.0, 18))
}
