//! A fake data node that reports success without doing anything. It is as strict as a real node: it rejects calls meant
//! for other nodes, and incomplete requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use prost::Message;
use roost_core::pb::common::{self, IndexState};
use roost_core::pb::data::data_node_server::{DataNode, DataNodeServer};
use roost_core::pb::data::{
    Binlog, CompactionPlan, CompactionPlanResult, CompactionSegment, CompactionSegmentBinlogs, CompactionStateResponse,
    CompactionTaskState, CompactionType, FieldBinlog, QuerySlotRequest, QuerySlotResponse,
};
use roost_core::pb::index::index_node_server::{IndexNode, IndexNodeServer};
use roost_core::pb::index::{
    CreateJobRequest, CreateTaskRequest, DropTaskRequest, IndexJobResults, IndexTaskInfo, QueryJobsV2Response,
    QueryTaskRequest, QueryTaskResponse, query_jobs_v2_response,
};
use roost_core::pb::milvus::{ComponentStates, GetComponentStatesRequest, GetMetricsRequest, GetMetricsResponse};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

pub(super) struct FakeNode {
    pub(super) address: String,
    pub(super) id: AtomicI64,
    /// The free slots of the node.
    pub(super) slots: AtomicI64,
    /// Its tasks do not end.
    pub(super) slow: AtomicBool,
    /// It executes the requests that create tasks, but the answers are lost. Those that delete tasks are lost.
    pub(super) cut_off: AtomicBool,
    /// How many requests the node will reject.
    pub(super) refusals: AtomicU64,
    /// The collection whose indexes and compactions always fail.
    pub(super) broken_collection: AtomicI64,
    tasks: Mutex<BTreeMap<i64, Task>>,
    /// The types of all accepted requests.
    ordered: Mutex<Vec<String>>,
    builds: Mutex<Vec<(i64, i64)>>,
}

enum Task {
    Compaction(Box<CompactionPlan>),
    Index(Box<CreateJobRequest>),
}

type Properties = BTreeMap<String, String>;

