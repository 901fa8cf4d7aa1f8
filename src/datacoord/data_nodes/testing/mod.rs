//! A fake data node that reports success without doing anything. It is as strict as a real node: it rejects calls meant
//! for other nodes, and incomplete requests.

mod results;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use prost::Message;
use results::{compaction_result, import_result, index_result, pre_import_result};
use roost_state_machine::pb::common;
use roost_state_machine::pb::data::data_node_server::{DataNode, DataNodeServer};
use roost_state_machine::pb::data::{
    CompactionPlan, CompactionType, ImportRequest, PreImportRequest, QuerySlotRequest, QuerySlotResponse,
};
use roost_state_machine::pb::index::index_node_server::{IndexNode, IndexNodeServer};
use roost_state_machine::pb::index::{
    CreateJobRequest, CreateTaskRequest, DropTaskRequest, QueryTaskRequest, QueryTaskResponse,
};
use roost_state_machine::pb::internal::{ShowConfigurationsRequest, ShowConfigurationsResponse};
use roost_state_machine::pb::milvus::{
    ComponentStates, GetComponentStatesRequest, GetMetricsRequest, GetMetricsResponse,
};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

/// Rows of each imported file in each shard, too few for an index.
pub(crate) const ROWS: i64 = 100;

pub(crate) struct FakeNode {
    pub(crate) address: String,
    pub(crate) id: AtomicI64,
    /// The free slots of the node.
    pub(crate) slots: AtomicI64,
    /// While set, no task finishes.
    pub(crate) stalled: AtomicBool,
    /// While set, import tasks that write rows do not finish.
    pub(crate) stalled_writes: AtomicBool,
    /// CreateTask requests are executed, but their responses are lost.
    pub(crate) drops_responses: AtomicBool,
    /// Like `drops_responses`, and DropTask requests are lost too.
    pub(crate) partitioned: AtomicBool,
    /// How many requests the node will reject.
    pub(crate) rejections: AtomicU64,
    /// The collection whose indexes and compactions always fail.
    pub(crate) broken_collection: AtomicI64,
    pub(crate) fails_imports: AtomicBool,
    /// The number of rows written per imported file and shard.
    pub(crate) written_rows: AtomicI64,
    tasks: Mutex<BTreeMap<i64, Task>>,
    /// The types and the ids of all accepted requests.
    pub(crate) accepted: Mutex<Vec<(String, i64)>>,
    builds: Mutex<Vec<(i64, i64)>>,
}

enum Task {
    Compaction(Box<CompactionPlan>),
    Index(Box<CreateJobRequest>),
    Scan(Box<PreImportRequest>),
    Write(Box<ImportRequest>),
}

type Properties = BTreeMap<String, String>;

impl FakeNode {
    pub(crate) async fn listen() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = Arc::new(FakeNode {
            address: listener.local_addr().unwrap().to_string(),
            id: AtomicI64::new(0),
            slots: AtomicI64::new(16),
            stalled: AtomicBool::new(false),
            stalled_writes: AtomicBool::new(false),
            drops_responses: AtomicBool::new(false),
            partitioned: AtomicBool::new(false),
            rejections: AtomicU64::new(0),
            broken_collection: AtomicI64::new(0),
            fails_imports: AtomicBool::new(false),
            written_rows: AtomicI64::new(ROWS),
            tasks: Mutex::default(),
            accepted: Mutex::default(),
            builds: Mutex::default(),
        });
        let one = FakeService(node.clone());
        let other = FakeService(node.clone());
        let server = Server::builder().add_service(DataNodeServer::new(one)).add_service(IndexNodeServer::new(other));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        node
    }

    /// Returns how many requests of this type were accepted.
    pub(crate) fn count(&self, task_type: &str) -> usize {
        self.accepted.lock().iter().filter(|(accepted, _)| accepted == task_type).count()
    }

    /// Returns the id and version of each requested index build, which determine its file paths.
    pub(crate) fn index_builds(&self) -> Vec<(i64, i64)> {
        self.builds.lock().clone()
    }

    pub(crate) fn task_count(&self) -> usize {
        self.tasks.lock().len()
    }

    /// Deletes all tasks, as if the node had restarted.
    pub(crate) fn clear_tasks(&self) {
        self.tasks.lock().clear();
    }

    fn check_reachable(&self) -> Result<(), Status> {
        if self.partitioned.load(Ordering::Relaxed) { Err(Status::unavailable("cut off")) } else { Ok(()) }
    }

    fn check<T>(&self, request: &Request<T>) {
        assert_eq!(request.metadata().get("cluster").unwrap(), "by-dev");
        let meant: i64 = request.metadata().get("serverid").unwrap().to_str().unwrap().parse().unwrap();
        let own = self.id.load(Ordering::Relaxed);
        assert!(own == 0 || own == meant, "{meant} was meant, not {own}");
    }
}

