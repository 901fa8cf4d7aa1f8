//! Milvus' data node: the tasks that the coordinator gives it, all in one envelope, done at once and told when asked
//! for.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use tonic::{Request, Response, Status};

use super::component::{Answer, Component};
use super::orders::meant;
use super::reads::{Refusal, code, status};
use super::refusals::with_advice;
use super::{import, work};
use roost_core::error::ok_status;
use roost_core::pb::common;
use roost_core::pb::data::data_node_server::DataNode;
use roost_core::pb::data::{CompactionPlan, CopySegmentRequest, QuerySlotRequest, QuerySlotResponse};
use roost_core::pb::index::index_node_server::IndexNode;
use roost_core::pb::index::{
    CreateJobRequest, CreateStatsRequest, CreateTaskRequest, DropTaskRequest, QueryTaskRequest, QueryTaskResponse,
};
use roost_core::pb::internal::{ShowConfigurationsRequest, ShowConfigurationsResponse, SyncFileResourceRequest};
use roost_core::pb::milvus::{ComponentStates, GetComponentStatesRequest, GetMetricsRequest, GetMetricsResponse};

/// Milvus' codes for a task that is here already.
const TASK_KNOWN: i32 = 703;
const PLAN_KNOWN: i32 = 2315;
const SLOTS: i64 = 16;

/// The tasks of one life, with their results, by type and id.
#[derive(Default)]
pub struct Tasks {
    by_id: Mutex<BTreeMap<(String, String), Outcome>>,
}

/// What QueryTask answers.
pub struct Outcome {
    pub state: &'static str,
    pub reason: String,
    pub payload: Vec<u8>,
}

fn property(properties: &BTreeMap<String, String>, key: &str) -> Result<String, Refusal> {
    let found = properties.get(key).filter(|value| !value.is_empty()).cloned();
    found.ok_or_else(|| Refusal(code::OTHER, format!("the task has no {key}")))
}

impl Component {
    async fn tasks<T>(&self, request: &Request<T>) -> Result<Arc<Tasks>, Status> {
        self.node.reachable().await;
        self.node.awake().await;
        meant(&self.node, request.metadata())?;
        Ok(self.node.tasks())
    }

    fn create(&self, tasks: &Tasks, request: &CreateTaskRequest) -> Result<(), Refusal> {
        let properties = &request.properties;
        let (kind, id) = (property(properties, "task_type")?, property(properties, "task_id")?);
        property(properties, "cluster_id")?;
        property(properties, "task_slot")?;
        let mut by_id = tasks.by_id.lock();
        if by_id.contains_key(&(kind.clone(), id.clone())) {
            let known = if kind == "Compaction" { PLAN_KNOWN } else { TASK_KNOWN };
            return Err(Refusal(known, format!("{kind} {id} is here already")));
        }
        let unreadable = |error: prost::DecodeError| Refusal(code::OTHER, error.to_string());
        let (bytes, store) = (request.payload.as_slice(), &self.node.world.store);
        let outcome = match kind.as_str() {
            "Compaction" => {
                let plan = CompactionPlan::decode(bytes).map_err(unreadable)?;
                if plan.file_resources.is_empty() {
                    self.node.reads().file_resources.check(plan.schema.as_ref())?;
                }
                work::compact(&self.node.world, &plan)
            }
            "Index" if self.node.knobs().full_disk => {
                work::without_space(&CreateJobRequest::decode(bytes).map_err(unreadable)?)
            }
            "Index" => work::index(store, &CreateJobRequest::decode(bytes).map_err(unreadable)?, self.node.is_3()),
            "Stats" => work::statistics(store, &CreateStatsRequest::decode(bytes).map_err(unreadable)?),
            "PreImport" if self.node.knobs().full_disk => {
                Outcome { state: "JobStateRetry", reason: "no space left on device".to_owned(), payload: Vec::new() }
            }
            "PreImport" => import::scan(store, bytes)?,
            "Import" => import::import(store, bytes)?,
            "CopySegment" if self.node.is_3() => {
                work::copy_segments(store, &CopySegmentRequest::decode(bytes).map_err(unreadable)?)
            }
            other => return Err(Refusal(code::OTHER, with_advice(&format!("no simulated node does {other}")))),
        };
        if !outcome.reason.is_empty() {
            tracing::warn!(kind, id, reason = outcome.reason, "a task failed");
        }
        by_id.insert((kind, id), outcome);
        Ok(())
    }
}

#[tonic::async_trait]
impl IndexNode for Component {
    async fn create_task(&self, request: Request<CreateTaskRequest>) -> Answer<common::Status> {
        let tasks = self.tasks(&request).await?;
        Ok(Response::new(status(self.create(&tasks, request.get_ref()))))
    }

    async fn query_task(&self, request: Request<QueryTaskRequest>) -> Answer<QueryTaskResponse> {
        let tasks = self.tasks(&request).await?;
        let properties = &request.get_ref().properties;
        let key = property(properties, "task_type").and_then(|kind| Ok((kind, property(properties, "task_id")?)));
        let key = match key {
            Ok(key) => key,
            Err(refusal) => {
                let status = Some(status(Err(refusal)));
                return Ok(Response::new(QueryTaskResponse { status, ..QueryTaskResponse::default() }));
            }
        };
        let by_id = tasks.by_id.lock();
        let answer = match by_id.get(&key) {
            Some(outcome) => QueryTaskResponse {
                status: Some(ok_status()),
                payload: outcome.payload.clone(),
                properties: [("task_state", outcome.state), ("task_reason", &outcome.reason)]
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .into(),
            },
            // After a restart; a compaction is told as failed.
            None if key.0 == "Compaction" => work::lost_plan(&key.1),
            None => QueryTaskResponse {
                status: Some(status(Err(Refusal(code::OTHER, format!("no task {}", key.1))))),
                ..QueryTaskResponse::default()
            },
        };
        Ok(Response::new(answer))
    }

    async fn drop_task(&self, request: Request<DropTaskRequest>) -> Answer<common::Status> {
        let tasks = self.tasks(&request).await?;
        let properties = &request.get_ref().properties;
        if let (Ok(kind), Ok(id)) = (property(properties, "task_type"), property(properties, "task_id")) {
            let mut by_id = tasks.by_id.lock();
            // Coordinators name both kinds of import tasks alike when they delete them.
            if kind == "Import" {
                by_id.remove(&("PreImport".to_owned(), id.clone()));
            }
            by_id.remove(&(kind, id));
        }
        Ok(Response::new(ok_status()))
    }
}

#[tonic::async_trait]
impl DataNode for Component {
    async fn show_configurations(
        &self,
        request: Request<ShowConfigurationsRequest>,
    ) -> Answer<ShowConfigurationsResponse> {
        self.configurations(request).await
    }

    async fn get_component_states(&self, _: Request<GetComponentStatesRequest>) -> Answer<ComponentStates> {
        self.states().await
    }

    async fn get_metrics(&self, request: Request<GetMetricsRequest>) -> Answer<GetMetricsResponse> {
        self.metrics(request).await
    }

    async fn sync_file_resource(&self, request: Request<SyncFileResourceRequest>) -> Answer<common::Status> {
        self.tasks(&request).await?;
        self.sync_resources(request.into_inner())
    }

    async fn query_slot(&self, request: Request<QuerySlotRequest>) -> Answer<QuerySlotResponse> {
        let tasks = self.tasks(&request).await?;
        let running = i64::try_from(tasks.by_id.lock().len()).unwrap_or(SLOTS);
        Ok(Response::new(QuerySlotResponse { status: Some(ok_status()), available_slots: (SLOTS - running).max(0) }))
    }
}
