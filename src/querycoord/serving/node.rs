//! A query node and its gRPC client.

use std::error::Error;
use std::io;
use std::time::{Duration, Instant};

use tonic::{Request, Response, Status};

use super::request::Call;
use crate::error::code::INTERNAL;
use crate::limits;
use crate::nodes::milvus_channel::{Introduced, dial};
use crate::pb::common::{self, MsgBase};
use crate::pb::query::query_node_client::QueryNodeClient;
use crate::pb::query::{GetDataDistributionRequest, GetDataDistributionResponse};
use crate::pb::store::Worker;

/// How long a node may take to report its data (Milvus: queryCoord.distRequestTimeout).
const HELD_WAIT: Duration = Duration::from_secs(5);
/// The maximum size of a query node's report: some 100 bytes for each segment.
const HELD_BYTES_MAX: usize = 256 << 20;
/// How long a query node may take to connect.
const QUERY_NODE_CONNECT_WAIT: Duration = Duration::from_secs(3);

/// The label of a query node that is both worker and delegator.
const STANDALONE: &str = "STANDALONE";
/// The answer of a process that has replaced the intended one.
const ANOTHER_PROCESS: &str = "node not match";
/// A node's process is considered dead after this many failed connections in a row, though its session may still live
/// for some seconds.
const GONE_AFTER: u32 = 2;

pub type Client = QueryNodeClient<Introduced>;

/// Why a call to a query node failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    /// The connection was refused, or another process answered.
    #[error("the node is not running: {0}")]
    Gone(String),
    /// No answer arrived, so the node may have executed the call.
    #[error("{0}")]
    Unreachable(String),
    #[error("the node answered {code}: {reason}")]
    Refused { code: i32, reason: String },
}

/// A query node that has a session.
pub struct Node {
    pub worker: Worker,
    pub client: Option<Client>,
    /// Whether the node has reported its data at least once.
    pub has_reported: bool,
    /// The number of consecutive requests without an answer, and of those that found no process.
    pub missed: u32,
    pub absent: u32,
    pub asking: bool,
    /// When to send the next request.
    pub due: Instant,
    /// Whether the next request asks for a complete report, and when a complete report is due.
    pub whole: bool,
    pub whole_at: Instant,
    /// The node's own time of its last change.
    pub changed: i64,
    /// Whether a delegator on the node is not ready yet.
    pub awaited: bool,
    pub avoided_until: Option<Instant>,
    /// The number of its segments and vchannels.
    pub has: usize,
}

/// Whether the node may be a delegator.
pub fn is_streamer(worker: &Worker) -> bool {
    worker.is_embedded() || worker.labels.contains_key(STANDALONE)
}

/// Connects to a query node. Returns `None` if its address is invalid.
pub fn connect(cluster: &str, worker: &Worker) -> Option<Client> {
    let channel = dial(cluster, worker.id, &worker.address, QUERY_NODE_CONNECT_WAIT).ok()?;
    Some(
        QueryNodeClient::new(channel)
            .max_decoding_message_size(HELD_BYTES_MAX)
            .max_encoding_message_size(HELD_BYTES_MAX),
    )
}

impl Node {
    pub fn new(cluster: &str, worker: Worker) -> Self {
        let (client, now) = (connect(cluster, &worker), Instant::now());
        Node {
            worker,
            client,
            has_reported: false,
            missed: 0,
            absent: 0,
            asking: false,
            due: now,
            whole: true,
            whole_at: now,
            changed: 0,
            awaited: false,
            avoided_until: None,
            has: 0,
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

    /// Requests a complete report now.
    pub fn hurry(&mut self) {
        (self.due, self.whole) = (Instant::now(), true);
    }
}

/// Requests a node's data. If nothing has changed after `since`, a time of the node itself, the report may be empty.
pub async fn ask(mut client: Client, node: i64, since: i64) -> Result<GetDataDistributionResponse, Trouble> {
    let base = Some(MsgBase { source_id: node, target_id: node, ..Default::default() });
    let request = GetDataDistributionRequest { base, last_update_ts: since, ..Default::default() };
    let answer = within(HELD_WAIT, client.get_data_distribution(Request::new(request))).await?;
    checked(answer.status.clone().unwrap_or_default())?;
    Ok(answer)
}

/// Executes a call and waits for its end. Loading may take minutes.
pub async fn carry_out(mut client: Client, call: Call) -> Result<(), Trouble> {
    let status = match call {
        Call::Watch(request) => {
            within(limits::QUERY_NODE_LOAD_WAIT, client.watch_dm_channels(Request::new(*request))).await?
        }
        Call::Load(request) => {
            within(limits::QUERY_NODE_LOAD_WAIT, client.load_segments(Request::new(*request))).await?
        }
        Call::Sync(request) => {
            within(limits::QUERY_NODE_CALL_WAIT, client.sync_distribution(Request::new(*request))).await?
        }
        Call::Unwatch(request) => {
            within(limits::QUERY_NODE_CALL_WAIT, client.unsub_dm_channel(Request::new(request))).await?
        }
        // The node waits for searches that use the segment.
        Call::Release(request) => {
            within(limits::QUERY_NODE_LOAD_WAIT, client.release_segments(Request::new(request))).await?
        }
    };
    checked(status)
}

async fn within<T>(wait: Duration, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Trouble> {
    match tokio::time::timeout(wait, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) if is_not_running(&status) => Err(Trouble::Gone(status.message().to_owned())),
        Ok(Err(status)) => Err(Trouble::Unreachable(format!("{:?}: {}", status.code(), status.message()))),
        Err(_) => Err(Trouble::Unreachable(format!("no answer within {wait:?}"))),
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
pub fn checked(status: common::Status) -> Result<(), Trouble> {
    match (status.code, status.error_code) {
        (0, 0) => Ok(()),
        (0, _) => Err(Trouble::Refused { code: INTERNAL, reason: status.reason }),
        (code, _) => Err(Trouble::Refused { code, reason: status.reason }),
    }
}
