//! Collection snapshot RPCs from proxies, which identify collections by id. A restore job shares its target's id.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::{Rejection, ok_status};
use roost_state_machine::pb::data::{
    CollectionDescription, CreateSnapshotRequest, DescribeSnapshotRequest, DescribeSnapshotResponse,
    DropSnapshotRequest, GetRestoreSnapshotStateRequest, GetRestoreSnapshotStateResponse,
    ListRestoreSnapshotJobsRequest, ListRestoreSnapshotJobsResponse, ListSnapshotsRequest, ListSnapshotsResponse,
    PinSnapshotDataRequest, PinSnapshotDataResponse, RestoreSnapshotInfo, RestoreSnapshotRequest,
    RestoreSnapshotResponse, SnapshotInfo, SnapshotState, UnpinSnapshotDataRequest,
};
use roost_state_machine::pb::store;
use roost_state_machine::state::data::collection_snapshot::{
    CreateSnapshot, DropSnapshot, SnapshotView, UnpinSnapshot,
};
use roost_state_machine::state::to_pairs;

use super::calls::{self, RestoreProgress};
use crate::{DataCoord, to_index_info};

impl DataCoord {
    pub(crate) async fn create_snapshot_by_id(
        &self,
        request: &CallContext<CreateSnapshotRequest>,
    ) -> Result<(), CallError> {
        let CreateSnapshotRequest { name, description, collection_id, compaction_protection_seconds, .. } =
            request.message.clone();
        let protection_ms = calls::protection_ms(compaction_protection_seconds)?;
        self.take_snapshot(&request.call, CreateSnapshot { collection_id, name, description, protection_ms }).await
    }

    pub(crate) async fn drop_snapshot_by_id(
        &self,
        request: &CallContext<DropSnapshotRequest>,
    ) -> Result<(), CallError> {
        let DropSnapshotRequest { name, collection_id, .. } = request.message.clone();
        self.drop_or_unpin(&request.call, DropSnapshot { collection_id, name }).await.map(drop)
    }

    pub(crate) async fn list_snapshots_by_id(
        &self,
        request: &CallContext<ListSnapshotsRequest>,
    ) -> Result<ListSnapshotsResponse, CallError> {
        // Milvus ignores the database, which proxies send only with a collection.
        let ListSnapshotsRequest { collection_id, partition_id, .. } = request.message;
        let collection_id = Some(collection_id).filter(|id| *id > 0);
        let mut rows = self.metastore.list(&request.call, move |view| calls::list_ready(view, collection_id)).await?;
        rows.retain(|row| partition_id <= 0 || row.partitions.contains(&partition_id));
        Ok(ListSnapshotsResponse {
            status: Some(ok_status()),
            snapshots: rows.into_iter().map(|row| row.name).collect(),
        })
    }

    pub(crate) async fn describe_snapshot_by_id(
        &self,
        request: &CallContext<DescribeSnapshotRequest>,
    ) -> Result<DescribeSnapshotResponse, CallError> {
        let view = self.metastore.view(&request.call).await?;
        let row = calls::find_ready(&view, request.message.collection_id, &request.message.name)?;
        let mut response = DescribeSnapshotResponse { status: Some(ok_status()), ..Default::default() };
        if request.message.include_collection_info {
            let store::SnapshotDefinition { collection, partitions, indexes } =
                SnapshotView::new(view.as_ref()).definition(row.id)?;
            response.collection_info = Some(describe_collection(collection.unwrap_or_default(), partitions)?);
            response.index_infos = indexes.into_iter().map(to_index_info).collect();
        }
        let location = self.snapshot_location(row.collection_id, row.id);
        response.snapshot_info = Some(snapshot_info(row, location));
        Ok(response)
    }

    pub(crate) async fn restore_snapshot_by_id(
        &self,
        ctx: &CallContext<RestoreSnapshotRequest>,
    ) -> Result<RestoreSnapshotResponse, CallError> {
        let request = &ctx.message;
        let target = (request.target_db_name.as_str(), request.target_collection_name.as_str());
        if request.external {
            let id = self
                .begin_bundle_restore(&ctx.call, &request.snapshot_s3_location, &request.external_spec, target)
                .await?;
            return Ok(RestoreSnapshotResponse { status: Some(ok_status()), job_id: id, collection_id: id });
        }
        if request.name.is_empty() {
            return Err(Rejection::missing("snapshot name is required").into());
        }
        if request.target_collection_name.is_empty() {
            return Err(Rejection::missing("target collection name is required").into());
        }
        let id = self.begin_restore(&ctx.call, (request.source_collection_id, &request.name), target).await?;
        Ok(RestoreSnapshotResponse { status: Some(ok_status()), job_id: id, collection_id: id })
    }

