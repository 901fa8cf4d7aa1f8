//! The calls of clients, with the checks of Milvus' proxy in its order.

use std::io;

use roost_core::access::names;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::lookup::{existing, named_collection};
use roost_core::error::{Rejection, ok_status};
use roost_core::pb::milvus::{
    CreateSnapshotRequest, DescribeSnapshotRequest, DescribeSnapshotResponse, DropSnapshotRequest,
    GetRestoreSnapshotStateRequest, GetRestoreSnapshotStateResponse, ListRestoreSnapshotJobsRequest,
    ListRestoreSnapshotJobsResponse, ListSnapshotsRequest, ListSnapshotsResponse, PinSnapshotDataRequest,
    PinSnapshotDataResponse, RestoreSnapshotInfo, RestoreSnapshotRequest, RestoreSnapshotResponse,
    UnpinSnapshotDataRequest,
};
use roost_core::pb::store;
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;
use roost_core::state::collection_snapshot::{CreateSnapshot, SnapshotCommand, SnapshotView};
use roost_core::state::name::collection_name as check_collection_name;

use super::calls::{self, Standing};
use crate::DataCoord;

fn required(value: &str, field: &str, call: &str) -> Result<(), Rejection> {
    if value.is_empty() { Err(Rejection::missing(format!("{field} is required for {call}"))) } else { Ok(()) }
}

impl DataCoord {
    /// Checks the name by which a call refers to a snapshot.
    pub(crate) fn check_snapshot_name(&self, database: &str, collection: &str, name: &str) -> Result<(), Rejection> {
        names::unless_existing(names::snapshot(name, &self.metastore.config().limits), &self.metastore, |view| {
            let collection_id = named_collection(view, database, collection)?.id;
            Ok(SnapshotView::new(view.as_ref()).named(collection_id, name)?.is_some())
        })
    }

    pub async fn create_snapshot_named(&self, asked: &CallContext<CreateSnapshotRequest>) -> Result<(), CallError> {
        let CreateSnapshotRequest { name, description, db_name, collection_name, .. } = asked.message.clone();
        names::snapshot(&name, &self.metastore.config().limits)?;
        let protection_ms = calls::protection_ms(asked.message.compaction_protection_seconds)?;
        let collection_id = self.collection(asked, &db_name, &collection_name).await?.id;
        self.take_snapshot(&asked.call, CreateSnapshot { collection_id, name, description, protection_ms }).await
    }

    pub async fn drop_snapshot_named(&self, asked: &CallContext<DropSnapshotRequest>) -> Result<(), CallError> {
        let DropSnapshotRequest { name, db_name, collection_name, .. } = asked.message.clone();
        self.check_snapshot_name(asked.database(&db_name), &collection_name, &name)?;
        required(&collection_name, "collection_name", "drop snapshot")?;
        let collection_id = self.collection(asked, &db_name, &collection_name).await?.id;
        self.release_snapshot(&asked.call, SnapshotCommand::Drop { collection_id, name }).await.map(drop)
    }

