//! The operator API of DataCoord (`proto/roost/data.proto`), used by `roostctl`.
//!
//! - `segments`, `indexes`, `compactions`, `imports`, `garbage`: list and describe RPCs; `page`: pagination;
//! - `causes`: explains segment states; `tasks`: explains task states; `health`: failing and overdue tasks;
//! - `queue`: lists and cancels tasks; `collection_snapshots`: the collection snapshot service;
//! - `index_replacement`: begins and cancels the replacement of an index.

mod causes;
mod collection_snapshots;
mod compactions;
mod garbage;
mod health;
mod imports;
mod index_replacement;
mod indexes;
mod page;
pub(crate) mod queue;
mod segments;
mod tasks;
#[cfg(test)]
mod tests;

pub(super) use collection_snapshots::SnapshotService;
pub use tasks::task_name;

use roost_cluster::call::Call;
use roost_cluster::call_error::{CallError, to_grpc};
use roost_cluster::client::data::data_server::Data;
use roost_cluster::client::data::*;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::rpc::handler::CallContext;
use roost_raft::kv::Read;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::data::GcControlRequest;
use roost_state_machine::pb::internal::GetImportProgressRequest;
use roost_state_machine::pb::milvus::CreateIndexRequest;
use roost_state_machine::state::data::garbage::RequestGc;
use tonic::{Request, Response, Status};

use super::DataCoord;
pub(crate) use tasks::kind_name;

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub(super) struct OperatorService(pub(super) DataCoord);

impl OperatorService {
    /// Waits for a read barrier, then runs `read` on the blocking thread pool.
    async fn read<Q, A>(
        &self,
        request: Request<Q>,
        read: impl FnOnce(&dyn Read, &Q) -> Result<A, CallError> + Send + 'static,
    ) -> RpcResult<A>
    where
        Q: Send + 'static,
        A: Send + 'static,
    {
        let call = Call::from_request(&request)?;
        if let Err(error) = self.0.metastore.read_barrier(&call).await {
            return to_grpc(Err(error));
        }
        let message = request.into_inner();
        to_grpc(self.0.read_blocking(move |state| read(state, &message)).await)
    }

    async fn compact(&self, request: &CallContext<RunCompactionRequest>) -> Result<RunCompactionResponse, CallError> {
        let manual = {
            let view = self.0.metastore.view(&request.call).await?;
            compactions::to_manual_request(view.as_ref(), &request.message)?
        };
        let response = self.0.compact(&request.with_message(manual)).await?;
        let id = Some(response.compaction_id).filter(|id| *id > 0);
        Ok(RunCompactionResponse { id, parts: u32::try_from(response.compaction_plan_count).unwrap_or(0) })
    }

    async fn describe_import(
        &self,
        ctx: &CallContext<DescribeImportJobRequest>,
    ) -> Result<DescribeImportJobResponse, CallError> {
        let id = ctx.message.id;
        let job = {
            let view = self.0.metastore.view(&ctx.call).await?;
            imports::get_job(view.as_ref(), id)?
        };
        let request = GetImportProgressRequest { job_id: id.to_string(), ..GetImportProgressRequest::default() };
        Ok(imports::describe(job, self.0.import_progress(&ctx.with_message(request)).await?))
    }

    async fn control_gc<T>(
        &self,
        ctx: &CallContext<T>,
        request: impl FnOnce(&dyn Read, &T) -> Result<GcControlRequest, CallError>,
    ) -> Result<(), CallError> {
        let request = {
            let view = self.0.metastore.view(&ctx.call).await?;
            request(view.as_ref(), &ctx.message)?
        };
        self.0.gc_control(&ctx.with_message(request)).await
    }
}

impl OperatorService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.data.v1.Data",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::local("ListSegments").unaudited().viewer(),
            MethodSpec::local("DescribeSegment").unaudited().viewer(),
            MethodSpec::local("ListIndexes").unaudited().viewer(),
            MethodSpec::local("DescribeIndex").unaudited().viewer(),
            MethodSpec::write("CreateFieldIndex").operator(),
            MethodSpec::write("ReplaceIndex").operator(),
            MethodSpec::write("CancelIndexReplacement").operator(),
            MethodSpec::local("ListCompactions").unaudited().viewer(),
            MethodSpec::local("DescribeCompaction").unaudited().viewer(),
            MethodSpec::write("RunCompaction").operator(),
            MethodSpec::local("ListTasks").unaudited().viewer(),
            MethodSpec::write("CancelTask").operator(),
            MethodSpec::local("ListImportJobs").unaudited().viewer(),
            MethodSpec::leader("DescribeImportJob").idempotent().unaudited().viewer(),
            MethodSpec::write("AbortImportJob").operator(),
            MethodSpec::write("CommitImportJob").long_timeout().operator(),
            MethodSpec::local("ListResources").unaudited().viewer(),
            MethodSpec::write("AddResource"),
            MethodSpec::write("RemoveResource"),
            MethodSpec::local("ListGarbageRuns").unaudited().viewer(),
            MethodSpec::local("DescribeGarbageRun").unaudited().viewer(),
            MethodSpec::write("StartGarbageRun").operator(),
            MethodSpec::write("PauseGarbageCollection").operator(),
            MethodSpec::write("ResumeGarbageCollection").operator(),
            MethodSpec::write("ReleaseGarbageCollection"),
            MethodSpec::write("AdoptForeignFiles"),
            MethodSpec::local("ListDroppedCollections").unaudited().viewer(),
            MethodSpec::write("UndropCollection"),
            MethodSpec::leader("SkipWal").idempotent(),
            MethodSpec::leader("TakeOverWal").idempotent(),
        ],
    };
}

