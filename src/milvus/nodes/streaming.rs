//! Calls to streaming nodes: assign a channel, remove one, and read a node's status. Every call has a deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_state_machine::limits;
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::streaming_node_manager_service_client::StreamingNodeManagerServiceClient;
use roost_state_machine::pb::streaming::{
    PChannelInfo, StreamingCode, StreamingNodeManagerAssignRequest, StreamingNodeManagerCollectStatusRequest,
    StreamingNodeManagerRemoveRequest, StreamingNodeMetrics,
};
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::milvus_channel::{MilvusCluster, NodeChannel, dial};
use super::streaming_error::streaming_error;

/// Maximum number of concurrent calls to one streaming node.
const CALLS_PER_NODE_MAX: usize = 64;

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
pub struct StreamingNodeClients {
    cluster: MilvusCluster,
    conns: Mutex<BTreeMap<i64, NodeConnection>>,
    /// Nodes that seem to have exited, although their sessions may still exist. WAL fencing makes a wrong guess safe.
    exited: Mutex<BTreeSet<i64>>,
}

#[derive(Clone)]
struct NodeConnection {
    address: String,
    channel: NodeChannel,
    /// Limits concurrent assignments and removals per node, so that a hung node does not delay the others. Status
    /// requests need no permit, because opening a WAL can hold one for a long time.
    permits: Arc<Semaphore>,
}

type Client = StreamingNodeManagerServiceClient<NodeChannel>;

impl StreamingNodeClients {
    pub fn new(cluster: MilvusCluster) -> Self {
        StreamingNodeClients { cluster, conns: Mutex::default(), exited: Mutex::default() }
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
        Ok(self.connection(node)?.channel)
    }

    /// Opens a separate connection to another listener of a node.
    pub fn dial(&self, worker: &store::Worker) -> Result<NodeChannel, NodeError> {
        dial(&self.cluster, worker.id, &worker.address, limits::NODE_STATUS_TIMEOUT)
            .map_err(|error| NodeError::Unreachable(format!("{}: {error}", worker.address)))
    }

    fn connection(&self, node: &store::StreamingNode) -> Result<NodeConnection, NodeError> {
        let mut conns = self.conns.lock();
        if let Some(conn) = conns.get(&node.server_id).filter(|conn| conn.address == node.address) {
            return Ok(conn.clone());
        }
        let channel = dial(&self.cluster, node.server_id, &node.address, limits::NODE_STATUS_TIMEOUT)
            .map_err(|error| NodeError::Unreachable(format!("{}: {error}", node.address)))?;
        let permits = Arc::new(Semaphore::new(CALLS_PER_NODE_MAX));
        let conn = NodeConnection { address: node.address.clone(), channel, permits };
        conns.insert(node.server_id, conn.clone());
        Ok(conn)
    }

    /// Drops the connections to all nodes that are not in `live`.
    pub fn retain(&self, live: &BTreeSet<i64>) {
        self.conns.lock().retain(|id, _| live.contains(id));
    }

    /// Assigns a channel to `node` under a pchannel term, the assignment's fencing token. Returns once the node has
    /// opened the channel's WAL, which can take long if there is much data to recover.
    ///
    /// A node ignores a term that it has already seen, even if it failed to open the WAL then or was interrupted. Its
    /// status then shows whether it has the channel. If not, it never will under this term.
    pub async fn assign(
        &self,
        node: &store::StreamingNode,
        channel: PChannelInfo,
        timeout: Duration,
    ) -> Result<(), NodeError> {
        let conn = self.connection(node)?;
        let mut client = conn.client();
        let request = timed_request(StreamingNodeManagerAssignRequest { pchannel: Some(channel.clone()) }, timeout);
        match conn.call_limited(timeout, client.assign(request)).await {
            Err(ignored @ NodeError::Refused { code: StreamingCode::IgnoredOperation, .. }) => {
                let status = self.status(node).await.unwrap_or_default();
                let is_open = |info: &PChannelInfo| info.name == channel.name && info.term == channel.term;
                if status.wals.iter().filter_map(|wal| wal.info.as_ref()).any(is_open) { Ok(()) } else { Err(ignored) }
            }
            result => result.map(|_| ()),
        }
    }

    /// Removes a channel from `node` under a pchannel term. Also succeeds if the node does not hold the channel.
    ///
    /// A node answers a repeated request as ignored, even while it is still closing the WAL. Its status then shows
    /// whether it has finished.
    pub async fn remove(
        &self,
        node: &store::StreamingNode,
        channel: PChannelInfo,
        timeout: Duration,
    ) -> Result<(), NodeError> {
        use StreamingCode::{ChannelNotExist, IgnoredOperation, UnmatchedChannelTerm};
        let conn = self.connection(node)?;
        let mut client = conn.client();
        let request = timed_request(StreamingNodeManagerRemoveRequest { pchannel: Some(channel.clone()) }, timeout);
        match conn.call_limited(timeout, client.remove(request)).await {
            Err(NodeError::Refused { code: ChannelNotExist, .. }) => Ok(()),
            Err(ignored @ NodeError::Refused { code: IgnoredOperation | UnmatchedChannelTerm, .. }) => {
                let status = self.status(node).await?;
                let is_open = |info: &PChannelInfo| info.name == channel.name && info.term <= channel.term;
                if status.wals.iter().filter_map(|wal| wal.info.as_ref()).any(is_open) { Err(ignored) } else { Ok(()) }
            }
            result => result.map(|_| ()),
        }
    }

    /// Returns a node's report on its channels.
    pub async fn status(&self, node: &store::StreamingNode) -> Result<StreamingNodeMetrics, NodeError> {
        let conn = self.connection(node)?;
        let mut client = conn.client();
        let timeout = limits::NODE_STATUS_TIMEOUT;
        let request = timed_request(StreamingNodeManagerCollectStatusRequest {}, timeout);
        Ok(with_timeout(timeout, client.collect_status(request)).await?.metrics.unwrap_or_default())
    }
}

impl NodeConnection {
    fn client(&self) -> Client {
        Client::new(self.channel.clone()).max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }

    async fn call_limited<T>(
        &self,
        timeout: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, NodeError> {
        let call = async {
            // The semaphore is never closed.
            let _permit = self.permits.acquire().await;
            call.await
        };
        with_timeout(timeout, call).await
    }
}

async fn with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, NodeError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(match streaming_error(&status) {
            Some(error) => NodeError::Refused { code: error.code(), cause: error.cause },
            None => NodeError::Unreachable(format!("{:?}: {}", status.code(), status.message())),
        }),
        Err(_) => Err(NodeError::Unreachable(format!("no answer within {timeout:?}"))),
    }
}

fn timed_request<T>(message: T, timeout: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}
