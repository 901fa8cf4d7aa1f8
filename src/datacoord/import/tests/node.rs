//! A fake data node for imports. It finds the same number of rows in every file and reports success without writing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::Mutex;
use prost::Message;
use roost_core::pb::common;
use roost_core::pb::data::data_node_server::{DataNode, DataNodeServer};
use roost_core::pb::data::{
    Binlog, FieldBinlog, ImportFileStats, ImportRequest, ImportSegmentInfo, PartitionImportStats, PreImportRequest,
    QueryImportResponse, QueryPreImportResponse, QuerySlotRequest, QuerySlotResponse,
};
use roost_core::pb::index::index_node_server::{IndexNode, IndexNodeServer};
use roost_core::pb::index::{CreateTaskRequest, DropTaskRequest, QueryTaskRequest, QueryTaskResponse};
use roost_core::pb::milvus::{ComponentStates, GetComponentStatesRequest, GetMetricsRequest, GetMetricsResponse};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

/// Rows of each file in each shard, too few for an index.
pub(super) const ROWS: i64 = 100;

pub(super) struct FakeNode {
    pub(super) address: String,
    /// Its tasks do not end.
    pub(super) slow: AtomicBool,
    /// Its tasks that write rows do not end.
    pub(super) slow_writes: AtomicBool,
    /// It fails all tasks.
    pub(super) broken: AtomicBool,
    /// It executes the requests that create tasks, but the answers are lost.
    pub(super) loses_answers: AtomicBool,
    /// The rows that it writes of each file in each shard.
    pub(super) written_rows: AtomicI64,
    tasks: Mutex<BTreeMap<i64, Task>>,
    /// The types and the ids of all accepted requests.
    pub(super) ordered: Mutex<Vec<(String, i64)>>,
}

enum Task {
    Scan(Box<PreImportRequest>),
    Write(Box<ImportRequest>),
}

impl FakeNode {
    pub(super) async fn listen() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = Arc::new(FakeNode {
            address: listener.local_addr().unwrap().to_string(),
            slow: AtomicBool::new(false),
            slow_writes: AtomicBool::new(false),
            broken: AtomicBool::new(false),
            loses_answers: AtomicBool::new(false),
            written_rows: AtomicI64::new(ROWS),
            tasks: Mutex::default(),
            ordered: Mutex::default(),
        });
        let (one, other) = (Called(node.clone()), Called(node.clone()));
        let server = Server::builder().add_service(DataNodeServer::new(one)).add_service(IndexNodeServer::new(other));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        node
    }

    /// Returns how many requests of this type were accepted.
    pub(super) fn count(&self, task_type: &str) -> usize {
        self.ordered.lock().iter().filter(|(ordered, _)| ordered == task_type).count()
    }

    /// Returns the number of tasks on the node.
    pub(super) fn left(&self) -> usize {
        self.tasks.lock().len()
    }

    /// Deletes all tasks, as if the node had restarted.
    pub(super) fn forget(&self) {
        self.tasks.lock().clear();
    }
}

fn task_id(properties: &BTreeMap<String, String>) -> i64 {
    assert_eq!(properties["cluster_id"], "by-dev");
    properties["task_id"].parse().unwrap()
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

    async fn query_slot(&self, _: Request<QuerySlotRequest>) -> Result<Response<QuerySlotResponse>, Status> {
        Ok(Response::new(QuerySlotResponse { status: Some(common::Status::default()), available_slots: 16 }))
    }
}

