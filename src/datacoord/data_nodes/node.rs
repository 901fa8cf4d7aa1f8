//! The RPC client for one data node. All task types share one request message, in which string properties identify the
//! task and a payload describes it.

use std::collections::BTreeMap;

use roost_milvus::nodes::milvus_channel::NodeChannel;
use roost_state_machine::pb::common;
use roost_state_machine::pb::data::QuerySlotRequest;
use roost_state_machine::pb::data::data_node_client::DataNodeClient;
use roost_state_machine::pb::index::index_node_client::IndexNodeClient;
use roost_state_machine::pb::index::{CreateTaskRequest, DropTaskRequest, QueryTaskRequest, QueryTaskResponse};
use tonic::{Request, Response, Status};

use crate::limits;

/// Error codes of a node that already has the task.
const DUPLICATE_PLAN: i32 = 2315;
const DUPLICATE_TASK: i32 = 703;

/// Why a call to a data node failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataNodeError {
    /// No response arrived, so the node may or may not have executed the call.
    #[error("data node {0} did not answer: {1}")]
    Unreachable(i64, String),
    #[error("data node {0} answered {1}: {2}")]
    Rejected(i64, i32, String),
}

/// A registered data node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct DataNode {
    pub(crate) id: i64,
    /// The etcd revision at which the node registered.
    pub(crate) revision: i64,
    /// The cluster's name in Milvus.
    pub(crate) cluster: String,
    pub(crate) channel: NodeChannel,
}

/// One registration of a data node. A node that registers again has lost its tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeSession {
    pub(crate) id: i64,
    /// The etcd revision at which the node registered.
    pub(crate) revision: i64,
}

impl NodeSession {
    /// Reads the node of a task's row, which stores the id 0 while the task is unassigned.
    pub(crate) fn assigned(id: i64, revision: i64) -> Option<Self> {
        (id != 0).then_some(NodeSession { id, revision })
    }
}

/// Identifies a task on its data node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskKey {
    pub(crate) id: i64,
    /// Milvus' task type: `Compaction`, `Index`, `Stats`, `PreImport`, `Import` or `CopySegment`.
    pub(crate) kind: &'static str,
}

/// The payload and additional properties of a CreateTask request.
pub(crate) struct TaskRequest {
    pub(crate) payload: Vec<u8>,
    pub(crate) properties: Vec<(&'static str, String)>,
}

impl DataNode {
    pub(crate) fn session(&self) -> NodeSession {
        NodeSession { id: self.id, revision: self.revision }
    }

    fn task_client(&self) -> IndexNodeClient<NodeChannel> {
        IndexNodeClient::new(self.channel.clone()).max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }

    pub(crate) async fn query_slots(&self) -> Result<i64, DataNodeError> {
        let mut client = DataNodeClient::new(self.channel.clone());
        let response = self.call(client.query_slot(with_timeout(QuerySlotRequest {}))).await?;
        self.check_status(response.status.as_ref())?;
        Ok(response.available_slots)
    }

    /// Starts the task on the node. Also succeeds if the task is already running there.
    pub(crate) async fn create_task(&self, task_request: &TaskRequest, task: &TaskKey) -> Result<(), DataNodeError> {
        let mut properties = self.task_properties(task);
        properties.extend(task_request.properties.iter().map(|(key, value)| ((*key).to_owned(), value.clone())));
        let request = CreateTaskRequest { payload: task_request.payload.clone(), properties };
        let status = self.call(self.task_client().create_task(with_timeout(request))).await?;
        match status.code {
            // Imports never get these codes. Other tasks use a new id per attempt, so the duplicate is this attempt.
            DUPLICATE_PLAN | DUPLICATE_TASK => Ok(()),
            _ => self.check_status(Some(&status)),
        }
    }

    pub(crate) async fn query_task(&self, task: &TaskKey) -> Result<QueryTaskResponse, DataNodeError> {
        let request = QueryTaskRequest { properties: self.task_properties(task) };
        self.call(self.task_client().query_task(with_timeout(request))).await
    }

    /// Drops the task on the node. Returns whether the node responded.
    pub(crate) async fn drop_task(&self, task: &TaskKey) -> bool {
        let request = DropTaskRequest { properties: self.task_properties(task) };
        let result = self.call(self.task_client().drop_task(with_timeout(request))).await;
        let has_responded = result.is_ok();
        if let Err(error) = result.and_then(|status| self.check_status(Some(&status))) {
            tracing::debug!(id = task.id, %error, "data node did not delete a task");
        }
        has_responded
    }

    fn task_properties(&self, task: &TaskKey) -> BTreeMap<String, String> {
        let pairs =
            [("cluster_id", self.cluster.clone()), ("task_id", task.id.to_string()), ("task_type", task.kind.into())];
        pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }

    #[allow(deprecated, reason = "older nodes set nothing else")]
    fn check_status(&self, status: Option<&common::Status>) -> Result<(), DataNodeError> {
        match status {
            Some(status) if status.code != 0 || status.error_code != 0 => {
                let code = if status.code == 0 { status.error_code } else { status.code };
                Err(DataNodeError::Rejected(self.id, code, status.reason.clone()))
            }
            _ => Ok(()),
        }
    }

    async fn call<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, DataNodeError> {
        let timeout = limits::DATA_NODE_TIMEOUT;
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                Err(DataNodeError::Unreachable(self.id, format!("{:?}: {}", status.code(), status.message())))
            }
            Err(_) => Err(DataNodeError::Unreachable(self.id, format!("no answer within {timeout:?}"))),
        }
    }
}

fn with_timeout<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(limits::DATA_NODE_TIMEOUT);
    request
}
