//! The operator gRPC service for collection snapshots (`proto/roost/data_snapshot.proto`).

use std::io;

use roost_cluster::call::Call;
use roost_cluster::call_error::{CallError, to_grpc};
use roost_cluster::client::data::collection_snapshots_server::CollectionSnapshots;
use roost_cluster::client::data::*;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::name::{check_collection, database_or_default};
use roost_state_machine::state::data::collection_snapshot::{
    CreateSnapshot, DropSnapshot, SnapshotView, UnpinSnapshot,
};
use roost_state_machine::state::{View, physical_ms};
use tonic::Request;

use super::RpcResult;
use super::page::{self, Cursor};
use crate::DataCoord;
use crate::collection_snapshot::{calls, current_names, metadata_uri};

#[derive(Clone)]
pub(crate) struct SnapshotService(pub(crate) DataCoord);

impl SnapshotService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.data.v1.CollectionSnapshots",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::local("ListCollectionSnapshots").unaudited().viewer(),
            MethodSpec::local("DescribeCollectionSnapshot").unaudited().viewer(),
            MethodSpec::write("CreateCollectionSnapshot").operator(),
            MethodSpec::write("DropCollectionSnapshot"),
            MethodSpec::write("UnpinCollectionSnapshot"),
            MethodSpec::write("RestoreCollectionSnapshot"),
            MethodSpec::write("ExportCollectionSnapshot"),
            MethodSpec::write("RestoreBundle"),
            MethodSpec::local("ListRestoreJobs").unaudited().viewer(),
            MethodSpec::local("DescribeCollectionHistory").unaudited().viewer(),
            MethodSpec::write("PreviewRestore").operator(),
            MethodSpec::write("RestoreCollection"),
        ],
    };

    async fn read<Q: Send + 'static, A: Send + 'static>(
        &self,
        request: Request<Q>,
        read: fn(&View<'_>, &Q) -> Result<A, CallError>,
    ) -> RpcResult<A> {
        let call = Call::from_request(&request)?;
        let message = request.into_inner();
        to_grpc(self.0.metastore.list(&call, move |view| read(view, &message)).await)
    }

    async fn collection_id(&self, call: &Call, snapshot: &SnapshotName) -> Result<i64, CallError> {
        self.0.check_snapshot_name(database_or_default(&snapshot.db_name), &snapshot.collection, &snapshot.name)?;
        resolve_collection(&self.0.metastore.view(call).await?, snapshot)
    }

    async fn create(
        &self,
        call: &Call,
        request: CreateCollectionSnapshotRequest,
    ) -> Result<SnapshotChanged, CallError> {
        let snapshot = request.snapshot.unwrap_or_default();
        let description = request.description;
        let protection_ms = calls::protection_ms(request.protection_seconds)?;
        let collection_id = self.collection_id(call, &snapshot).await?;
        let command = CreateSnapshot { collection_id, name: snapshot.name, description, protection_ms };
        self.0.take_snapshot(call, command).await.map(|()| SnapshotChanged { changed: true })
    }

    async fn remove(&self, call: &Call, snapshot: SnapshotName) -> Result<SnapshotChanged, CallError> {
        let collection_id = self.collection_id(call, &snapshot).await?;
        let command = DropSnapshot { collection_id, name: snapshot.name };
        Ok(SnapshotChanged { changed: self.0.drop_or_unpin(call, command).await? })
    }

    async fn export(&self, call: &Call, request: ExportCollectionSnapshotRequest) -> Result<i64, CallError> {
        let snapshot = request.snapshot.unwrap_or_default();
        let collection_id = self.collection_id(call, &snapshot).await?;
        self.0.begin_export(call, (collection_id, &snapshot.name), &request.target, "").await
    }

    async fn restore(&self, call: &Call, request: RestoreCollectionSnapshotRequest) -> Result<i64, CallError> {
        let snapshot = request.snapshot.unwrap_or_default();
        check_collection(&request.new_collection)?;
        let collection_id = self.collection_id(call, &snapshot).await?;
        self.0
            .begin_restore(call, (collection_id, &snapshot.name), (&request.new_db_name, &request.new_collection))
            .await
    }
}

#[tonic::async_trait]
impl CollectionSnapshots for SnapshotService {
    async fn list_collection_snapshots(&self, request: Request<Filter>) -> RpcResult<ListCollectionSnapshotsResponse> {
        self.read(request, list).await
    }

