//! The environment of all measurements: sizes, programs and the data directory.

use std::path::PathBuf;
use std::time::Duration;

use crate::etcd::Etcd;
use crate::nodes::MilvusInstall;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    Quick,
    Full,
}

#[derive(Clone, Debug)]
pub struct BenchEnv {
    pub size: Size,
    /// The larger size of the workload live-move, if it is not the usual one.
    pub moved_segments: Option<usize>,
    pub data_dir: PathBuf,
    pub etcd: Etcd,
    pub roostd: PathBuf,
    pub roost_sim: PathBuf,
    pub milvus: Option<MilvusInstall>,
}

impl BenchEnv {
    /// Returns how long calls go unmeasured while connections, caches and server threads warm up.
    pub fn warm_up(&self) -> Duration {
        Duration::from_secs(if self.size == Size::Quick { 1 } else { 3 })
    }

    /// Returns the duration of the measured phase.
    pub fn duration(&self) -> Duration {
        Duration::from_secs(if self.size == Size::Quick { 5 } else { 15 })
    }

    /// Returns the number of keys in a large key space.
    pub fn large_key_count(&self) -> u64 {
        if self.size == Size::Quick { 100_000 } else { 1_000_000 }
    }
}
