//! A simulated Milvus data node. Tasks of every type arrive through CreateTask and run immediately; QueryTask returns
//! the stored result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use roost_state_machine::error::ok_status;
use roost_state_machine::pb::common;
use roost_state_machine::pb::data::data_node_server::DataNode;
use roost_state_machine::pb::data::{CompactionPlan, CopySegmentRequest, QuerySlotRequest, QuerySlotResponse};
use roost_state_machine::pb::index::index_node_server::IndexNode;
use roost_state_machine::pb::index::{
    CreateJobRequest, CreateStatsRequest, CreateTaskRequest, DropTaskRequest, QueryTaskRequest, QueryTaskResponse,
};
use roost_state_machine::pb::internal::{
    ShowConfigurationsRequest, ShowConfigurationsResponse, SyncFileResourceRequest,
};
use roost_state_machine::pb::milvus::{
    ComponentStates, GetComponentStatesRequest, GetMetricsRequest, GetMetricsResponse,
};
use tonic::{Request, Response, Status};

use super::advice::with_advice;
use super::component::{NodeService, RpcResult};
use super::manager::admit;
use super::query_state::{MilvusError, code, to_status};
use super::{import, work};

/// Milvus' error codes for a duplicate task and a duplicate compaction plan.
const DUPLICATE_TASK: i32 = 703;
const DUPLICATE_PLAN: i32 = 2315;
const SLOTS: i64 = 16;

/// The results of the tasks run since the node started, by task type and id.
#[derive(Default)]
pub struct TaskResults {
    by_id: Mutex<BTreeMap<(String, String), TaskResult>>,
    /// A task counts as running until its result is first fetched. An ended one holds no slot, even before its drop.
    running: Mutex<BTreeSet<(String, String)>>,
}

/// The result that QueryTask returns.
pub struct TaskResult {
    pub state: &'static str,
    pub reason: String,
    pub payload: Vec<u8>,
}

fn property(properties: &BTreeMap<String, String>, key: &str) -> Result<String, MilvusError> {
    let value = properties.get(key).filter(|value| !value.is_empty()).cloned();
    value.ok_or_else(|| MilvusError(code::INTERNAL, format!("the task has no {key}")))
}

impl NodeService {
    async fn tasks<T>(&self, request: &Request<T>) -> Result<Arc<TaskResults>, Status> {
        admit(&self.node, request.metadata()).await?;
        Ok(self.node.tasks())
    }

    fn run_task(&self, tasks: &TaskResults, request: &CreateTaskRequest) -> Result<(), MilvusError> {
        let properties = &request.properties;
        let kind = property(properties, "task_type")?;
        let id = property(properties, "task_id")?;
        property(properties, "cluster_id")?;
        property(properties, "task_slot")?;
        let mut by_id = tasks.by_id.lock();
        if by_id.contains_key(&(kind.clone(), id.clone())) {
            let error_code = if kind == "Compaction" { DUPLICATE_PLAN } else { DUPLICATE_TASK };
            return Err(MilvusError(error_code, format!("{kind} {id} is here already")));
        }
        let decode_error = |error: prost::DecodeError| MilvusError(code::INTERNAL, error.to_string());
        let bytes = request.payload.as_slice();
        let store = &self.node.world.store;
        let result = match kind.as_str() {
            "Compaction" => {
                let plan = CompactionPlan::decode(bytes).map_err(decode_error)?;
                if plan.file_resources.is_empty() {
                    self.node.query_state().file_resources.check(plan.schema.as_ref())?;
                }
                work::compact(&self.node.world, &plan, self.node.is_v3())
            }
            "Index" if self.node.knobs().full_disk => {
                work::disk_full(&CreateJobRequest::decode(bytes).map_err(decode_error)?)
            }
            "Index" => {
                work::build_index(store, &CreateJobRequest::decode(bytes).map_err(decode_error)?, self.node.is_v3())
            }
            "Stats" => work::build_stats(store, &CreateStatsRequest::decode(bytes).map_err(decode_error)?),
            "PreImport" if self.node.knobs().full_disk => {
                TaskResult { state: "JobStateRetry", reason: "no space left on device".to_owned(), payload: Vec::new() }
            }
            "PreImport" => import::pre_import(store, bytes)?,
            "Import" => import::import(store, bytes)?,
            "CopySegment" if self.node.is_v3() => {
                work::copy_segments(store, &CopySegmentRequest::decode(bytes).map_err(decode_error)?)
            }
            other => return Err(MilvusError(code::INTERNAL, with_advice(&format!("no simulated node does {other}")))),
        };
        if result.reason.starts_with(work::PANIC) {
            self.node.crash(&result.reason);
        }
        if !result.reason.is_empty() {
            tracing::warn!(kind, id, reason = result.reason, "a task failed");
        }
        tasks.running.lock().insert((kind.clone(), id.clone()));
        by_id.insert((kind, id), result);
        Ok(())
    }
}

