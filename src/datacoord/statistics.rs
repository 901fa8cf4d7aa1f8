//! Statistics: row counts for users, sizes for quotas, and vchannel checkpoint lag.

use std::collections::BTreeMap;
use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::ok_status;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::data::{
    GetCollectionStatisticsRequest, GetCollectionStatisticsResponse, GetPartitionStatisticsRequest,
    GetPartitionStatisticsResponse,
};
use roost_state_machine::pb::milvus::{CheckHealthResponse, GetMetricsRequest, GetMetricsResponse};
use roost_state_machine::state::cluster::worker::is_rollback_blocked;
use roost_state_machine::state::data::segment::is_dropped;
use roost_state_machine::state::{View, physical_ms};
use serde_json::json;

use super::{DataCoord, DataCoordFinding};
use crate::backfill::Backfill;

/// Maximum number of lagging checkpoints that are reported.
const LAGS_MAX: usize = 16;

/// Returns a row count in Milvus' statistics format.
pub fn row_count(rows: i64) -> Vec<KeyValuePair> {
    vec![KeyValuePair { key: "row_count".to_owned(), value: rows.to_string() }]
}

/// Returns a collection's row count. If it may have a function that was added later, the progress of the backfill
/// follows, under the keys of Milvus 3.0.
pub fn collection_stats(view: &View<'_>, collection_id: i64) -> io::Result<Vec<KeyValuePair>> {
    let mut stats = row_count(view.segments().row_count(collection_id, &[])?);
    let Some(collection) = view.collection_by_id(collection_id)? else { return Ok(stats) };
    let Backfill { pending, segments, .. } = Backfill::read(view, &collection)?;
    let may_be_added = collection.schema_version > 0 && is_rollback_blocked(view.as_ref())?;
    let Some(total) = segments.filter(|_| may_be_added || !pending.is_empty()) else { return Ok(stats) };
    let done = total.saturating_sub(pending.len());
    let counts = [("schema_version_consistent_segments", done), ("schema_version_total_segments", total)];
    stats.extend(counts.map(|(key, count)| KeyValuePair { key: key.to_owned(), value: count.to_string() }));
    Ok(stats)
}

impl DataCoord {
    /// Returns 0 rows for an unknown collection.
    pub(super) async fn collection_statistics(
        &self,
        request: &CallContext<GetCollectionStatisticsRequest>,
    ) -> Result<GetCollectionStatisticsResponse, CallError> {
        let id = request.message.collection_id;
        let stats = self.metastore.list(&request.call, move |view| Ok(collection_stats(view, id)?)).await?;
        Ok(GetCollectionStatisticsResponse { stats, status: Some(ok_status()) })
    }

    /// Counts the rows of the given partitions, or of all if the list is empty.
    pub(super) async fn partition_statistics(
        &self,
        request: &CallContext<GetPartitionStatisticsRequest>,
    ) -> Result<GetPartitionStatisticsResponse, CallError> {
        let GetPartitionStatisticsRequest { collection_id, partition_i_ds, .. } = &request.message;
        let view = self.metastore.view(&request.call).await?;
        let rows = view.segments().row_count(*collection_id, partition_i_ds)?;
        Ok(GetPartitionStatisticsResponse { stats: row_count(rows), status: Some(ok_status()) })
    }

    /// Returns the sizes on which disk quotas are based, and the metrics of this node.
    pub(super) async fn quota_metrics(
        &self,
        request: &CallContext<GetMetricsRequest>,
    ) -> Result<GetMetricsResponse, CallError> {
        let totals = self.metastore.list(&request.call, |view| Ok(view.segments().all_totals()?)).await?;
        let mut total_bytes = 0_i64;
        let mut deleted = BTreeMap::<i64, i64>::new();
        let mut collections = BTreeMap::<i64, i64>::new();
        let mut partitions = BTreeMap::<i64, BTreeMap<_, _>>::new();
        for ((collection, partition), totals) in totals {
            total_bytes = total_bytes.saturating_add(totals.disk_bytes);
            let sum = |sums: &mut BTreeMap<i64, i64>, amount: i64| {
                let sum = sums.entry(collection).or_default();
                *sum = sum.saturating_add(amount);
            };
            sum(&mut collections, totals.disk_bytes);
            sum(&mut deleted, totals.deleted_rows);
            partitions.entry(collection).or_default().insert(partition, totals.disk_bytes);
        }
        let quota = json!({
            "TotalBinlogSize": total_bytes,
            "CollectionBinlogSize": collections,
            "PartitionsBinlogSize": partitions,
            "CollectionL0RowCount": deleted,
        });
        self.system.data_metrics(request, &quota)
    }

    pub async fn health<T>(&self, request: &CallContext<T>) -> Result<CheckHealthResponse, CallError> {
        let (checkpoints, now_ms) = self.metastore.list(&request.call, checkpoint_times).await?;
        let findings = self.checkpoint_lags(checkpoints.into_iter(), now_ms);
        let reasons: Vec<String> = findings.iter().map(ToString::to_string).collect();
        let is_healthy = reasons.is_empty();
        Ok(CheckHealthResponse { status: Some(ok_status()), is_healthy, reasons, ..CheckHealthResponse::default() })
    }

    /// Returns findings for the first lagging checkpoints. Each checkpoint is a pair of time (ms) and vchannel.
    pub fn checkpoint_lags(
        &self,
        checkpoints: impl Iterator<Item = (u64, String)>,
        now_ms: u64,
    ) -> Vec<DataCoordFinding> {
        let lag_max_ms = self.config.get().compaction.checkpoint_lag_max_ms;
        let lag = |(checkpoint_ms, vchannel)| {
            let lag_ms = now_ms.saturating_sub(checkpoint_ms);
            (lag_ms > lag_max_ms).then_some(DataCoordFinding::CheckpointLag { vchannel, checkpoint_ms, lag_ms })
        };
        checkpoints.filter_map(lag).take(LAGS_MAX).collect()
    }
}

/// Returns each live vchannel's checkpoint time (none before the first channel assignment), and the replicated clock.
fn checkpoint_times(view: &View<'_>) -> Result<(Vec<(u64, String)>, u64), CallError> {
    let all = if view.streaming()?.ever_enabled { view.segments().checkpoints()? } else { Default::default() };
    let live = all.into_iter().filter(|(_, position)| !is_dropped(position));
    Ok((live.map(|(vchannel, position)| (physical_ms(position.timestamp), vchannel)).collect(), view.clock_ms()?))
}
