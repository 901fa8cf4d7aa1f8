//! The leader's polling state for one query node, and the RPCs that fetch its reports and execute actions.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use roost_cluster::leader::Leader;
use roost_milvus::nodes::milvus_channel::{MilvusCluster, NodeChannel, dial, dial_for_term};
use roost_milvus::quota::load;
use roost_state_machine::error::code::{INTERNAL, OUT_OF_RESOURCES};
use roost_state_machine::pb::common::{self, MsgBase};
use roost_state_machine::pb::query::query_node_client::QueryNodeClient;
use roost_state_machine::pb::query::{DataScope, GetDataDistributionRequest};
use roost_state_machine::pb::store::{Worker, WorkerRole};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tonic::client::Grpc;
use tonic::{Request, Response, Status};

use super::report::{self, NodeReport, RawCodec, ReportSummary};
use super::request::QueryRpc;
use super::switch;
use crate::limits;

/// How long a node may take to report its data (Milvus: queryCoord.distRequestTimeout).
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a query node's report, at roughly 100 bytes per segment.
const REPORT_BYTES_MAX: usize = 256 << 20;
/// Larger reports are decoded on the blocking thread pool.
const INLINE_DECODE_BYTES_MAX: usize = 64 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The error text returned when a different process has taken over the node's address.
const NODE_MISMATCH: &str = "node not match";
/// Consecutive `Gone` errors after which a node counts as dead, although its session may not have expired yet.
const GONE_THRESHOLD: u32 = 2;

pub type QueryClient = QueryNodeClient<NodeChannel>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryNodeError {
    /// The connection was refused, or a different process responded.
    #[error("the node is not running: {0}")]
    Gone(String),
    /// No response arrived, so the node may have executed the call.
    #[error("{0}")]
    Unreachable(String),
    #[error("the node is too busy: it has not executed the request within {0:?}")]
    SwitchTimeout(Duration),
    #[error("the node answered {code}: {reason}")]
    Rejected { code: i32, reason: String },
}

impl QueryNodeError {
    /// Whether the node lacks memory or disk space.
    pub fn is_out_of_resources(&self) -> bool {
        matches!(self, QueryNodeError::Rejected { code, .. } if OUT_OF_RESOURCES.contains(code))
    }
}

/// A query node that has a session.
pub struct TrackedNode {
    pub worker: Worker,
    /// `None` if its address is invalid.
    pub channel: Option<NodeChannel>,
    /// Whether the node has reported its data at least once.
    pub has_reported: bool,
    pub summary: Arc<ReportSummary>,
    /// Consecutive failed polls. `refusals` counts consecutive `Gone` errors only.
    pub failures: u32,
    pub refusals: u32,
    pub last_seen: Instant,
    /// Whether the node has failed to respond for so long that other nodes take over its data.
    pub is_unresponsive: bool,
    /// When the in-flight poll, if any, was sent.
    pub poll_sent_at: Option<Instant>,
    /// When the request for the last report was sent.
    pub report_as_of: Option<Instant>,
    /// When to poll next. `refresh_soon` can bring this forward, but not before `cooldown_end`.
    pub poll_due: Instant,
    pub cooldown_end: Instant,
    /// When the next full report is due.
    pub full_due: Instant,
    /// The task that waits for the node's process to exit.
    pub exit_watch: Option<AbortHandle>,
    /// The number of searches queued on the node, and when to poll that again.
    pub searches: Option<usize>,
    pub searches_due: Instant,
}

impl Drop for TrackedNode {
    fn drop(&mut self) {
        if let Some(watch) = &self.exit_watch {
            watch.abort();
        }
    }
}

/// Connects to a query node. Returns `None` if its address is invalid.
pub fn connect(cluster: &MilvusCluster, worker: &Worker) -> Option<QueryClient> {
    dial(cluster, worker.id, &worker.address, CONNECT_TIMEOUT).ok().map(client)
}

