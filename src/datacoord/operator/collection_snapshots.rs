//! The operators' service for snapshots of collections (`proto/roost/data_snapshot.proto`).

use std::io;

use roost_core::client::data::collection_snapshots_server::CollectionSnapshots;
use roost_core::client::data::*;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::{CallError, grpc};
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::pb::store;
use roost_core::rpc::handler::CallContext;
use roost_core::state::collection_snapshot::{CreateSnapshot, SnapshotCommand, SnapshotView};
use roost_core::state::name::{collection_name, database_or_default};
use roost_core::state::{View, physical_ms};
use tonic::Request;

use super::Answer;
use super::page::{self, Cursor};
use crate::DataCoord;
use crate::collection_snapshot::{calls, present_names};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct SnapshotService(pub(crate) DataCoord);

impl SnapshotService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.data.v1.CollectionSnapshots",
        api: Api::Internal,
        rows: &[
            Row::here("ListCollectionSnapshots").unaudited().viewer(),
            Row::here("DescribeCollectionSnapshot").unaudited().viewer(),
            Row::log("CreateCollectionSnapshot").operator(),
            Row::log("DropCollectionSnapshot"),
            Row::log("UnpinCollectionSnapshot"),
            Row::log("RestoreCollectionSnapshot"),
            Row::here("ListRestoreJobs").unaudited().viewer(),
        ],
    };

    async fn read<Q: Send + 'static, A: Send + 'static>(
        &self,
        request: Request<Q>,
        read: fn(&View<'_>, &Q) -> Result<A, CallError>,
    ) -> Answer<A> {
        let (call, asked) = (Call::of(&request)?, request.into_inner());
        grpc(self.0.metastore.list(&call, move |view| read(view, &asked)).await)
    }

    async fn collection_id(&self, call: &Call, snapshot: &SnapshotName) -> Result<i64, CallError> {
        self.0.check_snapshot_name(database_or_default(&snapshot.db_name), &snapshot.collection, &snapshot.name)?;
        owner(&self.0.metastore.view(call).await?, snapshot)
    }

    async fn create(&self, call: &Call, asked: CreateCollectionSnapshotRequest) -> Result<SnapshotChanged, CallError> {
        let (snapshot, description) = (asked.snapshot.unwrap_or_default(), asked.description);
        let protection_ms = calls::protection_ms(asked.protection_seconds)?;
        let collection_id = self.collection_id(call, &snapshot).await?;
        let command = CreateSnapshot { collection_id, name: snapshot.name, description, protection_ms };
        self.0.take_snapshot(call, command).await.map(|()| SnapshotChanged { changed: true })
    }

    async fn remove(&self, call: &Call, snapshot: SnapshotName) -> Result<SnapshotChanged, CallError> {
        let collection_id = self.collection_id(call, &snapshot).await?;
        let command = SnapshotCommand::Drop { collection_id, name: snapshot.name };
        Ok(SnapshotChanged { changed: self.0.release_snapshot(call, command).await? })
    }

    async fn restore(&self, call: &Call, asked: RestoreCollectionSnapshotRequest) -> Result<i64, CallError> {
        let snapshot = asked.snapshot.unwrap_or_default();
        collection_name(&asked.new_collection)?;
        let collection_id = self.collection_id(call, &snapshot).await?;
        self.0.begin_restore(call, (collection_id, &snapshot.name), (&asked.new_db_name, &asked.new_collection)).await
    }
}

#[tonic::async_trait]
impl CollectionSnapshots for SnapshotService {
    async fn list_collection_snapshots(&self, request: Request<Filter>) -> Answer<ListCollectionSnapshotsResponse> {
        self.read(request, list).await
    }

    async fn describe_collection_snapshot(
        &self,
        request: Request<SnapshotName>,
    ) -> Answer<DescribeCollectionSnapshotResponse> {
        self.read(request, describe).await
    }

    async fn create_collection_snapshot(
        &self,
        request: Request<CreateCollectionSnapshotRequest>,
    ) -> Answer<SnapshotChanged> {
        let CallContext { call, message, .. } = CallContext::of(request)?;
        grpc(self.create(&call, message).await)
    }

