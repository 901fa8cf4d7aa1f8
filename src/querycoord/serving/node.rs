//! A query node and its gRPC client.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use roost_core::cluster::leader::Leader;
use roost_core::error::code::INTERNAL;
use roost_core::nodes::milvus_channel::{MilvusCluster, NodeChannel, dial, dial_for_term};
use roost_core::pb::common::{self, MsgBase};
use roost_core::pb::query::GetDataDistributionRequest;
use roost_core::pb::query::query_node_client::QueryNodeClient;
use roost_core::pb::store::{Worker, WorkerRole};
use roost_core::quota::load;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tonic::client::Grpc;
use tonic::{Request, Response, Status};

use super::report::{self, Report, Summary, Undecoded};
use super::request::Call;
use super::switch;
use crate::limits;

/// How long a node may take to report its data (Milvus: queryCoord.distRequestTimeout).
pub const DISTRIBUTION_WAIT: Duration = Duration::from_secs(5);
/// The maximum size of a query node's report: some 100 bytes for each segment.
const DISTRIBUTION_BYTES_MAX: usize = 256 << 20;
/// Larger reports are decoded on a thread that may block.
const DISTRIBUTION_BYTES_SMALL: usize = 64 << 10;
/// How long a query node may take to connect.
const QUERY_NODE_CONNECT_WAIT: Duration = Duration::from_secs(3);

/// The answer of a process that has replaced the intended one.
const ANOTHER_PROCESS: &str = "node not match";
/// A node's process is considered dead after this many failed connections in a row, though its session may still live
/// for some seconds.
const GONE_AFTER: u32 = 2;

pub type Client = QueryNodeClient<NodeChannel>;

/// Why a call to a query node failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// The connection was refused, or another process answered.
    #[error("the node is not running: {0}")]
    Gone(String),
    /// No answer arrived, so the node may have executed the call.
    #[error("{0}")]
    Unreachable(String),
    #[error("the node is too busy: it has not taken the target within {0:?}")]
    Late(Duration),
    #[error("the node answered {code}: {reason}")]
    Refused { code: i32, reason: String },
}

/// A query node that has a session.
pub struct Node {
    pub worker: Worker,
    /// `None` if its address is invalid.
    pub channel: Option<NodeChannel>,
    /// Whether the node has reported its data at least once.
    pub has_reported: bool,
    pub last: Arc<Summary>,
    /// The number of consecutive requests without an answer, and of those that found no process.
    pub missed: u32,
    pub absent: u32,
    pub answered_at: Instant,
    /// Whether the node has not answered for so long that others serve its data.
    pub is_silent: bool,
    /// When the open request was sent.
    pub asked: Option<Instant>,
    /// When the request for the last report was sent.
    pub last_asked: Option<Instant>,
    /// When to send the next request, and the earliest time for it.
    pub due: Instant,
    pub rested_at: Instant,
    /// When a complete report is due.
    pub whole_at: Instant,
    /// The task that waits for the end of the node's process.
    pub exit: Option<AbortHandle>,
    /// Its open searches, and when to ask for them again.
    pub searches: Option<usize>,
    pub searches_at: Instant,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.exit.iter().for_each(AbortHandle::abort);
    }
}

/// Connects to a query node. Returns `None` if its address is invalid.
pub fn connect(cluster: &MilvusCluster, worker: &Worker) -> Option<Client> {
    dial(cluster, worker.id, &worker.address, QUERY_NODE_CONNECT_WAIT).ok().map(client)
}

fn client(channel: NodeChannel) -> Client {
    QueryNodeClient::new(channel)
        .max_decoding_message_size(DISTRIBUTION_BYTES_MAX)
        .max_encoding_message_size(DISTRIBUTION_BYTES_MAX)
}

impl Node {
    pub fn new(cluster: &MilvusCluster, worker: Worker) -> Self {
        let now = Instant::now();
        Node {
            channel: dial_for_term(cluster, worker.id, &worker.address, QUERY_NODE_CONNECT_WAIT).ok(),
            worker,
            has_reported: false,
            last: Arc::default(),
            missed: 0,
            absent: 0,
            answered_at: now,
            is_silent: false,
            asked: None,
            last_asked: None,
            due: now,
            rested_at: now,
            whole_at: now,
            exit: None,
            searches: None,
            searches_at: now,
        }
    }

    /// Whether the worker is the same process, even if its session has changed.
    pub fn is(&self, worker: &Worker) -> bool {
        (&self.worker.address, self.worker.created_revision) == (&worker.address, worker.created_revision)
    }

    /// Whether the node's process is dead. Other nodes replace it before its session ends.
    pub fn is_gone(&self) -> bool {
        self.absent >= GONE_AFTER
    }

    /// Requests a complete report soon.
    pub fn refresh_soon(&mut self) {
        (self.due, self.whole_at) = (self.due.min(self.rested_at), Instant::now());
    }

    /// Checks at once whether the node's process is still there.
    pub fn probe_now(&mut self) {
        (self.due, self.exit) = (Instant::now(), None);
    }
}

