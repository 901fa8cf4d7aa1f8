//! Keeps a loop that fails again and again from filling the log with one warning.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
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

/// Drops warnings and errors that equal recent ones. The audit log stays whole.
pub(super) struct Repeats(Throttle<u64>);

impl Default for Repeats {
    fn default() -> Self {
        Repeats(Throttle::new(PERIOD, EQUAL_LINES_MAX, LINES_MAX))
    }
}

impl<S: Subscriber + for<'s> LookupSpan<'s>> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, context: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() > Level::WARN || metadata.target() == "audit" {
            return true;
        }
        let mut line = DefaultHasher::new();
        (metadata.callsite(), context.event_span(event).map(|span| span.id())).hash(&mut line);
        event.record(&mut |_: &Field, value: &dyn Debug| format!("{value:?}").hash(&mut line));
        self.0.allow(line.finish(), Instant::now()).is_some()
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn only_equal_warnings_are_dropped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).finish();
        tracing::subscriber::with_default(subscriber.with(Repeats::default()), || {
            for node in 0..10 {
                tracing::warn!(node = 1, "equal");
                tracing::error!(node, "different");
                tracing::warn!(target: "audit", "denied");
                tracing::info!("routine");
            }
        });
        let log = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(["equal", "different", "denied", "routine"].map(|text| log.matches(text).count()), [3, 10, 10, 10]);
    }
}
