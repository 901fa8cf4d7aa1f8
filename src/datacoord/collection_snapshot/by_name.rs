//! Collection snapshot RPCs from clients, which name the collection. Checks run in the same order as in Milvus' proxy.

use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::lookup::{require_collection, require_database};
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::access::names;
use roost_state_machine::error::{Rejection, ok_status};
use roost_state_machine::pb::milvus::{
    CreateSnapshotRequest, DescribeSnapshotRequest, DescribeSnapshotResponse, DropSnapshotRequest,
    GetRestoreSnapshotStateRequest, GetRestoreSnapshotStateResponse, ListRestoreSnapshotJobsRequest,
    ListRestoreSnapshotJobsResponse, ListSnapshotsRequest, ListSnapshotsResponse, PinSnapshotDataRequest,
    PinSnapshotDataResponse, RestoreSnapshotInfo, RestoreSnapshotRequest, RestoreSnapshotResponse,
    UnpinSnapshotDataRequest,
};
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::name::check_collection as check_collection_name;
use roost_state_machine::state::data::collection_snapshot::{
    CreateSnapshot, DropSnapshot, SnapshotView, UnpinSnapshot,
};

use super::calls::{self, RestoreProgress};
use crate::DataCoord;

fn require_non_empty(value: &str, field: &str, method: &str) -> Result<(), Rejection> {
    if value.is_empty() { Err(Rejection::missing(format!("{field} is required for {method}"))) } else { Ok(()) }
}

impl DataCoord {
    /// Validates a snapshot name. The name of an existing snapshot is always accepted.
    pub(crate) fn check_snapshot_name(&self, database: &str, collection: &str, name: &str) -> Result<(), Rejection> {
        names::unless_exists(names::validate_snapshot(name, &self.metastore.config().limits), &self.metastore, |view| {
            let collection_id = require_collection(view, database, collection)?.id;
            Ok(SnapshotView::new(view.as_ref()).get_by_name(collection_id, name)?.is_some())
        })
    }

    pub async fn create_snapshot_by_name(&self, request: &CallContext<CreateSnapshotRequest>) -> Result<(), CallError> {
        let CreateSnapshotRequest { name, description, db_name, collection_name, .. } = request.message.clone();
        names::validate_snapshot(&name, &self.metastore.config().limits)?;
        let protection_ms = calls::protection_ms(request.message.compaction_protection_seconds)?;
        let collection_id = self.collection(request, &db_name, &collection_name).await?.id;
        self.take_snapshot(&request.call, CreateSnapshot { collection_id, name, description, protection_ms }).await
    }

    pub async fn drop_snapshot_by_name(&self, request: &CallContext<DropSnapshotRequest>) -> Result<(), CallError> {
        let DropSnapshotRequest { name, db_name, collection_name, .. } = request.message.clone();
        self.check_snapshot_name(request.database(&db_name), &collection_name, &name)?;
        require_non_empty(&collection_name, "collection_name", "drop snapshot")?;
        let collection_id = self.collection(request, &db_name, &collection_name).await?.id;
        self.drop_or_unpin(&request.call, DropSnapshot { collection_id, name }).await.map(drop)
    }

