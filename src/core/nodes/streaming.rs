//! Calls to streaming nodes: assign a channel, remove one, and read a node's status. Every call has a deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::milvus_channel::{MilvusCluster, NodeChannel, dial};
use super::streaming_error::streaming_error;
use crate::limits;
use crate::pb::store;
use crate::pb::streaming::streaming_node_manager_service_client::StreamingNodeManagerServiceClient;
use crate::pb::streaming::{
    PChannelInfo, StreamingCode, StreamingNodeManagerAssignRequest, StreamingNodeManagerCollectStatusRequest,
    StreamingNodeManagerRemoveRequest, StreamingNodeMetrics,
};

/// Maximum number of concurrent calls to one streaming node.
const NODE_CALLS_AT_ONCE: usize = 64;

/// Why a node did not execute a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// No answer came, so the node may have executed the request.
    #[error("{0}")]
    Unreachable(String),
    #[error("the node answered {}: {cause}", code.as_str_name())]
    Refused { code: StreamingCode, cause: String },
}

/// Connections to streaming nodes. Each node has one, which is opened on first use.
pub struct Nodes {
    cluster: MilvusCluster,
    links: Mutex<BTreeMap<i64, NodeConnection>>,
    /// Nodes that seem to have exited, although their sessions may still exist. Their logs fence.
    exited: Mutex<BTreeSet<i64>>,
}

/// The connection to one node.
#[derive(Clone)]
struct NodeConnection {
    address: String,
    channel: NodeChannel,
    /// Limits the concurrent assignments and removals of this node, so that a hanging node delays no other node. Status
    /// requests need no permit, because logs may take long to open.
    calls: Arc<Semaphore>,
}

type Client = StreamingNodeManagerServiceClient<NodeChannel>;

impl Nodes {
    pub fn new(cluster: MilvusCluster) -> Self {
        Nodes { cluster, links: Mutex::default(), exited: Mutex::default() }
    }

    pub fn cluster(&self) -> &MilvusCluster {
        &self.cluster
    }

    pub fn set_exited(&self, node: i64, has_exited: bool) {
        let mut exited = self.exited.lock();
        _ = if has_exited { exited.insert(node) } else { exited.remove(&node) };
    }

    pub fn exited(&self) -> BTreeSet<i64> {
        self.exited.lock().clone()
    }

    /// Returns the connection to a node, for any of its services.
    pub fn channel(&self, node: &store::StreamingNode) -> Result<NodeChannel, NodeError> {
        Ok(self.link(node)?.channel)
    }

    /// Opens a separate connection to another listener of a node.
    pub fn dial(&self, worker: &store::Worker) -> Result<NodeChannel, NodeError> {
        dial(&self.cluster, worker.id, &worker.address, limits::NODE_STATUS_WAIT)
            .map_err(|error| NodeError::Unreachable(format!("{}: {error}", worker.address)))
    }

    fn link(&self, node: &store::StreamingNode) -> Result<NodeConnection, NodeError> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(&node.server_id).filter(|link| link.address == node.address) {
            return Ok(link.clone());
        }
        let channel = dial(&self.cluster, node.server_id, &node.address, limits::NODE_STATUS_WAIT)
            .map_err(|error| NodeError::Unreachable(format!("{}: {error}", node.address)))?;
        let calls = Arc::new(Semaphore::new(NODE_CALLS_AT_ONCE));
        let link = NodeConnection { address: node.address.clone(), channel, calls };
        links.insert(node.server_id, link.clone());
        Ok(link)
    }

    /// Drops the connections to all other nodes.
    pub fn keep_only(&self, live: &BTreeSet<i64>) {
        self.links.lock().retain(|id, _| live.contains(id));
    }

    /// Assigns a channel to `node` under a term. Returns once the node has opened the channel's log, which takes as
    /// long as there is data to recover.
    ///
    /// A node ignores a term that it has already seen, even if it failed to open the log then or was interrupted. Its
    /// status then shows whether it has the channel. If not, it never will under this term.
    pub async fn assign(
        &self,
        node: &store::StreamingNode,
        channel: PChannelInfo,
        wait: Duration,
    ) -> Result<(), NodeError> {
        let link = self.link(node)?;
        let mut client = link.client();
        let request = timed(StreamingNodeManagerAssignRequest { pchannel: Some(channel.clone()) }, wait);
        match link.in_turn(wait, client.assign(request)).await {
            Err(ignored @ NodeError::Refused { code: StreamingCode::IgnoredOperation, .. }) => {
                let status = self.status(node).await.unwrap_or_default();
                let has_it = |info: &PChannelInfo| info.name == channel.name && info.term == channel.term;
                match status.wals.iter().filter_map(|wal| wal.info.as_ref()).any(has_it) {
                    true => Ok(()),
                    false => Err(ignored),
                }
            }
            done => done.map(|_| ()),
        }
    }

    /// Removes a channel from `node` under a term. Succeeds also if the node does not hold the channel.
    ///
    /// A node ignores a repeated request at once, even while it still closes the log. Its status then shows whether it
    /// has finished.
    pub async fn remove(
        &self,
        node: &store::StreamingNode,
        channel: PChannelInfo,
        wait: Duration,
    ) -> Result<(), NodeError> {
        use StreamingCode::{ChannelNotExist, IgnoredOperation, UnmatchedChannelTerm};
        let link = self.link(node)?;
        let mut client = link.client();
        let request = timed(StreamingNodeManagerRemoveRequest { pchannel: Some(channel.clone()) }, wait);
        match link.in_turn(wait, client.remove(request)).await {
            Err(NodeError::Refused { code: ChannelNotExist, .. }) => Ok(()),
            Err(ignored @ NodeError::Refused { code: IgnoredOperation | UnmatchedChannelTerm, .. }) => {
                let status = self.status(node).await?;
                let is_open = |info: &PChannelInfo| info.name == channel.name && info.term <= channel.term;
                match status.wals.iter().filter_map(|wal| wal.info.as_ref()).any(is_open) {
                    true => Err(ignored),
                    false => Ok(()),
                }
            }
            done => done.map(|_| ()),
        }
    }

    /// Returns a node's report on its channels.
    pub async fn status(&self, node: &store::StreamingNode) -> Result<StreamingNodeMetrics, NodeError> {
        let link = self.link(node)?;
        let mut client = link.client();
        let wait = limits::NODE_STATUS_WAIT;
        let request = timed(StreamingNodeManagerCollectStatusRequest {}, wait);
        Ok(answered(wait, client.collect_status(request)).await?.metrics.unwrap_or_default())
    }
}

impl NodeConnection {
    fn client(&self) -> Client {
        Client::new(self.channel.clone()).max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }

    async fn in_turn<T>(
        &self,
        wait: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, NodeError> {
        let call = async {
            // The semaphore is never closed.
            let _turn = self.calls.acquire().await;
            call.await
        };
        answered(wait, call).await
    }
}

async fn answered<T>(wait: Duration, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, NodeError> {
    match tokio::time::timeout(wait, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(match streaming_error(&status) {
            Some(error) => NodeError::Refused { code: error.code(), cause: error.cause },
            None => NodeError::Unreachable(format!("{:?}: {}", status.code(), status.message())),
        }),
        Err(_) => Err(NodeError::Unreachable(format!("no answer within {wait:?}"))),
    }
}

fn timed<T>(message: T, wait: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(wait);
    request
}