fn client(channel: NodeChannel) -> QueryClient {
    QueryNodeClient::new(channel)
        .max_decoding_message_size(REPORT_BYTES_MAX)
        .max_encoding_message_size(REPORT_BYTES_MAX)
}

impl TrackedNode {
    pub fn new(cluster: &MilvusCluster, worker: Worker) -> Self {
        let now = Instant::now();
        TrackedNode {
            channel: dial_for_term(cluster, worker.id, &worker.address, CONNECT_TIMEOUT).ok(),
            worker,
            has_reported: false,
            summary: Arc::default(),
            failures: 0,
            refusals: 0,
            last_seen: now,
            is_unresponsive: false,
            poll_sent_at: None,
            report_as_of: None,
            poll_due: now,
            cooldown_end: now,
            full_due: now,
            exit_watch: None,
            searches: None,
            searches_due: now,
        }
    }

    /// Whether the worker is the same process, even if its session has changed.
    pub fn is_same_process(&self, worker: &Worker) -> bool {
        (&self.worker.address, self.worker.created_revision) == (&worker.address, worker.created_revision)
    }

    /// Whether the node's process is dead. Other nodes replace it before its session ends.
    pub fn is_gone(&self) -> bool {
        self.refusals >= GONE_THRESHOLD
    }

    /// Requests a complete report soon.
    pub fn refresh_soon(&mut self) {
        self.poll_due = self.poll_due.min(self.cooldown_end);
        self.full_due = Instant::now();
    }

    /// Checks at once whether the node's process is still there.
    pub fn probe_now(&mut self) {
        self.poll_due = Instant::now();
        self.exit_watch = None;
    }
}

/// Fetches a node's data distribution. May return `None` if nothing changed after `since`, in the node's own clock.
pub async fn fetch_report(
    channel: NodeChannel,
    node: i64,
    since: i64,
    summary: Arc<ReportSummary>,
    decode_permit: Arc<Semaphore>,
) -> Result<Option<NodeReport>, QueryNodeError> {
    let base = Some(MsgBase { source_id: node, target_id: node, ..Default::default() });
    let request = Request::new(GetDataDistributionRequest { base, last_update_ts: since, ..Default::default() });
    let mut grpc = Grpc::new(channel).max_decoding_message_size(REPORT_BYTES_MAX);
    let call = async {
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let path = PathAndQuery::from_static("/milvus.proto.query.QueryNode/GetDataDistribution");
        grpc.unary(request, path, RawCodec).await
    };
    let bytes = timed(REPORT_TIMEOUT, call).await?;
    if bytes.len() <= INLINE_DECODE_BYTES_MAX {
        return report::decode(&bytes, since, &summary);
    }
    let _permit = decode_permit.acquire().await;
    let decoded = tokio::task::spawn_blocking(move || report::decode(&bytes, since, &summary)).await;
    decoded.unwrap_or_else(|error| Err(QueryNodeError::Unreachable(error.to_string())))
}

/// Returns the total length of a node's search queues, if its metrics include them.
pub async fn fetch_search_backlog(channel: NodeChannel) -> Option<usize> {
    let text = tokio::time::timeout(REPORT_TIMEOUT, load::fetch_system_info(channel, WorkerRole::QueryNode))
        .await
        .ok()?
        .ok()?;
    let metrics: serde_json::Value = serde_json::from_str(&text).ok()?;
    let queues = metrics.pointer("/quota_metrics/SearchQueue")?;
    let lengths = ["UnsolvedQueue", "ReadyQueue", "ReceiveChan", "ExecuteChan"].map(|name| queues[name].as_u64());
    usize::try_from(lengths.into_iter().flatten().fold(0, u64::saturating_add)).ok()
}

