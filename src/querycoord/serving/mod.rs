//! The leader's task for loaded collections. It makes query nodes load and serve the required data, and release
//! everything else.
//!
//! - `held`: the data on the nodes; `target`: the data that they should have; `team`: the nodes of each replica;
//! - `plan`: derives the next orders from these three; `order`, `request`: an order, and its gRPC call;
//! - `sources`: reads segments from DataCoord's state;
//! - `node`: the client of a node; `runs`: orders in flight; `board`: data for other calls;
//! - `control_loop`: the main loop.
//!
//! The data on the nodes is not in the log: each leader requests it again before it decides anything. The delegators of
//! each vchannel and the searched partitions are committed (`state/serving`). A new leader can therefore answer proxies
//! at once.

mod board;
mod control_loop;
mod held;
mod node;
mod order;
mod plan;
mod request;
mod runs;
pub mod sources;
mod target;
mod team;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use tonic::async_trait;

use crate::cluster::leader::clock::{Clock, SystemClock};
use crate::cluster::leader::{LeaderTask, LeaderTerm};
use crate::cluster::proposer::Proposer;
use crate::cluster::replica::Replica;
use crate::nodes::proxy;

pub use board::ServingStatus;
pub use control_loop::live;
pub use node::{Trouble, connect};
pub use request::index_info;

/// The leader task that controls the query nodes, with the state that other calls read.
pub struct ServingTask {
    replica: Arc<dyn Replica>,
    proposer: Arc<Proposer>,
    clock: Arc<dyn Clock>,
    pub board: Arc<ServingStatus>,
    place: proxy::SessionFolder,
    /// The cluster's name in Milvus, which its processes send to each other.
    pub cluster: String,
    /// The prefix of all paths in the object store (Milvus: minio.rootPath).
    files: String,
}

impl ServingTask {
    /// `root` is Milvus' etcd.rootPath, `cluster` is the cluster's name in Milvus, and `files` is minio.rootPath.
    pub fn new(
        replica: Arc<dyn Replica>,
        proposer: Arc<Proposer>,
        root: &str,
        cluster: &str,
        files: &str,
    ) -> Arc<Self> {
        Arc::new(ServingTask {
            replica,
            proposer,
            clock: Arc::new(SystemClock::default()),
            board: Arc::default(),
            place: proxy::SessionFolder::under(root),
            cluster: cluster.to_owned(),
            files: files.to_owned(),
        })
    }
}

#[async_trait]
impl LeaderTask for ServingTask {
    fn name(&self) -> &'static str {
        "serving"
    }

    async fn run(&self, leading: LeaderTerm) {
        control_loop::run(self, leading).await;
    }
}
