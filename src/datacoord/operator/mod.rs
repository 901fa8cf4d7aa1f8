//! The operators' API for data (`proto/roost/data.proto`), for `roostctl`.
//!
//! - `segments`, `indexes`, `compactions`, `imports`, `garbage`: lists and descriptions; `page`: their pages;
//! - `causes`: explains the state of segments; `tasks`: explains what data nodes do; `health`: troubled tasks;
//! - `queue`: lists and cancels tasks; `collection_snapshots`: the service for snapshots of collections.

mod causes;
mod collection_snapshots;
mod compactions;
mod garbage;
mod health;
mod imports;
mod indexes;
mod page;
pub(crate) mod queue;
mod segments;
mod tasks;
#[cfg(test)]
mod tests;

pub(super) use collection_snapshots::SnapshotService;
pub use tasks::name as task_name;

use roost_core::client::data::data_server::Data;
use roost_core::client::data::*;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::{CallError, grpc};
use roost_core::cluster::metastore::reply;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::error::Rejection;
use roost_core::pb::common::KeyValuePair;
use roost_core::pb::data::GcControlRequest;
use roost_core::pb::internal::GetImportProgressRequest;
use roost_core::pb::milvus::CreateIndexRequest;
use roost_core::rpc::handler::CallContext;
use roost_core::state::{Command, GarbageCommand, GarbageReply, Reply};
use roost_raft::kv::Read;
use tonic::{Request, Response, Status};

use super::DataCoord;
pub(crate) use tasks::kind_name;

type Answer<T> = Result<Response<T>, Status>;

/// The operators' gRPC service; cheap to clone.
#[derive(Clone)]
pub(super) struct OperatorService(pub(super) DataCoord);

impl OperatorService {
    /// Reads behind a barrier, on a thread that may block.
    async fn read<Q, A>(
        &self,
        request: Request<Q>,
        read: impl FnOnce(&dyn Read, &Q) -> Result<A, CallError> + Send + 'static,
    ) -> Answer<A>
    where
        Q: Send + 'static,
        A: Send + 'static,
    {
        let call = Call::of(&request)?;
        if let Err(error) = self.0.metastore.barrier(&call).await {
            return grpc(Err(error));
        }
        let (metastore, asked) = (self.0.metastore.clone(), request.into_inner());
        let reading = tokio::task::spawn_blocking(move || read(metastore.local_view()?.as_ref(), &asked));
        grpc(reading.await.unwrap_or_else(|error| {
            Err(Rejection::Internal { detail: format!("a listing was cut off: {error}") }.into())
        }))
    }

    async fn compact(&self, asked: &CallContext<RunCompactionRequest>) -> Result<RunCompactionResponse, CallError> {
        let order = {
            let view = self.0.metastore.view(&asked.call).await?;
            compactions::order(view.as_ref(), &asked.message)?
        };
        let begun = self.0.compact(&asked.about(order)).await?;
        let id = Some(begun.compaction_id).filter(|id| *id > 0);
        Ok(RunCompactionResponse { id, parts: u32::try_from(begun.compaction_plan_count).unwrap_or(0) })
    }

    async fn import(
        &self,
        asked: &CallContext<DescribeImportJobRequest>,
    ) -> Result<DescribeImportJobResponse, CallError> {
        let id = asked.message.id;
        let job = {
            let view = self.0.metastore.view(&asked.call).await?;
            imports::job(view.as_ref(), id)?
        };
        let request = GetImportProgressRequest { job_id: id.to_string(), ..GetImportProgressRequest::default() };
        Ok(imports::describe(job, self.0.import_progress(&asked.about(request)).await?))
    }

    /// Pauses or resumes garbage collection.
    async fn control<T>(
        &self,
        asked: &CallContext<T>,
        request: impl FnOnce(&dyn Read, &T) -> Result<GcControlRequest, CallError>,
    ) -> Result<(), CallError> {
        let request = {
            let view = self.0.metastore.view(&asked.call).await?;
            request(view.as_ref(), &asked.message)?
        };
        self.0.gc_control(&asked.about(request)).await
    }

    async fn propose<T>(
        &self,
        call: &Call,
        command: GarbageCommand,
        expected: impl FnOnce(Reply) -> Result<T, Reply>,
    ) -> Answer<T> {
        grpc(self.0.metastore.propose(call, Command::Garbage(command), expected).await)
    }
}