    async fn describe_collection_snapshot(
        &self,
        request: Request<SnapshotName>,
    ) -> RpcResult<DescribeCollectionSnapshotResponse> {
        self.read(request, describe).await
    }

    async fn create_collection_snapshot(
        &self,
        request: Request<CreateCollectionSnapshotRequest>,
    ) -> RpcResult<SnapshotChanged> {
        let CallContext { call, message, .. } = CallContext::from_request(request)?;
        to_grpc(self.create(&call, message).await)
    }

    async fn drop_collection_snapshot(&self, request: Request<SnapshotName>) -> RpcResult<SnapshotChanged> {
        let CallContext { call, message, .. } = CallContext::from_request(request)?;
        to_grpc(self.remove(&call, message).await)
    }

    async fn unpin_collection_snapshot(
        &self,
        request: Request<UnpinCollectionSnapshotRequest>,
    ) -> RpcResult<SnapshotChanged> {
        let CallContext { call, message, .. } = CallContext::from_request(request)?;
        let changed = self.0.drop_or_unpin(&call, UnpinSnapshot { pin: message.pin_id }).await;
        to_grpc(changed.map(|changed| SnapshotChanged { changed }))
    }

    async fn restore_collection_snapshot(
        &self,
        request: Request<RestoreCollectionSnapshotRequest>,
    ) -> RpcResult<RestoreCollectionSnapshotResponse> {
        let CallContext { call, message, .. } = CallContext::from_request(request)?;
        to_grpc(self.restore(&call, message).await.map(|job_id| RestoreCollectionSnapshotResponse { job_id }))
    }

    async fn export_collection_snapshot(
        &self,
        request: Request<ExportCollectionSnapshotRequest>,
    ) -> RpcResult<ExportCollectionSnapshotResponse> {
        let CallContext { call, message, .. } = CallContext::from_request(request)?;
        to_grpc(self.export(&call, message).await.map(|job_id| ExportCollectionSnapshotResponse { job_id }))
    }

    async fn restore_bundle(
        &self,
        request: Request<RestoreBundleRequest>,
    ) -> RpcResult<RestoreCollectionSnapshotResponse> {
        let CallContext { call, message, .. } = CallContext::from_request(request)?;
        let target = (message.new_db_name.as_str(), message.new_collection.as_str());
        let job_id = self.0.begin_bundle_restore(&call, &message.metadata_uri, "", target).await;
        to_grpc(job_id.map(|job_id| RestoreCollectionSnapshotResponse { job_id }))
    }

    async fn list_restore_jobs(&self, request: Request<Filter>) -> RpcResult<ListRestoreJobsResponse> {
        self.read(request, list_jobs).await
    }

    async fn describe_collection_history(
        &self,
        request: Request<CollectionHistoryRequest>,
    ) -> RpcResult<CollectionHistory> {
        let CallContext { call, message, .. } = CallContext::from_request(request)?;
        to_grpc(self.0.describe_history(&call, message).await)
    }

    async fn preview_restore(&self, request: Request<RestoreCollectionRequest>) -> RpcResult<RestorePreview> {
        let CallContext { call, message, .. } = CallContext::from_request(request)?;
        to_grpc(self.0.preview_restore(&call, message).await)
    }

    async fn restore_collection(
        &self,
        request: Request<RestoreCollectionRequest>,
    ) -> RpcResult<RestoreCollectionResponse> {
        let CallContext { call, message, .. } = CallContext::from_request(request)?;
        to_grpc(self.0.restore_moment(&call, message).await)
    }
}

fn resolve_collection(view: &View<'_>, snapshot: &SnapshotName) -> Result<i64, CallError> {
    page::collection_id(view, database_or_default(&snapshot.db_name), &snapshot.collection)
}

fn list(view: &View<'_>, filter: &Filter) -> Result<ListCollectionSnapshotsResponse, CallError> {
    let snapshots = SnapshotView::new(view.as_ref());
    let ids = snapshots.ids(page::scope(view, filter)?.0)?;
    let keys = |after: Option<Cursor>, limit: usize| {
        let remaining = ids.iter().map(|id| (0, *id)).filter(|key| Some(*key) > after);
        Ok(remaining.take(limit).collect())
    };
    let page = page::read(filter, keys, |(_, id)| snapshots.get(id)?.map(|row| to_proto(view, row)).transpose())?;
    Ok(ListCollectionSnapshotsResponse { next: page.next_token(), snapshots: page.rows })
}

