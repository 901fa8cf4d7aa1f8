//! Structured logging with `tracing`, as text or JSON. Logs go to stderr, because stdout is for data. The level comes
//! only from the configuration, not from `RUST_LOG`.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use rustix::fs::{FileType, fstat, stat};
use thiserror::Error;
use tracing_subscriber::filter::{EnvFilter, ParseError};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};

use super::log_queue::LogQueue;
use super::noise::NoiseFilter;
use super::recent_log::{QUEUE, TeeWriter};
use crate::config::{LogConfig, LogFormat};

/// Maps the log targets of earlier releases to their current module paths, so that existing filters keep working.
/// Each line has an old and a new path. A later line may move the result of an earlier one.
const MOVED_TARGETS: &str = include_str!("moved_log_targets.txt");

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

/// Parses tracing directives. A directive for `roost::MODULE` also applies to the crate that defines the module, and a
/// directive for a moved module also applies to its new path.
pub fn parse_filter(directives: &str) -> Result<EnvFilter, ParseError> {
    let explicit = directives.split(',').map(str::trim);
    let expanded: Vec<String> = explicit.clone().flat_map(expand_crates).collect();
    let mut sources: Vec<&str> = expanded.iter().map(String::as_str).chain(explicit).collect();
    // The last directive for a target wins, so the more specific ones must come last.
    sources.sort_by_key(|directive| target_len(directive));
    let moved = sources.into_iter().flat_map(expand_moved);
    let implied: String = moved.chain(expanded.iter().cloned()).map(|directive| directive + ",").collect();
    EnvFilter::builder().parse(format!("{DEFAULT_DIRECTIVE},{implied}{directives}"))
}

fn expand_crates(directive: &str) -> Vec<String> {
    let Some(module) = directive.strip_prefix("roost::") else { return Vec::new() };
    vec![format!("roost_core::{module}"), format!("roost_{module}")]
}

fn target_len(directive: &str) -> usize {
    directive.find(['[', '=']).unwrap_or(directive.len())
}

fn expand_moved(directive: &str) -> impl Iterator<Item = String> {
    let (target, rest) = directive.split_at(target_len(directive));
    let mut targets = vec![target.to_owned()];
    for (old, new) in MOVED_TARGETS.lines().filter_map(|line| line.split_once(' ')) {
        // A target selects every module whose path begins with it.
        let relocate = |target: &String| match target.strip_prefix(old) {
            Some(suffix) => Some(format!("{new}{suffix}")),
            None => (old.starts_with(target) && !new.starts_with(target)).then(|| new.to_owned()),
        };
        let moved: Vec<String> = targets.iter().filter_map(relocate).collect();
        targets.extend(moved);
    }
    targets.into_iter().skip(1).map(move |target| target + rest)
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};

    use super::*;

    #[test]
    fn a_module_is_named_by_its_public_path() {
        let filter = parse_filter("info,roost::access=debug,roost::streamingcoord::balancer=off").unwrap();
        tracing::subscriber::with_default(tracing_subscriber::fmt().with_env_filter(filter).finish(), || {
            assert!(enabled!(target: "roost_core::access::guard", Level::DEBUG));
            assert!(!enabled!(target: "roost_core::quota", Level::DEBUG));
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

    #[test]
    fn a_released_target_selects_its_code_in_another_crate() {
        for directives in ["off,roost::server::streaming=info,roost::server=off", "off,roost::server=info"] {
            let subscriber = tracing_subscriber::fmt().with_env_filter(parse_filter(directives).unwrap()).finish();
            tracing::subscriber::with_default(subscriber, || {
                assert!(enabled!(target: "roost_streamingcoord::component", Level::INFO));
                assert!(!enabled!(target: "roost_streamingcoord::balancer", Level::INFO));
            });
        }
    }

    #[test]
    fn a_released_target_selects_its_code_after_a_move() {
        let filter = parse_filter("info,roost::datacoord::work=debug,roost_core::state::build::queue=off").unwrap();
        tracing::subscriber::with_default(tracing_subscriber::fmt().with_env_filter(filter).finish(), || {
            assert!(enabled!(target: "roost_datacoord::task::drive", Level::DEBUG));
            assert!(enabled!(target: "roost_datacoord::data_nodes::poll", Level::DEBUG));
            assert!(enabled!(target: "roost_datacoord::context", Level::DEBUG), "moved twice");
            assert!(!enabled!(target: "roost_datacoord::gc", Level::DEBUG));
            assert!(!enabled!(target: "roost_state_machine::state::task::queue", Level::ERROR));
            assert!(enabled!(target: "roost_state_machine::state::task::order", Level::INFO));
        });
    }
}