    pub(crate) async fn restore_state_by_id(
        &self,
        request: &CallContext<GetRestoreSnapshotStateRequest>,
    ) -> Result<GetRestoreSnapshotStateResponse, CallError> {
        let job = calls::find_job(&self.metastore.view(&request.call).await?, request.message.job_id)?;
        Ok(GetRestoreSnapshotStateResponse { status: Some(ok_status()), info: Some(job_info(job)) })
    }

    pub(crate) async fn restore_jobs_by_id(
        &self,
        request: &CallContext<ListRestoreSnapshotJobsRequest>,
    ) -> Result<ListRestoreSnapshotJobsResponse, CallError> {
        let ListRestoreSnapshotJobsRequest { collection_id, db_id, .. } = request.message;
        let jobs = self.metastore.list(&request.call, move |view| calls::list_jobs(view, collection_id, db_id)).await?;
        Ok(ListRestoreSnapshotJobsResponse {
            status: Some(ok_status()),
            jobs: jobs.into_iter().map(job_info).collect(),
        })
    }

    pub(crate) async fn pin_snapshot_by_id(
        &self,
        request: &CallContext<PinSnapshotDataRequest>,
    ) -> Result<PinSnapshotDataResponse, CallError> {
        let PinSnapshotDataRequest { name, collection_id, ttl_seconds, .. } = &request.message;
        let pin_id = self.pin(&request.call, *collection_id, name, calls::pin_ttl_ms(*ttl_seconds)?).await?;
        Ok(PinSnapshotDataResponse { status: Some(ok_status()), pin_id })
    }

    pub(crate) async fn unpin_snapshot_by_id(
        &self,
        request: &CallContext<UnpinSnapshotDataRequest>,
    ) -> Result<(), CallError> {
        self.drop_or_unpin(&request.call, UnpinSnapshot { pin: request.message.pin_id }).await.map(drop)
    }
}

pub(super) fn snapshot_info(row: store::CollectionSnapshot, s3_location: String) -> SnapshotInfo {
    let expiring = row.pins.iter().filter(|pin| pin.expires_ms != 0);
    SnapshotInfo {
        id: row.id,
        collection_id: row.collection_id,
        create_ts: row.complete_until_ts().cast_signed(),
        s3_location,
        state: SnapshotState::Committed.into(),
        compaction_expire_time: row.protected_until_ms / 1000,
        pin_ids: row.pins.iter().map(|pin| pin.id).collect(),
        pin_expire_at_ms: expiring.map(|pin| (pin.id, pin.expires_ms.cast_signed())).collect(),
        name: row.name,
        description: row.description,
        partition_ids: row.partitions,
        channel_seek_positions: row.positions,
    }
}

pub(super) fn describe_collection(
    row: store::Collection,
    partitions: Vec<store::Partition>,
) -> std::io::Result<CollectionDescription> {
    Ok(CollectionDescription {
        schema: Some(row.decoded_schema()?),
        num_partitions: row.partitions.into(),
        num_shards: row.shards.into(),
        consistency_level: row.consistency,
        properties: to_pairs(&row.properties),
        partitions: partitions.into_iter().map(|partition| (partition.name, partition.id)).collect(),
        virtual_channel_names: row.vchannels,
    })
}

fn job_info(job: store::RestoreJob) -> RestoreSnapshotInfo {
    let RestoreProgress { state, percent, elapsed_ms } = RestoreProgress::from_job(&job);
    RestoreSnapshotInfo {
        job_id: job.id,
        snapshot_name: job.snapshot_name,
        collection_id: job.id,
        state: state.into(),
        progress: percent,
        reason: job.reason,
        time_cost: elapsed_ms,
        start_time: job.begun_ms,
        db_id: job.database_id,
    }
}
