//! Calls to one data node. All tasks use the same message: text properties identify the task, and a payload describes
//! it.

use std::collections::BTreeMap;
use std::time::Duration;

use roost_core::nodes::milvus_channel::NodeChannel;
use roost_core::pb::common;
use roost_core::pb::data::QuerySlotRequest;
use roost_core::pb::data::data_node_client::DataNodeClient;
use roost_core::pb::index::index_node_client::IndexNodeClient;
use roost_core::pb::index::{CreateTaskRequest, DropTaskRequest, QueryTaskRequest, QueryTaskResponse};
use tonic::{Request, Response, Status};

use crate::limits;

/// Error codes of a node that already has the task.
const HAS_PLAN: i32 = 2315;
const HAS_TASK: i32 = 703;

/// Why a call to a data node failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// No answer arrived, so the node may have executed the call.
    #[error("data node {0} did not answer: {1}")]
    Unreachable(i64, String),
    #[error("data node {0} answered {1}: {2}")]
    Refused(i64, i32, String),
}

/// A registered data node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct DataNode {
    pub(crate) id: i64,
    /// The key space's revision at which the node registered.
    pub(crate) revision: i64,
    /// The cluster's name in Milvus.
    pub(crate) cluster: String,
    pub(crate) channel: NodeChannel,
}

/// The name of a task on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskName {
    pub(crate) id: i64,
    /// Milvus' task type: `Compaction`, `Index`, `Stats`, `PreImport`, `Import` or `CopySegment`.
    pub(crate) kind: &'static str,
}

/// A request to a node: the payload, and additional properties.
pub(crate) struct Order {
    pub(crate) payload: Vec<u8>,
    pub(crate) properties: Vec<(&'static str, String)>,
}

impl DataNode {
    fn tasks(&self) -> IndexNodeClient<NodeChannel> {
        IndexNodeClient::new(self.channel.clone()).max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }

    /// Returns the free slots of the node, in Milvus' unit.
    pub(crate) async fn slots(&self) -> Result<i64, Error> {
        let mut client = DataNodeClient::new(self.channel.clone());
        let answer = self.answered(client.query_slot(timed(QuerySlotRequest {}))).await?;
        self.accepted(answer.status.as_ref())?;
        Ok(answer.available_slots)
    }

    /// Starts the task on the node. It is a success if the task is already running there.
    pub(crate) async fn create(&self, order: &Order, task: &TaskName) -> Result<(), Error> {
        let mut properties = self.names(task);
        properties.extend(order.properties.iter().map(|(key, value)| ((*key).to_owned(), value.clone())));
        let request = CreateTaskRequest { payload: order.payload.clone(), properties };
        let status = self.answered(self.tasks().create_task(timed(request))).await?;
        match status.code {
            // Imports never get these codes. Other tasks have an id for each attempt, so this one is running.
            HAS_PLAN | HAS_TASK => Ok(()),
            _ => self.accepted(Some(&status)),
        }
    }

    pub(crate) async fn query(&self, task: &TaskName) -> Result<QueryTaskResponse, Error> {
        let request = QueryTaskRequest { properties: self.names(task) };
        self.answered(self.tasks().query_task(timed(request))).await
    }

    /// Deletes the task on the node. Returns whether the node has answered.
    pub(crate) async fn drop_task(&self, task: &TaskName) -> bool {
        let request = DropTaskRequest { properties: self.names(task) };
        let dropped = self.answered(self.tasks().drop_task(timed(request))).await;
        let has_answered = dropped.is_ok();
        if let Err(error) = dropped.and_then(|status| self.accepted(Some(&status))) {
            tracing::debug!(id = task.id, %error, "data node did not delete a task");
        }
        has_answered
    }

    fn names(&self, task: &TaskName) -> BTreeMap<String, String> {
        let pairs =
            [("cluster_id", self.cluster.clone()), ("task_id", task.id.to_string()), ("task_type", task.kind.into())];
        pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }

    #[allow(deprecated, reason = "older nodes set nothing else")]
    fn accepted(&self, status: Option<&common::Status>) -> Result<(), Error> {
        match status {
            Some(status) if status.code != 0 || status.error_code != 0 => {
                let code = if status.code == 0 { status.error_code } else { status.code };
                Err(Error::Refused(self.id, code, status.reason.clone()))
            }
            _ => Ok(()),
        }
    }

    async fn answered<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Error> {
        let wait: Duration = limits::DATA_NODE_WAIT;
        match tokio::time::timeout(wait, call).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(Error::Unreachable(self.id, format!("{:?}: {}", status.code(), status.message()))),
            Err(_) => Err(Error::Unreachable(self.id, format!("no answer within {wait:?}"))),
        }
    }
}

fn timed<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(limits::DATA_NODE_WAIT);
    request
}