    pub async fn list_snapshots_named(
        &self,
        asked: &CallContext<ListSnapshotsRequest>,
    ) -> Result<ListSnapshotsResponse, CallError> {
        let (database, name) =
            (asked.database(&asked.message.db_name).to_owned(), asked.message.collection_name.clone());
        let listing = move |view: &View<'_>| {
            existing(view, &database)?;
            required(&name, "collection_name", "ListSnapshots")?;
            calls::ready(view, Some(named_collection(view, &database, &name)?.id))
        };
        let snapshots = self.metastore.list(&asked.call, listing).await?.into_iter().map(|row| row.name).collect();
        Ok(ListSnapshotsResponse { status: Some(ok_status()), snapshots })
    }

    pub async fn describe_snapshot_named(
        &self,
        asked: &CallContext<DescribeSnapshotRequest>,
    ) -> Result<DescribeSnapshotResponse, CallError> {
        let DescribeSnapshotRequest { name, db_name, collection_name, .. } = &asked.message;
        self.check_snapshot_name(asked.database(db_name), collection_name, name)?;
        required(collection_name, "collection_name", "describe snapshot")?;
        let view = self.metastore.view(&asked.call).await?;
        let collection = named_collection(&view, asked.database(db_name), collection_name)?;
        let row = calls::find(&view, collection.id, name)?;
        let partitions = SnapshotView::new(view.as_ref()).definition(row.id)?.partitions;
        Ok(DescribeSnapshotResponse {
            status: Some(ok_status()),
            create_ts: row.complete_until_ts().cast_signed(),
            name: row.name,
            description: row.description,
            collection_name: collection.name,
            partition_names: partitions.into_iter().map(|partition| partition.name).collect(),
        })
    }

    pub async fn restore_snapshot_named(
        &self,
        asked: &CallContext<RestoreSnapshotRequest>,
    ) -> Result<RestoreSnapshotResponse, CallError> {
        let RestoreSnapshotRequest { name, db_name, collection_name, target_db_name, target_collection_name, .. } =
            &asked.message;
        self.check_snapshot_name(asked.database(db_name), collection_name, name)?;
        required(collection_name, "collection_name", "restore snapshot")?;
        required(target_collection_name, "target_collection_name", "restore snapshot")?;
        check_collection_name(target_collection_name)?;
        if asked.message.rewrite_data {
            let detail = "Roost does not support rewrite_data in the restore of a snapshot".to_owned();
            return Err(Rejection::Unimplemented { detail }.into());
        }
        let collection_id = self.collection(asked, db_name, collection_name).await?.id;
        let job_id =
            self.begin_restore(&asked.call, (collection_id, name), (target_db_name, target_collection_name)).await?;
        Ok(RestoreSnapshotResponse { status: Some(ok_status()), job_id })
    }

    pub async fn restore_state_named(
        &self,
        asked: &CallContext<GetRestoreSnapshotStateRequest>,
    ) -> Result<GetRestoreSnapshotStateResponse, CallError> {
        let view = self.metastore.view(&asked.call).await?;
        let info = job_info(&view, calls::job(&view, asked.message.job_id)?)?;
        Ok(GetRestoreSnapshotStateResponse { status: Some(ok_status()), info: Some(info) })
    }

    pub async fn restore_jobs_named(
        &self,
        asked: &CallContext<ListRestoreSnapshotJobsRequest>,
    ) -> Result<ListRestoreSnapshotJobsResponse, CallError> {
        let (database, name) =
            (asked.database(&asked.message.db_name).to_owned(), asked.message.collection_name.clone());
        let listing = move |view: &View<'_>| {
            let database_id = existing(view, &database)?.id;
            let collection_id = if name.is_empty() { 0 } else { named_collection(view, &database, &name)?.id };
            let jobs = calls::jobs(view, collection_id, database_id)?;
            Ok(jobs.into_iter().map(|job| job_info(view, job)).collect::<io::Result<_>>()?)
        };
        let jobs = self.metastore.list(&asked.call, listing).await?;
        Ok(ListRestoreSnapshotJobsResponse { status: Some(ok_status()), jobs })
    }

    pub async fn pin_snapshot_named(
        &self,
        asked: &CallContext<PinSnapshotDataRequest>,
    ) -> Result<PinSnapshotDataResponse, CallError> {
        let PinSnapshotDataRequest { name, db_name, collection_name, ttl_seconds, .. } = &asked.message;
        self.check_snapshot_name(asked.database(db_name), collection_name, name)?;
        required(collection_name, "collection_name", "pin snapshot data")?;
        let for_ms = calls::pin_ms(*ttl_seconds)?;
        let collection_id = self.collection(asked, db_name, collection_name).await?.id;
        let pin_id = self.pin(&asked.call, collection_id, name, for_ms).await?;
        Ok(PinSnapshotDataResponse { status: Some(ok_status()), pin_id })
    }

    pub async fn unpin_snapshot_named(&self, asked: &CallContext<UnpinSnapshotDataRequest>) -> Result<(), CallError> {
        match asked.message.pin_id {
            0 => Err(Rejection::missing("pin_id is required for unpin snapshot data").into()),
            pin => self.release_snapshot(&asked.call, SnapshotCommand::Unpin { pin }).await.map(drop),
        }
    }
}

/// Returns the names of a collection's database and of the collection, or else the last known ones.
pub(crate) fn present_names(view: &View<'_>, id: i64, known: (String, String)) -> io::Result<(String, String)> {
    let Some(row) = view.collection_by_id(id)? else { return Ok(known) };
    Ok((view.database_by_id(row.database_id)?.unwrap_or_default().name, row.name))
}

fn job_info(view: &View<'_>, job: store::RestoreJob) -> io::Result<RestoreSnapshotInfo> {
    let Standing { state, percent, took_ms } = Standing::of(&job);
    let (db_name, collection_name) = present_names(view, job.id, (job.database, job.collection))?;
    Ok(RestoreSnapshotInfo {
        job_id: job.id,
        snapshot_name: job.snapshot_name,
        db_name,
        collection_name,
        state: state.into(),
        progress: percent,
        reason: job.reason,
        start_time: job.begun_ms,
        time_cost: took_ms,
    })
}