#[tonic::async_trait]
impl IndexNode for Called {
    async fn create_task(&self, request: Request<CreateTaskRequest>) -> Result<Response<common::Status>, Status> {
        let CreateTaskRequest { payload, properties } = request.into_inner();
        let id = task_id(&properties);
        assert!(properties["task_slot"].parse::<i64>().unwrap() > 0);
        let task = match properties["task_type"].as_str() {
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
        self.0.tasks.lock().entry(id).or_insert(task);
        self.0.ordered.lock().push((properties["task_type"].clone(), id));
        if self.0.loses_answers.load(Ordering::Relaxed) {
            return Err(Status::unavailable("the answer is lost"));
        }
        Ok(Response::new(common::Status::default()))
    }

    async fn query_task(&self, request: Request<QueryTaskRequest>) -> Result<Response<QueryTaskResponse>, Status> {
        let id = task_id(&request.into_inner().properties);
        let tasks = self.0.tasks.lock();
        let (state, payload) = match tasks.get(&id) {
            Some(_) if self.0.slow.load(Ordering::Relaxed) => ("JobStateInProgress", Vec::new()),
            Some(Task::Write(_)) if self.0.slow_writes.load(Ordering::Relaxed) => ("JobStateInProgress", Vec::new()),
            Some(_) if self.0.broken.load(Ordering::Relaxed) => ("JobStateFailed", Vec::new()),
            Some(Task::Scan(request)) => ("JobStateFinished", counted(request).encode_to_vec()),
            Some(Task::Write(request)) => {
                ("JobStateFinished", written(request, self.0.written_rows.load(Ordering::Relaxed)).encode_to_vec())
            }
            None => {
                let status = common::Status { code: 2101, reason: format!("no task {id}"), ..Default::default() };
                return Ok(Response::new(QueryTaskResponse { status: Some(status), ..Default::default() }));
            }
        };
        let properties = [("task_state", state), ("task_reason", "the file is broken")];
        let properties = properties.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        Ok(Response::new(QueryTaskResponse { status: Some(common::Status::default()), payload, properties }))
    }

    async fn drop_task(&self, request: Request<DropTaskRequest>) -> Result<Response<common::Status>, Status> {
        let properties = request.into_inner().properties;
        assert_eq!(properties["task_type"], "Import");
        self.0.tasks.lock().remove(&task_id(&properties));
        Ok(Response::new(common::Status::default()))
    }
}

fn counted(request: &PreImportRequest) -> QueryPreImportResponse {
    let share = |vchannel: &String| {
        let partition = request.partition_i_ds[0];
        let (partition_rows, partition_data_size) = ([(partition, ROWS)].into(), [(partition, 10 * ROWS)].into());
        (vchannel.clone(), PartitionImportStats { partition_rows, partition_data_size })
    };
    let file = |file: &roost_core::pb::internal::ImportFile| ImportFileStats {
        import_file: Some(file.clone()),
        file_size: 7,
        total_rows: ROWS * request.vchannels.len() as i64,
        total_memory_size: 10 * ROWS,
        hashed_stats: request.vchannels.iter().map(share).collect(),
    };
    let file_stats = request.import_files.iter().map(file).collect();
    QueryPreImportResponse { task_id: request.task_id, file_stats, ..QueryPreImportResponse::default() }
}

fn written(request: &ImportRequest, rows_of_file: i64) -> QueryImportResponse {
    let ids = request.id_range.unwrap();
    let rows = rows_of_file * request.files.len() as i64;
    assert!(ids.end - ids.begin > rows * request.vchannels.len() as i64);
    let segment = |(log, segment): (i64, &roost_core::pb::data::ImportRequestSegment)| {
        // The first segment of a shard gets the remainder.
        let of_shard = request.request_segments.iter().filter(|other| other.vchannel == segment.vchannel);
        let count = of_shard.clone().count() as i64;
        let is_first = of_shard.map(|other| other.segment_id).min() == Some(segment.segment_id);
        let rows = rows / count + if is_first { rows % count } else { 0 };
        let binlog = Binlog {
            entries_num: rows,
            timestamp_from: request.ts,
            timestamp_to: request.ts,
            log_path: format!("files/insert_log/1/2/{}/0/{log}", segment.segment_id),
            ..Binlog::default()
        };
        ImportSegmentInfo {
            segment_id: segment.segment_id,
            imported_rows: rows,
            binlogs: vec![FieldBinlog { binlogs: vec![binlog], child_fields: vec![100, 101], ..Default::default() }],
            ..ImportSegmentInfo::default()
        }
    };
    let import_segments_info = (ids.begin..).zip(&request.request_segments).map(segment).collect();
    QueryImportResponse { task_id: request.task_id, import_segments_info, ..QueryImportResponse::default() }
}