fn describe(view: &View<'_>, request: &SnapshotName) -> Result<DescribeCollectionSnapshotResponse, CallError> {
    let row = calls::find_ready(view, resolve_collection(view, request)?, &request.name)?;
    let definition = SnapshotView::new(view.as_ref()).definition(row.id)?;
    Ok(DescribeCollectionSnapshotResponse {
        snapshot: Some(to_proto(view, row)?),
        partitions: definition.partitions.into_iter().map(|partition| partition.name).collect(),
        indexes: definition.indexes.into_iter().map(|index| index.name).collect(),
    })
}

fn to_proto(view: &View<'_>, row: store::CollectionSnapshot) -> io::Result<CollectionSnapshot> {
    let state = if row.is_ready() {
        if view.collection_by_id(row.collection_id)?.is_some() { "ready" } else { "orphaned" }
    } else if row.is_reading() {
        "reading"
    } else if row.is_flushing() {
        "flushing"
    } else {
        "taking"
    };
    // The snapshot contains all inserts and deletes from before this time.
    let complete_until_ms = physical_ms(row.complete_until_ts());
    let (database, collection) = current_names(view, row.collection_id, (row.database, row.collection))?;
    let store::SnapshotSize { segments, rows, bytes } = row.size.unwrap_or_default();
    let pin =
        |pin: &store::SnapshotPin| SnapshotPin { id: pin.id, expires_ms: pin.expires_ms, of_restore: pin.of_restore };
    Ok(CollectionSnapshot {
        name: row.name,
        id: row.id,
        database,
        collection,
        collection_id: row.collection_id,
        state: state.to_owned(),
        description: row.description,
        created_ms: row.created_ms,
        complete_until_ms,
        protected_until_ms: row.protected_until_ms,
        segments,
        rows,
        bytes,
        pins: row.pins.iter().map(pin).collect(),
    })
}

fn list_jobs(view: &View<'_>, filter: &Filter) -> Result<ListRestoreJobsResponse, CallError> {
    let snapshots = SnapshotView::new(view.as_ref());
    let (collection_id, _) = page::scope(view, filter)?;
    let keys = |after: Option<Cursor>, limit: usize| {
        Ok(snapshots.jobs(after.map(|(_, id)| id), limit)?.iter().map(|job| (0, job.id)).collect())
    };
    let load = |(_, id): Cursor| {
        // A restore job has the same id as the collection that it creates.
        let job = snapshots.job(id)?.filter(|_| collection_id.is_none_or(|collection_id| collection_id == id));
        job.map(|job| job_to_proto(view, job)).transpose()
    };
    let page = page::read(filter, keys, load)?;
    let mut exports = if filter.after.is_empty() { snapshots.exports()? } else { Vec::new() };
    exports.retain(|job| collection_id.is_none_or(|id| id == job.collection_id));
    let exports = exports.into_iter().map(|job| export_to_proto(view, job)).collect::<io::Result<_>>()?;
    Ok(ListRestoreJobsResponse { next: page.next_token(), jobs: page.rows, exports })
}

fn export_to_proto(view: &View<'_>, job: store::ExportJob) -> io::Result<ExportJob> {
    let state = job.stage().as_str_name().trim_start_matches("EXPORT_STAGE_").to_lowercase();
    let metadata_uri = metadata_uri(&job);
    let (database, collection) = current_names(view, job.collection_id, (job.database, job.collection))?;
    Ok(ExportJob {
        id: job.id,
        snapshot: job.snapshot_name,
        database,
        collection,
        state,
        reason: job.reason,
        metadata_uri,
        files: job.files,
        copied_files: job.copied_files,
        created_ms: job.begun_ms,
        ended_ms: job.ended_ms,
    })
}

fn job_to_proto(view: &View<'_>, job: store::RestoreJob) -> io::Result<RestoreJob> {
    let state = job.stage().as_str_name().trim_start_matches("RESTORE_STAGE_").to_lowercase();
    let (database, collection) = current_names(view, job.id, (job.database, job.collection))?;
    Ok(RestoreJob {
        id: job.id,
        snapshot: job.snapshot_name,
        database,
        collection,
        state,
        reason: job.reason,
        segments: job.segments,
        copied_segments: job.copied_segments,
        created_ms: job.begun_ms,
        at_ms: job.at_ms,
        ended_ms: job.ended_ms,
    })
}
