//! Drops warnings that tell a reader nothing: repetitions, and the failures that a stop itself causes.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

use super::throttle::Throttle;

const PERIOD: Duration = Duration::from_secs(60);
/// Enough to show that the line repeats.
const EQUAL_LINES_MAX: u32 = 3;
/// Bounds the memory. No person reads that many in a period.
const LINES_MAX: u32 = 100_000;
/// The code that carries out a stop. All other work fails meanwhile, as the node gives up its leadership.
const OF_THE_STOP: [&str; 3] = ["roost_raft", "roost::server", "roost_core::process"];

/// The audit log stays whole.
pub(super) struct Noise {
    lines: Throttle<u64>,
    is_stopping: Arc<AtomicBool>,
}

impl Noise {
    pub fn new(is_stopping: Arc<AtomicBool>) -> Self {
        Noise { lines: Throttle::new(PERIOD, EQUAL_LINES_MAX, LINES_MAX), is_stopping }
    }
}

impl<S: Subscriber + for<'s> LookupSpan<'s>> Layer<S> for Noise {
    fn event_enabled(&self, event: &Event<'_>, context: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() > Level::WARN || metadata.target() == "audit" {
            return true;
        }
        let is_of_work = !OF_THE_STOP.iter().any(|target| metadata.target().starts_with(target));
        if *metadata.level() == Level::WARN && is_of_work && self.is_stopping.load(Ordering::Relaxed) {
            return false;
        }
        let mut line = DefaultHasher::new();
        (metadata.callsite(), context.event_span(event).map(|span| span.id())).hash(&mut line);
        event.record(&mut |_: &Field, value: &dyn Debug| format!("{value:?}").hash(&mut line));
        self.lines.allow(line.finish(), Instant::now()).is_some()
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn only_equal_warnings_and_those_of_abandoned_work_are_dropped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let is_stopping = Arc::<AtomicBool>::default();
        let subscriber = tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).finish();
        tracing::subscriber::with_default(subscriber.with(Noise::new(is_stopping.clone())), || {
            for node in 0..10 {
                tracing::warn!(node = 1, "equal");
                tracing::error!(node, "different");
                tracing::warn!(target: "audit", "denied");
                tracing::info!("routine");
            }
            is_stopping.store(true, Ordering::Relaxed);
            tracing::warn!(target: "roost_core::cluster::lessor", "retrying");
            tracing::error!(target: "roost_core::cluster::lessor", "damaged");
            tracing::warn!(target: "roost_raft::host", "unsynced");
        });
        let log = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(["equal", "different", "denied", "routine"].map(|text| log.matches(text).count()), [3, 10, 10, 10]);
        assert_eq!(["retrying", "damaged", "unsynced"].map(|text| log.contains(text)), [false, true, true]);
    }
}