fn task_id(properties: &Properties) -> i64 {
    assert_eq!(properties["cluster_id"], "by-dev");
    properties["task_id"].parse().unwrap()
}

fn error_status(code: i32) -> common::Status {
    common::Status { code, reason: format!("code {code}"), ..common::Status::default() }
}

struct FakeService(Arc<FakeNode>);

#[tonic::async_trait]
impl DataNode for FakeService {
    async fn show_configurations(
        &self,
        _: Request<ShowConfigurationsRequest>,
    ) -> Result<Response<ShowConfigurationsResponse>, Status> {
        Err(Status::unimplemented("not used in these tests"))
    }

    async fn get_component_states(
        &self,
        _: Request<GetComponentStatesRequest>,
    ) -> Result<Response<ComponentStates>, Status> {
        Err(Status::unimplemented("not used in these tests"))
    }

    async fn get_metrics(&self, _: Request<GetMetricsRequest>) -> Result<Response<GetMetricsResponse>, Status> {
        Err(Status::unimplemented("not used in these tests"))
    }

    async fn sync_file_resource(
        &self,
        _: Request<roost_state_machine::pb::internal::SyncFileResourceRequest>,
    ) -> Result<Response<common::Status>, Status> {
        Err(Status::unimplemented("not used in these tests"))
    }

    async fn query_slot(&self, request: Request<QuerySlotRequest>) -> Result<Response<QuerySlotResponse>, Status> {
        self.0.check(&request);
        let available_slots = self.0.slots.load(Ordering::Relaxed);
        Ok(Response::new(QuerySlotResponse { status: Some(common::Status::default()), available_slots }))
    }
}

#[tonic::async_trait]
impl IndexNode for FakeService {
    async fn create_task(&self, request: Request<CreateTaskRequest>) -> Result<Response<common::Status>, Status> {
        self.0.check(&request);
        let CreateTaskRequest { payload, properties } = request.into_inner();
        let id = task_id(&properties);
        if self.0.rejections.load(Ordering::Relaxed) > 0 {
            self.0.rejections.fetch_sub(1, Ordering::Relaxed);
            return Ok(Response::new(error_status(5)));
        }
        assert!(properties["task_slot"].parse::<i64>().unwrap() > 0);
        let task = match properties["task_type"].as_str() {
            "Compaction" => {
                let plan = CompactionPlan::decode(payload.as_slice()).unwrap();
                let is_l0 = plan.r#type() == CompactionType::Level0DeleteCompaction;
                assert_eq!(plan.plan_id, id);
                let groups = plan
                    .segment_binlogs
                    .iter()
                    .flat_map(|input| if is_l0 { input.deltalogs.first() } else { input.field_binlogs.first() });
                let rows: i64 = groups.flat_map(|group| &group.binlogs).map(|log| log.entries_num).sum();
                assert_eq!(plan.total_rows, rows, "a node fails a plan whose rows differ");
                assert!(plan.begin_log_id > 0 && plan.json_params.contains("storage_config"));
                assert!(is_l0 || plan.max_size > 0);
                assert!(plan.schema.as_ref().is_some_and(|schema| !schema.fields.is_empty()));
                Task::Compaction(Box::new(plan))
            }
            "Index" => {
                let job = CreateJobRequest::decode(payload.as_slice()).unwrap();
                assert!(job.build_id == id && !job.data_ids.is_empty());
                assert_eq!(properties["task_version"], job.index_version.to_string());
                self.0.builds.lock().push((job.build_id, job.index_version));
                Task::Index(Box::new(job))
            }
            "PreImport" => {
                let request = PreImportRequest::decode(payload.as_slice()).unwrap();
                assert!(request.task_id == id && request.schema.is_some() && request.storage_config.is_some());
                Task::Scan(Box::new(request))
            }
            "Import" => {
                let request = ImportRequest::decode(payload.as_slice()).unwrap();
                assert!(request.task_id == id && request.schema.is_some() && request.storage_config.is_some());
                assert!(request.ts > 0 && request.id_range.is_some() && request.cluster_id == "by-dev");
                Task::Write(Box::new(request))
            }
            other => panic!("{other}"),
        };
        let mut tasks = self.0.tasks.lock();
        match tasks.get(&id) {
            Some(Task::Compaction(_)) => return Ok(Response::new(error_status(2315))),
            Some(Task::Index(_)) => return Ok(Response::new(error_status(703))),
            // A duplicate import request is not an error.
            Some(Task::Scan(_) | Task::Write(_)) => {}
            None => _ = tasks.insert(id, task),
        }
        self.0.accepted.lock().push((properties["task_type"].clone(), id));
        if self.0.drops_responses.load(Ordering::Relaxed) {
            return Err(Status::unavailable("the answer is lost"));
        }
        self.0.check_reachable()?;
        Ok(Response::new(common::Status::default()))
    }

