//! Filters log noise: repeated warnings and errors, and warnings that are only caused by the shutdown.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

use super::throttle::LogThrottle;

const PERIOD: Duration = Duration::from_secs(60);
/// Identical lines logged per period, which is enough to show that a line repeats.
const REPEATS_MAX: u32 = 3;
/// Total lines per period. This only bounds memory use, since nobody reads that many.
const LINES_MAX: u32 = 100_000;
/// The log targets that perform the shutdown. All other work is expected to fail while the node steps down.
const SHUTDOWN_TARGETS: [&str; 3] = ["roost_raft", "roost::server", "roost_platform::process"];

/// The tracing layer that drops noisy lines. It never filters the audit log.
pub(super) struct NoiseFilter {
    throttle: LogThrottle<u64>,
    is_stopping: Arc<AtomicBool>,
}

impl NoiseFilter {
    pub fn new(is_stopping: Arc<AtomicBool>) -> Self {
        NoiseFilter { throttle: LogThrottle::new(PERIOD, REPEATS_MAX, LINES_MAX), is_stopping }
    }
}

impl<S: Subscriber + for<'s> LookupSpan<'s>> Layer<S> for NoiseFilter {
    fn event_enabled(&self, event: &Event<'_>, context: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() > Level::WARN || metadata.target() == "audit" {
            return true;
        }
        let is_other_work = !SHUTDOWN_TARGETS.iter().any(|target| metadata.target().starts_with(target));
        if *metadata.level() == Level::WARN && is_other_work && self.is_stopping.load(Ordering::Relaxed) {
            return false;
        }
        let mut hasher = DefaultHasher::new();
        (metadata.callsite(), context.event_span(event).map(|span| span.id())).hash(&mut hasher);
        event.record(&mut |_: &Field, value: &dyn Debug| format!("{value:?}").hash(&mut hasher));
        self.throttle.allow(hasher.finish(), Instant::now()).is_some()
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
        tracing::subscriber::with_default(subscriber.with(NoiseFilter::new(is_stopping.clone())), || {
            for node in 0..10 {
                tracing::warn!(node = 1, "equal");
                tracing::error!(node, "different");
                tracing::warn!(target: "audit", "denied");
                tracing::info!("routine");
            }
            is_stopping.store(true, Ordering::Relaxed);
            tracing::warn!(target: "roost_cluster::lessor", "retrying");
            tracing::error!(target: "roost_cluster::lessor", "damaged");
            tracing::warn!(target: "roost_raft::host", "unsynced");
        });
        let log = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(["equal", "different", "denied", "routine"].map(|text| log.matches(text).count()), [3, 10, 10, 10]);
        assert_eq!(["retrying", "damaged", "unsynced"].map(|text| log.contains(text)), [false, true, true]);
    }
}
