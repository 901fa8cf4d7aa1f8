//! The event trace of a run, condensed to a hash: identical runs have equal hashes. If two runs differ unexpectedly,
//! their traces can be compared line by line.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

/// Writes the nodes' own log to stderr with virtual times, as selected by the filter.
pub fn init_logging(filter: &str) -> anyhow::Result<()> {
    let filter = roost::process::telemetry::parse_filter(filter)?;
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(false);
    log.with_timer(VirtualTime).init();
    Ok(())
}

struct VirtualTime;

impl FormatTime for VirtualTime {
    fn format_time(&self, out: &mut Writer<'_>) -> fmt::Result {
        match turmoil::sim_elapsed() {
            Some(now) => write!(out, "{:>12}", now.as_micros()),
            None => write!(out, "{:>12}", "-"),
        }
    }
}

#[derive(Clone, Default)]
pub struct Trace(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    hasher: blake3::Hasher,
    /// Only kept on request.
    lines: Option<Vec<String>>,
    /// The time of the simulation, for events outside of its hosts.
    now: Duration,
}

impl Trace {
    pub fn with_lines() -> Self {
        Trace(Arc::new(Mutex::new(Inner { lines: Some(Vec::new()), ..Inner::default() })))
    }

    /// Sets the time between two steps of the simulation.
    pub fn set_now(&self, now: Duration) {
        self.0.lock().now = now;
    }

    /// Returns the virtual time since the beginning. Within a host, this is the host's own time.
    pub fn now(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_else(|| self.0.lock().now)
    }

    pub fn record(&self, event: fmt::Arguments<'_>) {
        let now = self.now();
        let mut inner = self.0.lock();
        let line = format!("{:>12} {event}", now.as_micros());
        inner.hasher.update(line.as_bytes());
        if let Some(lines) = &mut inner.lines {
            lines.push(line);
        }
    }

    pub fn hash(&self) -> blake3::Hash {
        self.0.lock().hasher.finalize()
    }

    pub fn lines(&self) -> Vec<String> {
        self.0.lock().lines.clone().unwrap_or_default()
    }
}