    pub async fn list_snapshots_by_name(
        &self,
        request: &CallContext<ListSnapshotsRequest>,
    ) -> Result<ListSnapshotsResponse, CallError> {
        let database = request.database(&request.message.db_name).to_owned();
        let name = request.message.collection_name.clone();
        let read = move |view: &View<'_>| {
            require_database(view, &database)?;
            require_non_empty(&name, "collection_name", "ListSnapshots")?;
            calls::list_ready(view, Some(require_collection(view, &database, &name)?.id))
        };
        let snapshots = self.metastore.list(&request.call, read).await?.into_iter().map(|row| row.name).collect();
        Ok(ListSnapshotsResponse { status: Some(ok_status()), snapshots })
    }

    pub async fn describe_snapshot_by_name(
        &self,
        request: &CallContext<DescribeSnapshotRequest>,
    ) -> Result<DescribeSnapshotResponse, CallError> {
        let DescribeSnapshotRequest { name, db_name, collection_name, .. } = &request.message;
        self.check_snapshot_name(request.database(db_name), collection_name, name)?;
        require_non_empty(collection_name, "collection_name", "describe snapshot")?;
        let view = self.metastore.view(&request.call).await?;
        let collection = require_collection(&view, request.database(db_name), collection_name)?;
        let row = calls::find_ready(&view, collection.id, name)?;
        let partitions = SnapshotView::new(view.as_ref()).definition(row.id)?.partitions;
        Ok(DescribeSnapshotResponse {
            status: Some(ok_status()),
            s3_location: self.snapshot_location(row.collection_id, row.id),
            create_ts: row.complete_until_ts().cast_signed(),
            name: row.name,
            description: row.description,
            collection_name: collection.name,
            partition_names: partitions.into_iter().map(|partition| partition.name).collect(),
        })
    }

    pub async fn restore_snapshot_by_name(
        &self,
        request: &CallContext<RestoreSnapshotRequest>,
    ) -> Result<RestoreSnapshotResponse, CallError> {
        let RestoreSnapshotRequest { name, db_name, collection_name, target_db_name, target_collection_name, .. } =
            &request.message;
        self.check_snapshot_name(request.database(db_name), collection_name, name)?;
        require_non_empty(collection_name, "collection_name", "restore snapshot")?;
        require_non_empty(target_collection_name, "target_collection_name", "restore snapshot")?;
        check_collection_name(target_collection_name)?;
        if request.message.rewrite_data {
            let detail = "Roost does not support rewrite_data in the restore of a snapshot".to_owned();
            return Err(Rejection::Unimplemented { detail }.into());
        }
        let collection_id = self.collection(request, db_name, collection_name).await?.id;
        let job_id =
            self.begin_restore(&request.call, (collection_id, name), (target_db_name, target_collection_name)).await?;
        Ok(RestoreSnapshotResponse { status: Some(ok_status()), job_id })
    }

    pub async fn restore_state_by_name(
        &self,
        request: &CallContext<GetRestoreSnapshotStateRequest>,
    ) -> Result<GetRestoreSnapshotStateResponse, CallError> {
        let view = self.metastore.view(&request.call).await?;
        let info = job_info(&view, calls::find_job(&view, request.message.job_id)?)?;
        Ok(GetRestoreSnapshotStateResponse { status: Some(ok_status()), info: Some(info) })
    }

    pub async fn restore_jobs_by_name(
        &self,
        request: &CallContext<ListRestoreSnapshotJobsRequest>,
    ) -> Result<ListRestoreSnapshotJobsResponse, CallError> {
        let database = request.database(&request.message.db_name).to_owned();
        let name = request.message.collection_name.clone();
        let read = move |view: &View<'_>| {
            let database_id = require_database(view, &database)?.id;
            let collection_id = if name.is_empty() { 0 } else { require_collection(view, &database, &name)?.id };
            let jobs = calls::list_jobs(view, collection_id, database_id)?;
            Ok(jobs.into_iter().map(|job| job_info(view, job)).collect::<io::Result<_>>()?)
        };
        let jobs = self.metastore.list(&request.call, read).await?;
        Ok(ListRestoreSnapshotJobsResponse { status: Some(ok_status()), jobs })
    }

    pub async fn pin_snapshot_by_name(
        &self,
        request: &CallContext<PinSnapshotDataRequest>,
    ) -> Result<PinSnapshotDataResponse, CallError> {
        let PinSnapshotDataRequest { name, db_name, collection_name, ttl_seconds, .. } = &request.message;
        self.check_snapshot_name(request.database(db_name), collection_name, name)?;
        require_non_empty(collection_name, "collection_name", "pin snapshot data")?;
        let ttl_ms = calls::pin_ttl_ms(*ttl_seconds)?;
        let collection_id = self.collection(request, db_name, collection_name).await?.id;
        let pin_id = self.pin(&request.call, collection_id, name, ttl_ms).await?;
        Ok(PinSnapshotDataResponse { status: Some(ok_status()), pin_id })
    }

    pub async fn unpin_snapshot_for_client(
        &self,
        request: &CallContext<UnpinSnapshotDataRequest>,
    ) -> Result<(), CallError> {
        match request.message.pin_id {
            0 => Err(Rejection::missing("pin_id is required for unpin snapshot data").into()),
            pin => self.drop_or_unpin(&request.call, UnpinSnapshot { pin }).await.map(drop),
        }
    }
}

/// Returns the database name and the collection name, or `last_known` if the collection no longer exists.
pub(crate) fn current_names(view: &View<'_>, id: i64, last_known: (String, String)) -> io::Result<(String, String)> {
    let Some(row) = view.collection_by_id(id)? else { return Ok(last_known) };
    Ok((view.database_by_id(row.database_id)?.unwrap_or_default().name, row.name))
}

fn job_info(view: &View<'_>, job: store::RestoreJob) -> io::Result<RestoreSnapshotInfo> {
    let RestoreProgress { state, percent, elapsed_ms } = RestoreProgress::from_job(&job);
    let (db_name, collection_name) = current_names(view, job.id, (job.database, job.collection))?;
    Ok(RestoreSnapshotInfo {
        job_id: job.id,
        snapshot_name: job.snapshot_name,
        db_name,
        collection_name,
        state: state.into(),
        progress: percent,
        reason: job.reason,
        start_time: job.begun_ms,
        time_cost: elapsed_ms,
    })
}
