//! The leader's task for loaded collections. It makes query nodes load and serve the required data, and release
//! everything else.
//!
//! - `report`, `node_data`: the data on the nodes; `target`: the data that they should have;
//! - `replica_nodes`: each replica's nodes;
//! - `plan`: derives the next orders from these; `layout`: the balance policies; `explain`: a plan in words;
//! - `order`, `request`, `inherit`: an order, and its gRPC call; `sources`: reads segments from DataCoord's state;
//! - `node`: the client of a node; `switch`: its one call that must not come late;
//! - `runs`: open orders; `load_queue`: the loads of one node; `recovery`: the replacement of nodes;
//! - `control_loop`: the main loop; `board`: its data for other calls.
//!
//! The data on the nodes is not in the log: each leader requests it again before it decides anything. The delegators of
//! each vchannel and the searched partitions are committed (`state/serving`). A new leader can therefore answer proxies
//! at once.

mod board;
mod control_loop;
mod explain;
mod inherit;
mod layout;
mod load_queue;
mod metrics;
mod node;
mod node_data;
mod order;
mod plan;
mod recovery;
mod replica_nodes;
mod report;
mod request;
mod runs;
mod seek;
pub mod sources;
mod switch;
mod target;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::clock::{Clock, SystemClock};
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::cluster::replica::{self, Replica};
use roost_core::config::{LiveConfig, SegmentPolicy};
use roost_core::nodes::milvus_channel::MilvusCluster;
use roost_core::nodes::proxy;
use roost_core::state::View;
use tokio::sync::{mpsc, oneshot};
use tonic::async_trait;

use control_loop::{LeaderState, Question};

pub use board::ServingStatus;
pub use control_loop::{CollectionHealth, Transfer, live};
pub use metrics::ServingCounts;
pub use node::{NodeError, connect};
pub use order::Order;
pub use request::index_info;

/// For this time after an election, a load that the previous leader ordered may still reach a delegator.
const LATE_LOADS_WAIT: Duration = Duration::from_secs(300);

/// The leader task that controls the query nodes, with the state that other calls read.
pub struct ServingTask {
    replica: Arc<dyn Replica>,
    clock: Arc<dyn Clock>,
    pub board: Arc<ServingStatus>,
    place: proxy::SessionFolder,
    pub cluster: MilvusCluster,
    /// The prefix of all paths in the object store (Milvus: minio.rootPath).
    files: String,
    pub(super) config: LiveConfig,
    late_loads_wait: Duration,
    /// The way to the loop of the latest term.
    questions: Mutex<Option<mpsc::Sender<Question>>>,
    pub(super) metrics: metrics::Metrics,
}

impl ServingTask {
    /// `root` is Milvus' etcd.rootPath, and `files` is minio.rootPath.
    pub fn new(
        replica: Arc<dyn Replica>,
        root: &str,
        cluster: &MilvusCluster,
        files: &str,
        config: LiveConfig,
    ) -> Arc<Self> {
        Arc::new(ServingTask {
            replica,
            clock: Arc::new(SystemClock::default()),
            board: Arc::default(),
            place: proxy::SessionFolder::under(root),
            cluster: cluster.clone(),
            files: files.to_owned(),
            config,
            late_loads_wait: LATE_LOADS_WAIT,
            questions: Mutex::default(),
            metrics: metrics::Metrics::default(),
        })
    }

    pub(super) fn leads(&self) -> bool {
        self.replica.leadership().borrow().is_self
    }

    /// Returns the policy in use, and whether moves for balance are suspended.
    pub(super) fn balance(&self, view: &View<'_>) -> io::Result<(SegmentPolicy, bool)> {
        let chosen = view.balance()?;
        Ok((chosen.policy.parse().unwrap_or(self.config.get().query.balancer), chosen.suspended))
    }

    /// Runs a short function in the leader's loop, and returns its result.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&mut LeaderState<'_>) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let (sender, answer) = oneshot::channel();
        let questions = self.questions.lock().clone().ok_or(replica::Error::NotLeader)?;
        let question: Question = Box::new(move |state| _ = sender.send(question(state)));
        questions.send(question).await.map_err(|_| replica::Error::NotLeader)?;
        Ok(answer.await.map_err(|_| replica::Error::NotLeader)?)
    }
}

#[async_trait]
impl LeaderTask for ServingTask {
    fn name(&self) -> &'static str {
        "serving"
    }

    /// Calls wait for the new loop from the election on, instead of being rejected and retried.
    fn starts_at_election(&self) -> bool {
        true
    }

    async fn run(&self, leader: &Leader) {
        control_loop::run(self, leader).await;
    }
}