impl OperatorService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.data.v1.Data",
        api: Api::Internal,
        rows: &[
            Row::here("ListSegments").unaudited().viewer(),
            Row::here("DescribeSegment").unaudited().viewer(),
            Row::here("ListIndexes").unaudited().viewer(),
            Row::here("DescribeIndex").unaudited().viewer(),
            Row::log("CreateFieldIndex").operator(),
            Row::here("ListCompactions").unaudited().viewer(),
            Row::here("DescribeCompaction").unaudited().viewer(),
            Row::log("RunCompaction").operator(),
            Row::here("ListTasks").unaudited().viewer(),
            Row::log("CancelTask").operator(),
            Row::here("ListImportJobs").unaudited().viewer(),
            Row::here("DescribeImportJob").unaudited().viewer(),
            Row::log("AbortImportJob").operator(),
            Row::log("CommitImportJob").patient().operator(),
            Row::here("ListResources").unaudited().viewer(),
            Row::log("AddResource"),
            Row::log("RemoveResource"),
            Row::here("ListGarbageRuns").unaudited().viewer(),
            Row::here("DescribeGarbageRun").unaudited().viewer(),
            Row::log("StartGarbageRun").operator(),
            Row::log("PauseGarbageCollection").operator(),
            Row::log("ResumeGarbageCollection").operator(),
            Row::log("ReleaseGarbageCollection"),
            Row::log("AdoptForeignFiles"),
            Row::here("ListDroppedCollections").unaudited().viewer(),
            Row::log("UndropCollection"),
            Row::leader("SkipWal").repeatable(),
        ],
    };
}

#[tonic::async_trait]
impl Data for OperatorService {
    async fn list_segments(&self, request: Request<Filter>) -> Answer<ListSegmentsResponse> {
        self.read(request, segments::list).await
    }

    async fn describe_segment(&self, request: Request<DescribeSegmentRequest>) -> Answer<DescribeSegmentResponse> {
        let config = self.0.config.get();
        self.read(request, move |read, asked| segments::describe(read, &config, asked.id)).await
    }

    async fn list_indexes(&self, request: Request<Filter>) -> Answer<ListIndexesResponse> {
        self.read(request, indexes::list).await
    }

    async fn describe_index(&self, request: Request<DescribeIndexRequest>) -> Answer<DescribeIndexResponse> {
        self.read(request, indexes::describe).await
    }

    async fn create_field_index(&self, request: Request<CreateFieldIndexRequest>) -> Answer<CreateFieldIndexResponse> {
        let asked = CallContext::of(request)?;
        let CreateFieldIndexRequest { db_name, collection_name, field_name, index_name, params } =
            asked.message.clone();
        let extra_params = params.into_iter().map(|(key, value)| KeyValuePair { key, value }).collect();
        let index = CreateIndexRequest { base: None, db_name, collection_name, field_name, index_name, extra_params };
        grpc(self.0.create_index(&asked.about(index)).await.map(|()| CreateFieldIndexResponse {}))
    }

    async fn list_compactions(&self, request: Request<ListCompactionsRequest>) -> Answer<ListCompactionsResponse> {
        self.read(request, compactions::list).await
    }

    async fn describe_compaction(
        &self,
        request: Request<DescribeCompactionRequest>,
    ) -> Answer<DescribeCompactionResponse> {
        self.read(request, |read, asked| compactions::describe(read, asked.id)).await
    }

    async fn run_compaction(&self, request: Request<RunCompactionRequest>) -> Answer<RunCompactionResponse> {
        grpc(self.compact(&CallContext::of(request)?).await)
    }

    async fn list_tasks(&self, request: Request<Filter>) -> Answer<ListTasksResponse> {
        let (ages, now_ms) = (self.0.ages.clone(), self.0.clock.now_ms());
        self.read(request, move |read, filter| queue::list(read, filter, |task| ages.created_ms(task, now_ms))).await
    }

    async fn cancel_task(&self, request: Request<CancelTaskRequest>) -> Answer<CancelTaskResponse> {
        let cancelled = self.0.cancel_task(&Call::of(&request)?, request.get_ref().id).await;
        grpc(cancelled.map(|changed| CancelTaskResponse { changed }))
    }

    async fn list_import_jobs(&self, request: Request<Filter>) -> Answer<ListImportJobsResponse> {
        self.read(request, imports::list).await
    }

    async fn describe_import_job(
        &self,
        request: Request<DescribeImportJobRequest>,
    ) -> Answer<DescribeImportJobResponse> {
        grpc(self.import(&CallContext::of(request)?).await)
    }

