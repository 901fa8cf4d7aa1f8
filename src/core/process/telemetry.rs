//! Structured logging with `tracing`, as text or JSON. Logs go to stderr, because stdout is for data. The level comes
//! only from the configuration, not from `RUST_LOG`.

use std::io::{self, IsTerminal};

use thiserror::Error;
use tracing_subscriber::filter::{EnvFilter, ParseError};

use crate::config::{Log, LogFormat};

/// Logging could not start.
#[derive(Debug, Error)]
pub enum Error {
    /// `log.level` is neither a level nor a list of directives.
    #[error("log.level: {0}")]
    Filter(#[from] ParseError),
    /// Logging was already started in this process.
    #[error("cannot start logging: {0}")]
    Installed(Box<dyn std::error::Error + Send + Sync>),
}

/// Starts logging for the whole process. Must be called only once.
pub fn init(log: &Log) -> Result<(), Error> {
    let filter = filter(&log.level)?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr);
    match log.format {
        // Colours are for terminals, not for files.
        LogFormat::Text => builder.with_ansi(io::stderr().is_terminal()).try_init(),
        LogFormat::Json => builder.json().flatten_event(true).with_current_span(true).try_init(),
    }
    .map_err(Error::Installed)
}

/// Parses tracing directives. One for `roost::MODULE` also holds in the crate that defines the module.
pub fn filter(directives: &str) -> Result<EnvFilter, ParseError> {
    let modules = directives.split(',').filter_map(|directive| directive.trim().strip_prefix("roost::"));
    let in_crates: String = modules.map(|module| format!("roost_core::{module},roost_{module},")).collect();
    EnvFilter::builder().parse(in_crates + directives)
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};

    use super::*;

    #[test]
    fn a_module_is_named_by_its_public_path() {
        let filter = filter("info,roost::access=debug,roost::streamingcoord::balancer=off").unwrap();
        tracing::subscriber::with_default(tracing_subscriber::fmt().with_env_filter(filter).finish(), || {
            assert!(enabled!(target: "roost_core::access::guard", Level::DEBUG));
            assert!(!enabled!(target: "roost_core::quota", Level::DEBUG));
            assert!(!enabled!(target: "roost_streamingcoord::balancer", Level::ERROR));
            assert!(enabled!(target: "roost_streamingcoord::broadcast", Level::INFO));
        });
    }
}
