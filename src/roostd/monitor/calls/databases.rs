//! Calls by database: the names under which they are counted, and their metrics. Only a database that exists gets a
//! name, and only so many of them, so that no caller can add series at will.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::sync::{Arc, LazyLock};

use parking_lot::RwLock;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::outcome::CallOutcome;
use super::recorder::CallRecorder;
use super::stats::{CallStats, Traffic};

/// Each has at most 51 series. Further databases count as `(other)` until one of these is dropped.
const DATABASES_MAX: usize = 256;
/// The upper bounds of the latency histogram. Powers of two are bounds of the recorded buckets too.
const BOUNDS_MS: [f64; 9] = [1.0, 4.0, 16.0, 64.0, 256.0, 1024.0, 4096.0, 16_384.0, f64::INFINITY];

pub(super) static OTHER_DATABASES: LazyLock<Arc<str>> = LazyLock::new(|| "(other)".into());

/// What a call does with rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CallKind {
    Read,
    Write,
    Other,
}

impl CallKind {
    /// `method` is one of MilvusService.
    pub fn of(method: &str) -> CallKind {
        match method {
            "Search" | "HybridSearch" | "Query" => CallKind::Read,
            "Insert" | "Upsert" | "Delete" => CallKind::Write,
            _ => CallKind::Other,
        }
    }

    fn name(self) -> &'static str {
        match self {
            CallKind::Read => "read",
            CallKind::Write => "write",
            CallKind::Other => "other",
        }
    }
}

/// The databases that are counted under their own names.
#[derive(Default)]
pub(super) struct DatabaseNames(RwLock<HashSet<Arc<str>>>);

impl DatabaseNames {
    /// Returns `None` for a database that does not exist.
    pub fn resolve(&self, name: &str, exists: impl FnOnce() -> bool) -> Option<Arc<str>> {
        if let Some(known) = self.0.read().get(name) {
            return Some(known.clone());
        }
        if !exists() {
            return None;
        }
        let mut names = self.0.write();
        if names.len() >= DATABASES_MAX {
            return Some(OTHER_DATABASES.clone());
        }
        let name = Arc::<str>::from(name);
        names.insert(name.clone());
        Some(name)
    }

    /// Forgets the dropped databases, and returns the others.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) -> HashSet<Arc<str>> {
        // Calls do not wait while the tables are read.
        let known = self.0.read().clone();
        let dropped = Vec::from_iter(known.into_iter().filter(|name| !exists(name)));
        let mut names = self.0.write();
        for name in dropped {
            names.remove(&name);
        }
        names.clone()
    }
}

/// The calls since the start of this node.
pub(super) type DatabaseTotals = BTreeMap<(Arc<str>, CallKind), CallStats>;

pub(super) struct DatabaseMetrics(pub Arc<CallRecorder>);

impl Collector for DatabaseMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let totals = self.0.history().databases.clone();
        if totals.is_empty() {
            return Ok(());
        }
        let help = "Calls of clients that this node received, by database, kind and outcome.";
        let mut family = encoder.encode_descriptor("database_calls", help, None, MetricType::Counter)?;
        for ((database, kind), stats) in &totals {
            for (outcome, count) in CallOutcome::ALL.iter().zip(stats.outcomes) {
                let labels = [("db_name", &**database), ("kind", kind.name()), ("outcome", outcome.name())];
                family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
            }
        }
        let help = "Durations of the calls of clients, by database and kind.";
        let mut family = encoder.encode_descriptor("database_call_seconds", help, None, MetricType::Histogram)?;
        for ((database, kind), stats) in &totals {
            let labels = [("db_name", &**database), ("kind", kind.name())];
            let buckets = Vec::from_iter(stats.histogram(BOUNDS_MS).into_iter().map(|(ms, count)| (ms / 1e3, count)));
            let count = buckets.iter().map(|(_, count)| count).sum();
            let sum = stats.sum_us as f64 / 1e6;
            family.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        encode_traffic(&totals, &mut encoder)
    }
}

fn encode_traffic(totals: &DatabaseTotals, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut sums = BTreeMap::<&str, Traffic>::new();
    for ((database, _), stats) in totals {
        sums.entry(database).or_default().add(stats.traffic);
    }
    let counters = [
        ("database_written_rows", "Rows that clients have inserted, upserted or deleted, by database."),
        ("database_received_bytes", "Bytes of the requests of clients, by database."),
        ("database_sent_bytes", "Bytes of the responses to clients, by database."),
    ];
    for (index, (name, help)) in counters.into_iter().enumerate() {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (database, sum) in &sums {
            let value = [sum.written_rows, sum.received_bytes, sum.sent_bytes][index];
            family.encode_family(&[("db_name", *database)])?.encode_counter::<NoLabelSet, _, u64>(&value, None)?;
        }
    }
    Ok(())
}

impl fmt::Debug for DatabaseMetrics {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("DatabaseMetrics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_bounded_and_a_drop_makes_room() {
        let names = DatabaseNames::default();
        assert_eq!(names.resolve("missing", || false), None);
        let resolve = |number: usize| names.resolve(&format!("d{number}"), || true).unwrap();
        assert!((0..DATABASES_MAX).all(|number| *resolve(number) == *format!("d{number}")));
        assert_eq!(resolve(DATABASES_MAX), *OTHER_DATABASES);
        assert_eq!(names.retain(|name| name != "d0").len(), DATABASES_MAX - 1);
        assert_eq!(&*resolve(DATABASES_MAX), "d256");
    }
}
