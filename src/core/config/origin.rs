//! A value for a setting, and where it comes from.

use std::fmt;
use std::path::PathBuf;

use super::{Secret, is_secret};

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Default,
    /// A key of Milvus, and its file or variable.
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

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::Milvus { key, source } => write!(f, "{key} in {source}"),
            Origin::File(path) => write!(f, "{}", path.display()),
            Origin::Variable(name) => f.write_str(name),
            Origin::Flag(flag) => f.write_str(flag),
            Origin::Cluster => f.write_str("cluster"),
        }
    }
}

/// A value that has not been read yet.
#[derive(Clone, PartialEq, Eq)]
pub struct Given {
    /// Roost's dotted key.
    pub key: String,
    /// As in a variable: YAML for a list or a map.
    pub text: String,
    pub origin: Origin,
}

impl fmt::Debug for Given {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = if is_secret(&self.key) { Secret::SHOWN } else { &self.text };
        f.debug_struct("Given").field("key", &self.key).field("text", &text).field("origin", &self.origin).finish()
    }
}