#[tonic::async_trait]
impl IndexNode for NodeService {
    async fn create_task(&self, request: Request<CreateTaskRequest>) -> RpcResult<common::Status> {
        let tasks = self.tasks(&request).await?;
        Ok(Response::new(to_status(self.run_task(&tasks, request.get_ref()))))
    }

    async fn query_task(&self, request: Request<QueryTaskRequest>) -> RpcResult<QueryTaskResponse> {
        let tasks = self.tasks(&request).await?;
        let properties = &request.get_ref().properties;
        let key = property(properties, "task_type").and_then(|kind| Ok((kind, property(properties, "task_id")?)));
        let key = match key {
            Ok(key) => key,
            Err(error) => {
                let status = Some(to_status(Err(error)));
                return Ok(Response::new(QueryTaskResponse { status, ..QueryTaskResponse::default() }));
            }
        };
        let by_id = tasks.by_id.lock();
        let response = match by_id.get(&key) {
            // Lets tests change a manifest between the node's commit and its report.
            Some(_) if key.0 == "Stats" && self.node.knobs().mute => QueryTaskResponse {
                status: Some(ok_status()),
                payload: Vec::new(),
                properties: [("task_state".to_owned(), "JobStateInProgress".to_owned())].into(),
            },
            Some(result) => {
                tasks.running.lock().remove(&key);
                let properties = [("task_state", result.state), ("task_reason", &result.reason)];
                let properties = properties.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
                QueryTaskResponse { status: Some(ok_status()), payload: result.payload.clone(), properties }
            }
            // The task was lost in a restart. A lost compaction is reported as failed.
            None if key.0 == "Compaction" => work::lost_plan(&key.1),
            None => QueryTaskResponse {
                status: Some(to_status(Err(MilvusError(code::INTERNAL, format!("no task {}", key.1))))),
                ..QueryTaskResponse::default()
            },
        };
        Ok(Response::new(response))
    }

    async fn drop_task(&self, request: Request<DropTaskRequest>) -> RpcResult<common::Status> {
        let tasks = self.tasks(&request).await?;
        let properties = &request.get_ref().properties;
        if let (Ok(kind), Ok(id)) = (property(properties, "task_type"), property(properties, "task_id")) {
            let mut by_id = tasks.by_id.lock();
            // Coordinators use the type "Import" to drop both import and pre-import tasks.
            if kind == "Import" {
                by_id.remove(&("PreImport".to_owned(), id.clone()));
            }
            by_id.remove(&(kind, id));
            tasks.running.lock().retain(|key| by_id.contains_key(key));
        }
        Ok(Response::new(ok_status()))
    }
}

#[tonic::async_trait]
impl DataNode for NodeService {
    async fn show_configurations(
        &self,
        request: Request<ShowConfigurationsRequest>,
    ) -> RpcResult<ShowConfigurationsResponse> {
        self.configurations(request).await
    }

    async fn get_component_states(&self, _: Request<GetComponentStatesRequest>) -> RpcResult<ComponentStates> {
        self.states().await
    }

    async fn get_metrics(&self, request: Request<GetMetricsRequest>) -> RpcResult<GetMetricsResponse> {
        self.metrics(request).await
    }

    async fn sync_file_resource(&self, request: Request<SyncFileResourceRequest>) -> RpcResult<common::Status> {
        self.tasks(&request).await?;
        self.sync_resources(request.into_inner())
    }

    async fn query_slot(&self, request: Request<QuerySlotRequest>) -> RpcResult<QuerySlotResponse> {
        let tasks = self.tasks(&request).await?;
        let running = i64::try_from(tasks.running.lock().len()).unwrap_or(SLOTS);
        Ok(Response::new(QuerySlotResponse { status: Some(ok_status()), available_slots: (SLOTS - running).max(0) }))
    }
}