/// Requests a node's data. If nothing has changed after `since`, a time of the node itself, there may be no report.
pub async fn ask(
    channel: NodeChannel,
    node: i64,
    since: i64,
    last: Arc<Summary>,
    decoding: Arc<Semaphore>,
) -> Result<Option<Report>, NodeError> {
    let base = Some(MsgBase { source_id: node, target_id: node, ..Default::default() });
    let request = Request::new(GetDataDistributionRequest { base, last_update_ts: since, ..Default::default() });
    let mut grpc = Grpc::new(channel).max_decoding_message_size(DISTRIBUTION_BYTES_MAX);
    let call = async {
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let path = PathAndQuery::from_static("/milvus.proto.query.QueryNode/GetDataDistribution");
        grpc.unary(request, path, Undecoded).await
    };
    let bytes = within(DISTRIBUTION_WAIT, call).await?;
    if bytes.len() <= DISTRIBUTION_BYTES_SMALL {
        return report::read(&bytes, since, &last);
    }
    let _turn = decoding.acquire().await;
    let read = tokio::task::spawn_blocking(move || report::read(&bytes, since, &last)).await;
    read.unwrap_or_else(|error| Err(NodeError::Unreachable(error.to_string())))
}

/// Returns the length of a node's queues of searches, if its metrics contain them.
pub async fn open_searches(channel: NodeChannel) -> Option<usize> {
    let text = tokio::time::timeout(DISTRIBUTION_WAIT, load::said(channel, WorkerRole::QueryNode)).await.ok()?.ok()?;
    let metrics: serde_json::Value = serde_json::from_str(&text).ok()?;
    let queues = metrics.pointer("/quota_metrics/SearchQueue")?;
    let lengths = ["UnsolvedQueue", "ReadyQueue", "ReceiveChan", "ExecuteChan"].map(|name| queues[name].as_u64());
    usize::try_from(lengths.into_iter().flatten().fold(0, u64::saturating_add)).ok()
}

/// Executes a call and waits for its end. Loading may take minutes.
pub async fn carry_out(
    leader: &Leader,
    channel: NodeChannel,
    call: Call,
    switch_deadline: Duration,
) -> Result<(), NodeError> {
    // Query nodes obey any caller. A leader that was paused would undo the work of its successor.
    let confirm = || leader.replica().confirm_leader(leader.term());
    if !matches!(call, Call::Sync(_)) {
        confirm().await.map_err(|error| NodeError::Unreachable(error.to_string()))?;
    }
    let mut client = client(channel.clone());
    let status = match call {
        Call::Watch(request) => {
            within(limits::QUERY_NODE_LOAD_WAIT, client.watch_dm_channels(Request::new(*request))).await?
        }
        Call::Load(request) => {
            within(limits::QUERY_NODE_LOAD_WAIT, client.load_segments(Request::new(*request))).await?
        }
        Call::Sync(request) => {
            let confirm = async { confirm().await.map_err(|error| Status::aborted(error.to_string())) };
            let (began, sending) = (Instant::now(), switch::send(channel, *request, switch_deadline, confirm));
            match within(switch_deadline + limits::QUERY_NODE_CALL_WAIT, sending).await {
                Err(NodeError::Unreachable(_)) if began.elapsed() >= switch_deadline => {
                    return Err(NodeError::Late(switch_deadline));
                }
                answer => answer?,
            }
        }
        // The nodes read the segment's deletes and bloom filters, or wait for searches that use the old route.
        Call::Route(request) => {
            within(limits::QUERY_NODE_LOAD_WAIT, client.sync_distribution(Request::new(*request))).await?
        }
        Call::Unwatch(request) => {
            within(limits::QUERY_NODE_CALL_WAIT, client.unsub_dm_channel(Request::new(request))).await?
        }
        Call::DropIndex(request) => {
            within(limits::QUERY_NODE_LOAD_WAIT, client.drop_index(Request::new(request))).await?
        }
        // The node waits for searches that use the segment.
        Call::Release(request) => {
            within(limits::QUERY_NODE_LOAD_WAIT, client.release_segments(Request::new(request))).await?
        }
    };
    checked(status)
}

async fn within<T>(wait: Duration, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, NodeError> {
    match tokio::time::timeout(wait, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) if is_not_running(&status) => Err(NodeError::Gone(status.message().to_owned())),
        Ok(Err(status)) => Err(NodeError::Unreachable(format!("{:?}: {}", status.code(), status.message()))),
        Err(_) => Err(NodeError::Unreachable(format!("no answer within {wait:?}"))),
    }
}

fn is_not_running(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::ConnectionRefused) {
            return true;
        }
        cause = error.source();
    }
    status.message().contains(ANOTHER_PROCESS)
}

/// Some parts of Milvus' nodes set only the older code.
#[allow(deprecated, reason = "some parts of nodes set nothing else")]
pub fn checked(status: common::Status) -> Result<(), NodeError> {
    match (status.code, status.error_code) {
        (0, 0) => Ok(()),
        (0, _) => Err(NodeError::Refused { code: INTERNAL, reason: status.reason }),
        (code, _) => Err(NodeError::Refused { code, reason: status.reason }),
    }
}
