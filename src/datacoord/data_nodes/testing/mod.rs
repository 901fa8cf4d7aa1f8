//! A fake data node that reports success without doing anything. It is as strict as a real node: it rejects calls meant
//! for other nodes, and incomplete requests.

mod results;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use prost::Message;
use roost_core::pb::common;
use roost_core::pb::data::data_node_server::{DataNode, DataNodeServer};
use roost_core::pb::data::{
    CompactionPlan, CompactionType, ImportRequest, PreImportRequest, QuerySlotRequest, QuerySlotResponse,
};
use roost_core::pb::index::index_node_server::{IndexNode, IndexNodeServer};
use roost_core::pb::index::{
    CreateJobRequest, CreateTaskRequest, DropTaskRequest, QueryTaskRequest, QueryTaskResponse,
};
use roost_core::pb::internal::{ShowConfigurationsRequest, ShowConfigurationsResponse};
use roost_core::pb::milvus::{ComponentStates, GetComponentStatesRequest, GetMetricsRequest, GetMetricsResponse};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use results::{built, compacted, counted, written};

/// Rows of each imported file in each shard, too few for an index.
pub(crate) const ROWS: i64 = 100;

pub(crate) struct FakeNode {
    pub(crate) address: String,
    pub(crate) id: AtomicI64,
    /// The free slots of the node.
    pub(crate) slots: AtomicI64,
    /// Its tasks do not end.
    pub(crate) slow: AtomicBool,
    /// Its imports that write rows do not end.
    pub(crate) slow_writes: AtomicBool,
    /// It executes the requests that create tasks, but the answers are lost.
    pub(crate) loses_answers: AtomicBool,
    /// It executes the requests that create tasks, but the answers are lost. Those that delete tasks are lost.
    pub(crate) cut_off: AtomicBool,
    /// How many requests the node will reject.
    pub(crate) refusals: AtomicU64,
    /// The collection whose indexes and compactions always fail.
    pub(crate) broken_collection: AtomicI64,
    /// It fails all imports.
    pub(crate) broken: AtomicBool,
    /// The rows that it writes of each imported file in each shard.
    pub(crate) written_rows: AtomicI64,
    tasks: Mutex<BTreeMap<i64, Task>>,
    /// The types and the ids of all accepted requests.
    pub(crate) ordered: Mutex<Vec<(String, i64)>>,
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
            slow: AtomicBool::new(false),
            slow_writes: AtomicBool::new(false),
            loses_answers: AtomicBool::new(false),
            cut_off: AtomicBool::new(false),
            refusals: AtomicU64::new(0),
            broken_collection: AtomicI64::new(0),
            broken: AtomicBool::new(false),
            written_rows: AtomicI64::new(ROWS),
            tasks: Mutex::default(),
            ordered: Mutex::default(),
            builds: Mutex::default(),
        });
        let (one, other) = (Called(node.clone()), Called(node.clone()));
        let server = Server::builder().add_service(DataNodeServer::new(one)).add_service(IndexNodeServer::new(other));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        node
    }

    /// Returns how many requests of this type were accepted.
    pub(crate) fn count(&self, task_type: &str) -> usize {
        self.ordered.lock().iter().filter(|(ordered, _)| ordered == task_type).count()
    }

    /// Returns the id and version of each index that the node was asked to build. They name its files.
    pub(crate) fn tasks(&self) -> Vec<(i64, i64)> {
        self.builds.lock().clone()
    }

    /// Returns the number of tasks on the node.
    pub(crate) fn left(&self) -> usize {
        self.tasks.lock().len()
    }

    /// Deletes all tasks, as if the node had restarted.
    pub(crate) fn forget(&self) {
        self.tasks.lock().clear();
    }

    fn reach(&self) -> Result<(), Status> {
        if self.cut_off.load(Ordering::Relaxed) { Err(Status::unavailable("cut off")) } else { Ok(()) }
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

fn refusal(code: i32) -> common::Status {
    common::Status { code, reason: format!("code {code}"), ..common::Status::default() }
}

struct Called(Arc<FakeNode>);

#[tonic::async_trait]
impl DataNode for Called {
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
        _: Request<roost_core::pb::internal::SyncFileResourceRequest>,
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
impl IndexNode for Called {
    async fn create_task(&self, request: Request<CreateTaskRequest>) -> Result<Response<common::Status>, Status> {
        self.0.check(&request);
        let CreateTaskRequest { payload, properties } = request.into_inner();
        let id = task_id(&properties);
        if self.0.refusals.load(Ordering::Relaxed) > 0 {
            self.0.refusals.fetch_sub(1, Ordering::Relaxed);
            return Ok(Response::new(refusal(5)));
        }
        assert!(properties["task_slot"].parse::<i64>().unwrap() > 0);
        let task = match properties["task_type"].as_str() {
            "Compaction" => {
                let plan = CompactionPlan::decode(payload.as_slice()).unwrap();
                let is_l0 = plan.r#type() == CompactionType::Level0DeleteCompaction;
                assert_eq!(plan.plan_id, id);
                let groups = plan.segment_binlogs.iter().flat_map(|input| match is_l0 {
                    true => input.deltalogs.first(),
                    false => input.field_binlogs.first(),
                });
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
            Some(Task::Compaction(_)) => return Ok(Response::new(refusal(2315))),
            Some(Task::Index(_)) => return Ok(Response::new(refusal(703))),
            // A repeated import is no error.
            Some(Task::Scan(_) | Task::Write(_)) => {}
            None => _ = tasks.insert(id, task),
        }
        self.0.ordered.lock().push((properties["task_type"].clone(), id));
        if self.0.loses_answers.load(Ordering::Relaxed) {
            return Err(Status::unavailable("the answer is lost"));
        }
        self.0.reach()?;
        Ok(Response::new(common::Status::default()))
    }

    async fn query_task(&self, request: Request<QueryTaskRequest>) -> Result<Response<QueryTaskResponse>, Status> {
        self.0.check(&request);
        let properties = request.into_inner().properties;
        let id = task_id(&properties);
        let tasks = self.0.tasks.lock();
        let broken = self.0.broken_collection.load(Ordering::Relaxed);
        let is_import = properties["task_type"].ends_with("Import");
        let (state, payload) = match tasks.get(&id) {
            Some(_) if self.0.slow.load(Ordering::Relaxed) => ("JobStateInProgress", Vec::new()),
            Some(Task::Write(_)) if self.0.slow_writes.load(Ordering::Relaxed) => ("JobStateInProgress", Vec::new()),
            Some(_) if is_import && self.0.broken.load(Ordering::Relaxed) => ("JobStateFailed", Vec::new()),
            Some(Task::Index(job)) if job.collection_id == broken => ("JobStateRetry", Vec::new()),
            Some(Task::Compaction(plan)) if plan.segment_binlogs[0].collection_id == broken => {
                ("JobStateFailed", Vec::new())
            }
            Some(Task::Compaction(plan)) => ("JobStateFinished", compacted(plan).encode_to_vec()),
            Some(Task::Index(job)) => ("JobStateFinished", built(job).encode_to_vec()),
            Some(Task::Scan(request)) => ("JobStateFinished", counted(request).encode_to_vec()),
            Some(Task::Write(request)) => {
                ("JobStateFinished", written(request, self.0.written_rows.load(Ordering::Relaxed)).encode_to_vec())
            }
            None if properties["task_type"] == "Compaction" => ("JobStateFailed", Vec::new()),
            None => {
                let status = Some(refusal(if is_import { 2101 } else { 5 }));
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
        self.0.reach()?;
        let properties = request.into_inner().properties;
        assert_ne!(properties["task_type"], "PreImport", "a node deletes both kinds as Import");
        if let Some(Task::Scan(_) | Task::Write(_)) = self.0.tasks.lock().remove(&task_id(&properties)) {
            assert_eq!(properties["task_type"], "Import");
        }
        Ok(Response::new(common::Status::default()))
    }
}