#[tonic::async_trait]
impl Data for OperatorService {
    async fn list_segments(&self, request: Request<Filter>) -> RpcResult<ListSegmentsResponse> {
        self.read(request, segments::list).await
    }

    async fn describe_segment(&self, request: Request<DescribeSegmentRequest>) -> RpcResult<DescribeSegmentResponse> {
        let config = self.0.config.get();
        self.read(request, move |read, request| segments::describe(read, &config, request.id)).await
    }

    async fn list_indexes(&self, request: Request<Filter>) -> RpcResult<ListIndexesResponse> {
        self.read(request, indexes::list).await
    }

    async fn describe_index(&self, request: Request<DescribeIndexRequest>) -> RpcResult<DescribeIndexResponse> {
        self.read(request, indexes::describe).await
    }

    async fn create_field_index(
        &self,
        request: Request<CreateFieldIndexRequest>,
    ) -> RpcResult<CreateFieldIndexResponse> {
        let ctx = CallContext::from_request(request)?;
        let CreateFieldIndexRequest { db_name, collection_name, field_name, index_name, params } = ctx.message.clone();
        let extra_params = params.into_iter().map(|(key, value)| KeyValuePair { key, value }).collect();
        let index = CreateIndexRequest { base: None, db_name, collection_name, field_name, index_name, extra_params };
        to_grpc(self.0.create_index(&ctx.with_message(index)).await.map(|()| CreateFieldIndexResponse {}))
    }

    async fn replace_index(&self, request: Request<CreateFieldIndexRequest>) -> RpcResult<Index> {
        to_grpc(index_replacement::begin(&self.0, &CallContext::from_request(request)?).await)
    }

    async fn cancel_index_replacement(
        &self,
        request: Request<CancelIndexReplacementRequest>,
    ) -> RpcResult<CancelIndexReplacementResponse> {
        to_grpc(index_replacement::cancel(&self.0, &CallContext::from_request(request)?).await)
    }

    async fn list_compactions(&self, request: Request<ListCompactionsRequest>) -> RpcResult<ListCompactionsResponse> {
        self.read(request, compactions::list).await
    }

    async fn describe_compaction(
        &self,
        request: Request<DescribeCompactionRequest>,
    ) -> RpcResult<DescribeCompactionResponse> {
        self.read(request, |read, request| compactions::describe(read, request.id)).await
    }

    async fn run_compaction(&self, request: Request<RunCompactionRequest>) -> RpcResult<RunCompactionResponse> {
        to_grpc(self.compact(&CallContext::from_request(request)?).await)
    }

    async fn list_tasks(&self, request: Request<Filter>) -> RpcResult<ListTasksResponse> {
        let ages = self.0.task_ages.clone();
        let now_ms = self.0.clock.now_ms();
        self.read(request, move |read, filter| queue::list(read, filter, |task| ages.created_ms(task, now_ms))).await
    }

    async fn cancel_task(&self, request: Request<CancelTaskRequest>) -> RpcResult<CancelTaskResponse> {
        let cancelled = self.0.cancel_task(&Call::from_request(&request)?, request.get_ref().id).await;
        to_grpc(cancelled.map(|changed| CancelTaskResponse { changed }))
    }

    async fn list_import_jobs(&self, request: Request<Filter>) -> RpcResult<ListImportJobsResponse> {
        self.read(request, imports::list).await
    }

    async fn describe_import_job(
        &self,
        request: Request<DescribeImportJobRequest>,
    ) -> RpcResult<DescribeImportJobResponse> {
        to_grpc(self.describe_import(&CallContext::from_request(request)?).await)
    }

    async fn abort_import_job(&self, request: Request<AbortImportJobRequest>) -> RpcResult<AbortImportJobResponse> {
        let aborted = self.0.abort_import(&Call::from_request(&request)?, request.get_ref().id).await;
        to_grpc(aborted.map(|changed| AbortImportJobResponse { changed }))
    }