    async fn query_task(&self, request: Request<QueryTaskRequest>) -> Result<Response<QueryTaskResponse>, Status> {
        self.0.check(&request);
        let properties = request.into_inner().properties;
        let id = task_id(&properties);
        let tasks = self.0.tasks.lock();
        let fails_imports = self.0.broken_collection.load(Ordering::Relaxed);
        let is_import = properties["task_type"].ends_with("Import");
        let (state, payload) = match tasks.get(&id) {
            Some(_) if self.0.stalled.load(Ordering::Relaxed) => ("JobStateInProgress", Vec::new()),
            Some(Task::Write(_)) if self.0.stalled_writes.load(Ordering::Relaxed) => ("JobStateInProgress", Vec::new()),
            Some(_) if is_import && self.0.fails_imports.load(Ordering::Relaxed) => ("JobStateFailed", Vec::new()),
            Some(Task::Index(job)) if job.collection_id == fails_imports => ("JobStateRetry", Vec::new()),
            Some(Task::Compaction(plan)) if plan.segment_binlogs[0].collection_id == fails_imports => {
                ("JobStateFailed", Vec::new())
            }
            Some(Task::Compaction(plan)) => ("JobStateFinished", compaction_result(plan).encode_to_vec()),
            Some(Task::Index(job)) => ("JobStateFinished", index_result(job).encode_to_vec()),
            Some(Task::Scan(request)) => ("JobStateFinished", pre_import_result(request).encode_to_vec()),
            Some(Task::Write(request)) => (
                "JobStateFinished",
                import_result(request, self.0.written_rows.load(Ordering::Relaxed)).encode_to_vec(),
            ),
            None if properties["task_type"] == "Compaction" => ("JobStateFailed", Vec::new()),
            None => {
                let status = Some(error_status(if is_import { 2101 } else { 5 }));
                return Ok(Response::new(QueryTaskResponse { status, ..Default::default() }));
            }
        };
        let reason = if is_import { "the file is broken" } else { "m must divide dim" };
        let properties = [("task_state", state), ("task_reason", reason)];
        let properties = properties.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        Ok(Response::new(QueryTaskResponse { status: Some(common::Status::default()), payload, properties }))
    }

    async fn drop_task(&self, request: Request<DropTaskRequest>) -> Result<Response<common::Status>, Status> {
        self.0.check(&request);
        self.0.check_reachable()?;
        let properties = request.into_inner().properties;
        assert_ne!(properties["task_type"], "PreImport", "a node deletes both kinds as Import");
        if let Some(Task::Scan(_) | Task::Write(_)) = self.0.tasks.lock().remove(&task_id(&properties)) {
            assert_eq!(properties["task_type"], "Import");
        }
        Ok(Response::new(common::Status::default()))
    }
}
