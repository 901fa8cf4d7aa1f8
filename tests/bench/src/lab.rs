//! The environment of all measurements: sizes, programs and the data directory.

use std::path::PathBuf;
use std::time::Duration;

use crate::etcd::Etcd;
use crate::nodes::Milvus;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    Quick,
    Full,
}

#[derive(Clone, Debug)]
pub struct Lab {
    pub size: Size,
    pub data: PathBuf,
    pub etcd: Etcd,
    pub roostd: PathBuf,
    pub roost_sim: PathBuf,
    pub milvus: Option<Milvus>,
}

impl Lab {
    /// Returns the duration of calls that are not counted, while connections, caches and the servers' threads settle.
    pub fn warm_up(&self) -> Duration {
        Duration::from_secs(if self.size == Size::Quick { 1 } else { 3 })
    }

    /// Returns the duration of the counted calls.
    pub fn measured(&self) -> Duration {
        Duration::from_secs(if self.size == Size::Quick { 5 } else { 15 })
    }

    /// Returns the number of keys in a large key space.
    pub fn many_keys(&self) -> u64 {
        if self.size == Size::Quick { 100_000 } else { 1_000_000 }
    }
}