    async fn drop_collection_snapshot(&self, request: Request<SnapshotName>) -> Answer<SnapshotChanged> {
        let CallContext { call, message, .. } = CallContext::of(request)?;
        grpc(self.remove(&call, message).await)
    }

    async fn unpin_collection_snapshot(
        &self,
        request: Request<UnpinCollectionSnapshotRequest>,
    ) -> Answer<SnapshotChanged> {
        let CallContext { call, message, .. } = CallContext::of(request)?;
        let changed = self.0.release_snapshot(&call, SnapshotCommand::Unpin { pin: message.pin_id }).await;
        grpc(changed.map(|changed| SnapshotChanged { changed }))
    }

    async fn restore_collection_snapshot(
        &self,
        request: Request<RestoreCollectionSnapshotRequest>,
    ) -> Answer<RestoreCollectionSnapshotResponse> {
        let CallContext { call, message, .. } = CallContext::of(request)?;
        grpc(self.restore(&call, message).await.map(|job_id| RestoreCollectionSnapshotResponse { job_id }))
    }

    async fn list_restore_jobs(&self, request: Request<Filter>) -> Answer<ListRestoreJobsResponse> {
        self.read(request, jobs).await
    }
}

fn owner(view: &View<'_>, snapshot: &SnapshotName) -> Result<i64, CallError> {
    page::collection_id(view, database_or_default(&snapshot.db_name), &snapshot.collection)
}

fn list(view: &View<'_>, filter: &Filter) -> Result<ListCollectionSnapshotsResponse, CallError> {
    let snapshots = SnapshotView::new(view.as_ref());
    let ids = snapshots.ids(page::scope(view, filter)?.0)?;
    let keys = |after: Option<Cursor>, limit: usize| {
        let later = ids.iter().map(|id| (0, *id)).filter(|key| Some(*key) > after);
        Ok(later.take(limit).collect())
    };
    let page = page::read(filter, keys, |(_, id)| snapshots.get(id)?.map(|row| line(view, row)).transpose())?;
    Ok(ListCollectionSnapshotsResponse { next: page.next(), snapshots: page.rows })
}

fn describe(view: &View<'_>, asked: &SnapshotName) -> Result<DescribeCollectionSnapshotResponse, CallError> {
    let row = calls::find(view, owner(view, asked)?, &asked.name)?;
    let definition = SnapshotView::new(view.as_ref()).definition(row.id)?;
    Ok(DescribeCollectionSnapshotResponse {
        snapshot: Some(line(view, row)?),
        partitions: definition.partitions.into_iter().map(|partition| partition.name).collect(),
        indexes: definition.indexes.into_iter().map(|index| index.name).collect(),
    })
}

fn line(view: &View<'_>, row: store::CollectionSnapshot) -> io::Result<CollectionSnapshot> {
    let state = match (row.is_ready(), view.collection_by_id(row.collection_id)?) {
        (false, _) => "taking",
        (true, Some(_)) => "ready",
        (true, None) => "orphaned",
    };
    let complete_until_ms = physical_ms(row.complete_until_ts());
    let (database, collection) = present_names(view, row.collection_id, (row.database, row.collection))?;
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

fn jobs(view: &View<'_>, filter: &Filter) -> Result<ListRestoreJobsResponse, CallError> {
    let (snapshots, (only, _)) = (SnapshotView::new(view.as_ref()), page::scope(view, filter)?);
    let keys = |after: Option<Cursor>, limit: usize| {
        Ok(snapshots.jobs(after.map(|(_, id)| id), limit)?.iter().map(|job| (0, job.id)).collect())
    };
    let show = |(_, id): Cursor| {
        let job = snapshots.job(id)?.filter(|_| only.is_none_or(|only| only == id));
        job.map(|job| job_line(view, job)).transpose()
    };
    let page = page::read(filter, keys, show)?;
    Ok(ListRestoreJobsResponse { next: page.next(), jobs: page.rows })
}

fn job_line(view: &View<'_>, job: store::RestoreJob) -> io::Result<RestoreJob> {
    let state = job.stage().as_str_name().trim_start_matches("RESTORE_STAGE_").to_lowercase();
    let (database, collection) = present_names(view, job.id, (job.database, job.collection))?;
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
        ended_ms: job.ended_ms,
    })
}