    async fn commit_import_job(&self, request: Request<CommitImportJobRequest>) -> RpcResult<CommitImportJobResponse> {
        let call = Call::from_request(&request)?;
        let id = request.get_ref().id;
        let commit = async {
            self.0.require_import(&call, id).await?;
            self.0.commit_import(&call, id).await
        };
        to_grpc(commit.await.map(|()| CommitImportJobResponse {}))
    }

    async fn list_resources(&self, request: Request<ListResourcesRequest>) -> RpcResult<ListResourcesResponse> {
        self.read(request, |read, _| crate::file_resources::list_for_operators(read)).await
    }

    async fn add_resource(&self, request: Request<AddResourceRequest>) -> RpcResult<ResourceChanged> {
        let AddResourceRequest { name, path } = request.get_ref();
        to_grpc(
            self.0
                .add_resource(&Call::from_request(&request)?, name, path)
                .await
                .map(|changed| ResourceChanged { changed }),
        )
    }

    async fn remove_resource(&self, request: Request<RemoveResourceRequest>) -> RpcResult<ResourceChanged> {
        let removed = self.0.remove_resource(&Call::from_request(&request)?, &request.get_ref().name).await;
        to_grpc(removed.map(|changed| ResourceChanged { changed }))
    }

    async fn list_garbage_runs(&self, request: Request<ListGarbageRunsRequest>) -> RpcResult<ListGarbageRunsResponse> {
        self.read(request, |read, _| garbage::list(read)).await
    }

    async fn describe_garbage_run(&self, request: Request<DescribeGarbageRunRequest>) -> RpcResult<GarbageRun> {
        self.read(request, |read, request| garbage::describe(read, request.id)).await
    }

    async fn start_garbage_run(&self, request: Request<StartGarbageRunRequest>) -> RpcResult<StartGarbageRunResponse> {
        let command = RequestGc { dry: request.get_ref().dry };
        let requested = self.0.metastore.propose(&Call::from_request(&request)?, command).await;
        to_grpc(requested.map(|requested| StartGarbageRunResponse { id: requested.run }))
    }

    async fn pause_garbage_collection(
        &self,
        request: Request<PauseGarbageCollectionRequest>,
    ) -> RpcResult<PauseGarbageCollectionResponse> {
        let pause = |read: &dyn Read, request: &PauseGarbageCollectionRequest| {
            garbage::control_request(
                read,
                &request.db_name,
                &request.collection,
                &request.ticket,
                Some(request.seconds),
            )
        };
        to_grpc(
            self.control_gc(&CallContext::from_request(request)?, pause)
                .await
                .map(|()| PauseGarbageCollectionResponse {}),
        )
    }

    async fn resume_garbage_collection(
        &self,
        request: Request<ResumeGarbageCollectionRequest>,
    ) -> RpcResult<ResumeGarbageCollectionResponse> {
        let resume = |read: &dyn Read, request: &ResumeGarbageCollectionRequest| {
            garbage::control_request(read, &request.db_name, &request.collection, &request.ticket, None)
        };
        to_grpc(
            self.control_gc(&CallContext::from_request(request)?, resume)
                .await
                .map(|()| ResumeGarbageCollectionResponse {}),
        )
    }

    async fn list_dropped_collections(
        &self,
        request: Request<ListDroppedCollectionsRequest>,
    ) -> RpcResult<ListDroppedCollectionsResponse> {
        let config = self.0.config.get();
        self.read(request, move |read, request| crate::undrop::list(read, &config.object_storage, request)).await
    }

    async fn undrop_collection(
        &self,
        request: Request<UndropCollectionRequest>,
    ) -> RpcResult<UndropCollectionResponse> {
        to_grpc(self.0.undrop(&CallContext::from_request(request)?).await)
    }

    async fn take_over_wal(&self, request: Request<TakeOverWalRequest>) -> RpcResult<TakeOverWalResponse> {
        to_grpc(self.0.take_over_wal(&Call::from_request(&request)?).await)
    }

    async fn skip_wal(&self, request: Request<SkipWalRequest>) -> RpcResult<SkipWalResponse> {
        to_grpc(self.0.skip_wal(&CallContext::from_request(request)?).await)
    }

    async fn release_garbage_collection(
        &self,
        request: Request<ReleaseGarbageCollectionRequest>,
    ) -> RpcResult<ReleaseGarbageCollectionResponse> {
        to_grpc(
            self.0
                .gc_release(&Call::from_request(&request)?, false)
                .await
                .map(|()| ReleaseGarbageCollectionResponse {}),
        )
    }

    async fn adopt_foreign_files(
        &self,
        request: Request<ReleaseGarbageCollectionRequest>,
    ) -> RpcResult<ReleaseGarbageCollectionResponse> {
        to_grpc(
            self.0.gc_release(&Call::from_request(&request)?, true).await.map(|()| ReleaseGarbageCollectionResponse {}),
        )
    }
}
