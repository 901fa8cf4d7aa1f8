//! Structured logging with `tracing`, as text or JSON. Logs go to stderr, because stdout is for data. The level comes
//! only from the configuration, not from `RUST_LOG`.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use roost_config::{LogConfig, LogFormat};
use rustix::fs::{FileType, fstat, stat};
use thiserror::Error;
use tracing_subscriber::filter::{EnvFilter, ParseError};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};

use super::log_queue::LogQueue;
use super::noise::NoiseFilter;
use super::recent_log::{QUEUE, TeeWriter};

/// The crates whose modules the library `roost` exports at its top level.
const EXPORTED_CRATES: [&str; 4] = ["roost_state_machine", "roost_platform", "roost_cluster", "roost_milvus"];

/// openraft logs every failed attempt, and shutdown as an error, so by default Roost logs its own summaries instead.
const DEFAULT_DIRECTIVE: &str = "openraft=off";

type Reload = Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync>;

/// Replaces the filter. Each call site caches whether it is disabled, so only enabled ones take the filter's lock.
static RELOAD: OnceLock<Reload> = OnceLock::new();
static IS_STOPPING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Logging could not be started or changed.
#[derive(Debug, Error)]
pub enum TelemetryError {
    /// `log.level` is neither a level nor a list of directives.
    #[error("log.level: {0}")]
    Filter(#[from] ParseError),
    /// Logging was already started in this process.
    #[error("cannot start logging: {0}")]
    AlreadyInstalled(#[from] TryInitError),
    #[error("cannot change the log level: {0}")]
    Reload(#[from] reload::Error),
}

/// Starts logging for the whole process. Must be called only once.
pub fn init(log: &LogConfig) -> Result<(), TelemetryError> {
    let filter = parse_filter(&log.level)?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| TeeWriter);
    let reload: Reload = match log.format {
        LogFormat::Text => {
            // Colours are for terminals, not for files.
            let builder = builder.with_ansi(io::stderr().is_terminal()).with_filter_reloading();
            let handle = builder.reload_handle();
            builder.finish().with(NoiseFilter::new(IS_STOPPING.clone())).try_init()?;
            Box::new(move |filter| handle.reload(filter))
        }
        LogFormat::Json => {
            let builder = builder.json().flatten_event(true).with_current_span(true).with_filter_reloading();
            let handle = builder.reload_handle();
            builder.finish().with(NoiseFilter::new(IS_STOPPING.clone())).try_init()?;
            Box::new(move |filter| handle.reload(filter))
        }
    };
    RELOAD.get_or_init(|| reload);
    Ok(())
}

/// From now on, a stderr that hangs does not stop the threads that log. A file on the node's own disk is still written
/// directly, because the node cannot work without that disk anyway.
pub fn outlast_stderr(data_dir: &Path) -> io::Result<()> {
    let disk = stat(data_dir)?.st_dev;
    if !fstat(io::stderr()).is_ok_and(|log| FileType::from_raw_mode(log.st_mode).is_file() && log.st_dev == disk) {
        let queue = LogQueue::start(io::stderr())?;
        QUEUE.get_or_init(|| queue);
    }
    Ok(())
}

/// Replaces the filter that [`init`] installed. Has no effect in a program that sets up its own logging.
pub fn set_level(directives: &str) -> Result<(), TelemetryError> {
    let filter = parse_filter(directives)?;
    Ok(RELOAD.get().map_or(Ok(()), |reload| reload(filter))?)
}

/// Suppresses the warnings of work that is aborted by the shutdown.
pub fn set_stopping() {
    IS_STOPPING.store(true, Ordering::Relaxed);
}

/// Parses tracing directives. A directive for `roost::MODULE` also applies to the crate that defines the module.
pub fn parse_filter(directives: &str) -> Result<EnvFilter, ParseError> {
    let expanded = directives.split(',').map(str::trim).flat_map(expand_crates);
    let implied: String = expanded.map(|directive| directive + ",").collect();
    EnvFilter::builder().parse(format!("{DEFAULT_DIRECTIVE},{implied}{directives}"))
}

fn expand_crates(directive: &str) -> Vec<String> {
    let Some(module) = directive.strip_prefix("roost::") else { return Vec::new() };
    let in_crates = EXPORTED_CRATES.iter().map(|name| format!("{name}::{module}"));
    in_crates.chain([format!("roost_{module}")]).collect()
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};

    use super::*;

    #[test]
    fn a_module_is_named_by_its_public_path() {
        let filter = parse_filter("info,roost::access=debug,roost::streamingcoord::balancer=off").unwrap();
        tracing::subscriber::with_default(tracing_subscriber::fmt().with_env_filter(filter).finish(), || {
            assert!(enabled!(target: "roost_milvus::access::guard", Level::DEBUG));
            assert!(!enabled!(target: "roost_milvus::quota", Level::DEBUG));
            assert!(!enabled!(target: "roost_streamingcoord::balancer", Level::ERROR));
            assert!(enabled!(target: "roost_streamingcoord::broadcast", Level::INFO));
        });
    }

    #[test]
    fn openraft_logs_only_if_it_is_named() {
        for (directives, expected) in [("debug", false), ("info,openraft=warn", true)] {
            let subscriber = tracing_subscriber::fmt().with_env_filter(parse_filter(directives).unwrap()).finish();
            let logs = || enabled!(target: "openraft::core", Level::WARN);
            assert_eq!(tracing::subscriber::with_default(subscriber, logs), expected, "{directives}");
        }
    }
}
