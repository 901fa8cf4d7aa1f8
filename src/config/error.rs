//! Configuration errors. Every message names the key and the source of its value.

use std::fmt;
use std::io;
use std::path::PathBuf;

use thiserror::Error;

/// A configuration that cannot be used.
#[derive(Debug, Error)]
pub enum ConfigError {
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },

    /// The file is not YAML. `reason` has the position, and never quotes the file.
    #[error("configuration file {}: {reason}", path.display())]
    File { path: PathBuf, reason: String },

    /// Keys are unknown, or values cannot be read, are out of range or contradict each other.
    #[error("invalid configuration:{}", format_list(problems))]
    Invalid { problems: Vec<ConfigProblem> },
}

/// An error or a warning about one configuration key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigProblem {
    /// Path of the key, such as `raft.election_min_ms`.
    pub key: String,
    /// The cause, and where the value comes from.
    pub reason: String,
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.reason)
    }
}

fn format_list(problems: &[ConfigProblem]) -> String {
    problems.iter().map(|problem| format!("\n  {problem}")).collect()
}