    async fn abort_import_job(&self, request: Request<AbortImportJobRequest>) -> Answer<AbortImportJobResponse> {
        let aborted = self.0.abort_import(&Call::of(&request)?, request.get_ref().id).await;
        grpc(aborted.map(|changed| AbortImportJobResponse { changed }))
    }

    async fn commit_import_job(&self, request: Request<CommitImportJobRequest>) -> Answer<CommitImportJobResponse> {
        let (call, id) = (Call::of(&request)?, request.get_ref().id);
        let committing = async {
            self.0.require_import(&call, id).await?;
            self.0.commit_import(&call, id).await
        };
        grpc(committing.await.map(|()| CommitImportJobResponse {}))
    }

    async fn list_resources(&self, request: Request<ListResourcesRequest>) -> Answer<ListResourcesResponse> {
        self.read(request, |read, _| crate::file_resources::list_for_operators(read)).await
    }

    async fn add_resource(&self, request: Request<AddResourceRequest>) -> Answer<ResourceChanged> {
        let AddResourceRequest { name, path } = request.get_ref();
        grpc(self.0.add_resource(&Call::of(&request)?, name, path).await.map(|changed| ResourceChanged { changed }))
    }

    async fn remove_resource(&self, request: Request<RemoveResourceRequest>) -> Answer<ResourceChanged> {
        let removed = self.0.remove_resource(&Call::of(&request)?, &request.get_ref().name).await;
        grpc(removed.map(|changed| ResourceChanged { changed }))
    }

    async fn list_garbage_runs(&self, request: Request<ListGarbageRunsRequest>) -> Answer<ListGarbageRunsResponse> {
        self.read(request, |read, _| garbage::list(read)).await
    }

    async fn describe_garbage_run(&self, request: Request<DescribeGarbageRunRequest>) -> Answer<GarbageRun> {
        self.read(request, |read, asked| garbage::describe(read, asked.id)).await
    }

    async fn start_garbage_run(&self, request: Request<StartGarbageRunRequest>) -> Answer<StartGarbageRunResponse> {
        let command = GarbageCommand::Ask { dry: request.get_ref().dry };
        let asked = reply!(Reply::Garbage(GarbageReply::Asked { run }) => StartGarbageRunResponse { id: run });
        self.propose(&Call::of(&request)?, command, asked).await
    }

    async fn pause_garbage_collection(
        &self,
        request: Request<PauseGarbageCollectionRequest>,
    ) -> Answer<PauseGarbageCollectionResponse> {
        let pause = |read: &dyn Read, asked: &PauseGarbageCollectionRequest| {
            garbage::control(read, &asked.db_name, &asked.collection, &asked.ticket, Some(asked.seconds))
        };
        grpc(self.control(&CallContext::of(request)?, pause).await.map(|()| PauseGarbageCollectionResponse {}))
    }

    async fn resume_garbage_collection(
        &self,
        request: Request<ResumeGarbageCollectionRequest>,
    ) -> Answer<ResumeGarbageCollectionResponse> {
        let resume = |read: &dyn Read, asked: &ResumeGarbageCollectionRequest| {
            garbage::control(read, &asked.db_name, &asked.collection, &asked.ticket, None)
        };
        grpc(self.control(&CallContext::of(request)?, resume).await.map(|()| ResumeGarbageCollectionResponse {}))
    }

    async fn list_dropped_collections(
        &self,
        request: Request<ListDroppedCollectionsRequest>,
    ) -> Answer<ListDroppedCollectionsResponse> {
        let config = self.0.config.get();
        self.read(request, move |read, asked| crate::undrop::list(read, &config.object_storage, asked)).await
    }

    async fn undrop_collection(&self, request: Request<UndropCollectionRequest>) -> Answer<UndropCollectionResponse> {
        grpc(self.0.undrop(&CallContext::of(request)?).await)
    }

    async fn skip_wal(&self, request: Request<SkipWalRequest>) -> Answer<SkipWalResponse> {
        grpc(self.0.skip_wal(&CallContext::of(request)?).await)
    }

    async fn release_garbage_collection(
        &self,
        request: Request<ReleaseGarbageCollectionRequest>,
    ) -> Answer<ReleaseGarbageCollectionResponse> {
        grpc(self.0.gc_release(&Call::of(&request)?, false).await.map(|()| ReleaseGarbageCollectionResponse {}))
    }

    async fn adopt_foreign_files(
        &self,
        request: Request<ReleaseGarbageCollectionRequest>,
    ) -> Answer<ReleaseGarbageCollectionResponse> {
        grpc(self.0.gc_release(&Call::of(&request)?, true).await.map(|()| ReleaseGarbageCollectionResponse {}))
    }
}
