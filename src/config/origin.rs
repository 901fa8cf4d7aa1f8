//! Unparsed setting values and their origins, which error messages and listings show.

use std::fmt;
use std::path::PathBuf;

use super::{Secret, is_secret};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueOrigin {
    Default,
    /// A Milvus key, and the file or environment variable that sets it.
    Milvus {
        key: String,
        source: String,
    },
    File(PathBuf),
    Variable(String),
    Flag(&'static str),
    /// The cluster's replicated settings.
    Cluster,
}

impl fmt::Display for ValueOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ValueOrigin::Default => f.write_str("default"),
            ValueOrigin::Milvus { key, source } => write!(f, "{key} in {source}"),
            ValueOrigin::File(path) => write!(f, "{}", path.display()),
            ValueOrigin::Variable(name) => f.write_str(name),
            ValueOrigin::Flag(flag) => f.write_str(flag),
            ValueOrigin::Cluster => f.write_str("cluster"),
        }
    }
}

/// A setting whose value has not been parsed yet.
#[derive(Clone, PartialEq, Eq)]
pub struct RawSetting {
    /// Roost's dotted key.
    pub key: String,
    /// The value in environment variable syntax: lists and maps are written as YAML.
    pub text: String,
    pub origin: ValueOrigin,
}

impl fmt::Debug for RawSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = if is_secret(&self.key) { Secret::REDACTED } else { &self.text };
        f.debug_struct("RawSetting").field("key", &self.key).field("text", &text).field("origin", &self.origin).finish()
    }
}