impl FakeNode {
    pub(super) async fn listen() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = Arc::new(FakeNode {
            address: listener.local_addr().unwrap().to_string(),
            id: AtomicI64::new(0),
            slots: AtomicI64::new(16),
            slow: AtomicBool::new(false),
            cut_off: AtomicBool::new(false),
            refusals: AtomicU64::new(0),
            broken_collection: AtomicI64::new(0),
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
    pub(super) fn count(&self, task_type: &str) -> usize {
        self.ordered.lock().iter().filter(|ordered| *ordered == task_type).count()
    }

    /// Returns the id and version of each index that the node was asked to build. They name its files.
    pub(super) fn tasks(&self) -> Vec<(i64, i64)> {
        self.builds.lock().clone()
    }

    /// Returns the number of tasks on the node.
    pub(super) fn left(&self) -> usize {
        self.tasks.lock().len()
    }

    /// Deletes all tasks, as if the node had restarted.
    pub(super) fn forget(&self) {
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
    async fn get_component_states(
        &self,
        _: Request<GetComponentStatesRequest>,
    ) -> Result<Response<ComponentStates>, Status> {
        Err(Status::unimplemented("not used in these tests"))
    }

    async fn get_metrics(&self, _: Request<GetMetricsRequest>) -> Result<Response<GetMetricsResponse>, Status> {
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
            other => panic!("{other}"),
        };
        let mut tasks = self.0.tasks.lock();
        if tasks.contains_key(&id) {
            return Ok(Response::new(refusal(if matches!(task, Task::Compaction(_)) { 2315 } else { 703 })));
        }
        tasks.insert(id, task);
        self.0.ordered.lock().push(properties["task_type"].clone());
        self.0.reach()?;
        Ok(Response::new(common::Status::default()))
    }

    async fn query_task(&self, request: Request<QueryTaskRequest>) -> Result<Response<QueryTaskResponse>, Status> {
        self.0.check(&request);
        let properties = request.into_inner().properties;
        let id = task_id(&properties);
        let tasks = self.0.tasks.lock();
        let broken = self.0.broken_collection.load(Ordering::Relaxed);
        let (state, payload) = match tasks.get(&id) {
            Some(_) if self.0.slow.load(Ordering::Relaxed) => ("JobStateInProgress", Vec::new()),
            Some(Task::Index(job)) if job.collection_id == broken => ("JobStateRetry", Vec::new()),
            Some(Task::Compaction(plan)) if plan.segment_binlogs[0].collection_id == broken => {
                ("JobStateFailed", Vec::new())
            }
            Some(Task::Compaction(plan)) => ("JobStateFinished", compacted(plan).encode_to_vec()),
            Some(Task::Index(job)) => ("JobStateFinished", built(job).encode_to_vec()),
            None if properties["task_type"] == "Compaction" => ("JobStateFailed", Vec::new()),
            None => {
                return Ok(Response::new(QueryTaskResponse { status: Some(refusal(5)), ..Default::default() }));
            }
        };
        let properties = [("task_state", state), ("task_reason", "m must divide dim")];
        let properties = properties.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        Ok(Response::new(QueryTaskResponse { status: Some(common::Status::default()), payload, properties }))
    }

    async fn drop_task(&self, request: Request<DropTaskRequest>) -> Result<Response<common::Status>, Status> {
        self.0.check(&request);
        self.0.reach()?;
        self.0.tasks.lock().remove(&task_id(&request.into_inner().properties));
        Ok(Response::new(common::Status::default()))
    }
}

/// Merges all inputs into one segment, or writes all deletes into each of the other segments.
fn compacted(plan: &CompactionPlan) -> CompactionStateResponse {
    let ids = plan.pre_allocated_log_i_ds.unwrap();
    let mut next = ids.begin..ids.end;
    let mut anew = |groups: &[FieldBinlog]| -> Vec<FieldBinlog> {
        let mut log = |log: &Binlog| Binlog { log_id: next.next().unwrap(), ..log.clone() };
        let group = |group: &FieldBinlog| FieldBinlog {
            binlogs: group.binlogs.iter().map(&mut log).collect(),
            ..group.clone()
        };
        groups.iter().map(group).collect()
    };
    let common = CompactionSegment {
        plan_id: plan.plan_id,
        channel: plan.channel.clone(),
        is_sorted: true,
        storage_version: 2,
        ..CompactionSegment::default()
    };
    let segments = if plan.r#type() == CompactionType::Level0DeleteCompaction {
        let (inputs, targets): (Vec<_>, Vec<_>) =
            plan.segment_binlogs.iter().partition(|segment| !segment.deltalogs.is_empty());
        let deletes = |target: &&CompactionSegmentBinlogs| CompactionSegment {
            segment_id: target.segment_id,
            deltalogs: anew(&inputs[0].deltalogs),
            ..common.clone()
        };
        targets.iter().map(deletes).collect()
    } else {
        let (first, others) = plan.segment_binlogs.split_first().unwrap();
        let mut logs = first.field_binlogs.clone();
        for input in others {
            for (group, more) in logs.iter_mut().zip(&input.field_binlogs) {
                group.binlogs.extend(more.binlogs.clone());
            }
        }
        vec![CompactionSegment {
            segment_id: plan.pre_allocated_segment_i_ds.unwrap().begin,
            num_of_rows: plan.total_rows,
            insert_logs: anew(&logs),
            field2_statslog_paths: anew(&first.field2_statslog_paths),
            ..common
        }]
    };
    let (plan_id, state) = (plan.plan_id, CompactionTaskState::Completed.into());
    let result = CompactionPlanResult { plan_id, state, segments, ..CompactionPlanResult::default() };
    CompactionStateResponse { status: None, results: vec![result] }
}

fn built(job: &CreateJobRequest) -> QueryJobsV2Response {
    let result = IndexTaskInfo {
        build_id: job.build_id,
        state: IndexState::Finished.into(),
        index_file_keys: vec!["part_0".into()],
        serialized_size: 1024,
        mem_size: 2048,
        ..IndexTaskInfo::default()
    };
    let results = IndexJobResults { results: vec![result] };
    QueryJobsV2Response {
        result: Some(query_jobs_v2_response::Result::IndexJobResults(results)),
        ..QueryJobsV2Response::default()
    }
}