/// Executes an RPC and waits for it; a load may take minutes. `switch_deadline` applies to the fenced RPCs.
pub async fn execute(
    leader: &Leader,
    channel: NodeChannel,
    call: QueryRpc,
    switch_deadline: Duration,
) -> Result<(), QueryNodeError> {
    let removes_route = matches!(&call, QueryRpc::Release(request)
        if request.need_transfer && request.scope() == DataScope::Historical);
    // Query nodes obey any caller, so confirm leadership first: a paused leader would undo its successor's work.
    if !matches!(call, QueryRpc::Sync(_)) && !removes_route {
        let confirmed = leader.raft().confirm_leader(leader.term()).await;
        confirmed.map_err(|error| QueryNodeError::Unreachable(error.to_string()))?;
    }
    let mut client = client(channel.clone());
    let status = match call {
        QueryRpc::Watch(request) => {
            timed(limits::QUERY_LOAD_TIMEOUT, client.watch_dm_channels(Request::new(*request))).await?
        }
        QueryRpc::Load(request) => {
            timed(limits::QUERY_LOAD_TIMEOUT, client.load_segments(Request::new(*request))).await?
        }
        QueryRpc::Sync(request) => fenced(leader, channel, switch::SYNC, *request, switch_deadline).await?,
        QueryRpc::Release(request) if removes_route => {
            fenced(leader, channel, switch::RELEASE, request, switch_deadline).await?
        }
        // New routes are slow: nodes read deletes and bloom filters.
        QueryRpc::Route(request) => {
            timed(limits::QUERY_LOAD_TIMEOUT, client.sync_distribution(Request::new(*request))).await?
        }
        QueryRpc::Unwatch(request) => {
            timed(limits::QUERY_RPC_TIMEOUT, client.unsub_dm_channel(Request::new(request))).await?
        }
        QueryRpc::DropIndex(request) => {
            timed(limits::QUERY_LOAD_TIMEOUT, client.drop_index(Request::new(request))).await?
        }
        // The node waits for searches that use the segment.
        QueryRpc::Release(request) => {
            timed(limits::QUERY_LOAD_TIMEOUT, client.release_segments(Request::new(request))).await?
        }
    };
    check_status(status)
}

/// Sends a request that the node executes within `deadline` of a confirmation of the term, or never.
async fn fenced(
    leader: &Leader,
    channel: NodeChannel,
    path: &'static str,
    request: impl prost::Message + 'static,
    deadline: Duration,
) -> Result<common::Status, QueryNodeError> {
    let confirm =
        async { leader.raft().confirm_leader(leader.term()).await.map_err(|error| Status::aborted(error.to_string())) };
    let started = Instant::now();
    match timed(deadline + limits::QUERY_RPC_TIMEOUT, switch::send(channel, path, request, deadline, confirm)).await {
        Err(QueryNodeError::Unreachable(_)) if started.elapsed() >= deadline => {
            Err(QueryNodeError::SwitchTimeout(deadline))
        }
        response => response,
    }
}

async fn timed<T>(
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, QueryNodeError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) if is_not_running(&status) => Err(QueryNodeError::Gone(status.message().to_owned())),
        Ok(Err(status)) => Err(QueryNodeError::Unreachable(format!("{:?}: {}", status.code(), status.message()))),
        Err(_) => Err(QueryNodeError::Unreachable(format!("no answer within {timeout:?}"))),
    }
}

fn is_not_running(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |&cause| cause.source());
    causes.any(|cause| cause.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::ConnectionRefused))
        || status.message().contains(NODE_MISMATCH)
}

/// Converts a Milvus status to a result. Some Milvus code paths set only the legacy `error_code`.
#[allow(deprecated, reason = "some parts of nodes set nothing else")]
pub fn check_status(status: common::Status) -> Result<(), QueryNodeError> {
    match (status.code, status.error_code) {
        (0, 0) => Ok(()),
        (0, _) => Err(QueryNodeError::Rejected { code: INTERNAL, reason: status.reason }),
        (code, _) => Err(QueryNodeError::Rejected { code, reason: status.reason }),
    }
}
