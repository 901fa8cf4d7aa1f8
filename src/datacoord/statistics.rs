//! Statistics: numbers of rows for users, sizes for quotas, and the lag of vchannels.

use std::collections::BTreeMap;

use roost_core::cluster::call_error::CallError;
use roost_core::pb::common::{self, KeyValuePair};
use roost_core::pb::data::{
    GetCollectionStatisticsRequest, GetCollectionStatisticsResponse, GetPartitionStatisticsRequest,
    GetPartitionStatisticsResponse,
};
use roost_core::pb::milvus::{CheckHealthResponse, GetMetricsRequest, GetMetricsResponse};
use roost_core::rpc::handler::CallContext;
use roost_core::state::segment::is_dropped;
use roost_core::state::{View, physical_ms};
use serde_json::json;

use super::{DataCoord, Finding};

/// Maximum number of reasons in one answer.
const REASONS_MAX: usize = 16;

fn ok() -> Option<common::Status> {
    Some(common::Status::default())
}

/// Returns a number of rows in Milvus' format.
pub fn row_count(rows: i64) -> Vec<KeyValuePair> {
    vec![KeyValuePair { key: "row_count".to_owned(), value: rows.to_string() }]
}

impl DataCoord {
    /// Returns 0 rows for an unknown collection.
    pub(super) async fn collection_statistics(
        &self,
        asked: &CallContext<GetCollectionStatisticsRequest>,
    ) -> Result<GetCollectionStatisticsResponse, CallError> {
        let view = self.metastore.view(&asked.call).await?;
        let rows = view.segments().rows(asked.message.collection_id, &[])?;
        Ok(GetCollectionStatisticsResponse { stats: row_count(rows), status: ok() })
    }

    /// Counts the rows of the given partitions, or of all if the list is empty.
    pub(super) async fn partition_statistics(
        &self,
        asked: &CallContext<GetPartitionStatisticsRequest>,
    ) -> Result<GetPartitionStatisticsResponse, CallError> {
        let GetPartitionStatisticsRequest { collection_id, partition_i_ds, .. } = &asked.message;
        let view = self.metastore.view(&asked.call).await?;
        let rows = view.segments().rows(*collection_id, partition_i_ds)?;
        Ok(GetPartitionStatisticsResponse { stats: row_count(rows), status: ok() })
    }

    /// Returns the sizes on which disk quotas are based, and the metrics of this node.
    pub(super) async fn sizes(&self, asked: &CallContext<GetMetricsRequest>) -> Result<GetMetricsResponse, CallError> {
        let totals = self.metastore.list(&asked.call, |view| Ok(view.segments().all_totals()?)).await?;
        let (mut all, mut deleted) = (0_i64, BTreeMap::<i64, i64>::new());
        let (mut collections, mut partitions) = (BTreeMap::<i64, i64>::new(), BTreeMap::<i64, BTreeMap<_, _>>::new());
        for ((collection, partition), totals) in totals {
            all = all.saturating_add(totals.disk_bytes);
            let sum = |sums: &mut BTreeMap<i64, i64>, more: i64| {
                let sum = sums.entry(collection).or_default();
                *sum = sum.saturating_add(more);
            };
            sum(&mut collections, totals.disk_bytes);
            sum(&mut deleted, totals.deleted_rows);
            partitions.entry(collection).or_default().insert(partition, totals.disk_bytes);
        }
        let quota = json!({
            "TotalBinlogSize": all,
            "CollectionBinlogSize": collections,
            "PartitionsBinlogSize": partitions,
            "CollectionL0RowCount": deleted,
        });
        self.operations.data_metrics(asked, &quota)
    }

    pub async fn health<T>(&self, asked: &CallContext<T>) -> Result<CheckHealthResponse, CallError> {
        let (checkpoints, now_ms) = self.metastore.list(&asked.call, checkpoint_times).await?;
        let found = self.foreign_format()?.into_iter().chain(self.lags(checkpoints.into_iter(), now_ms));
        let reasons: Vec<String> = found.map(|finding| finding.to_string()).collect();
        let is_healthy = reasons.is_empty();
        Ok(CheckHealthResponse { status: ok(), is_healthy, reasons, ..CheckHealthResponse::default() })
    }

    /// Returns the first of these checkpoints that lag. Each is a time with its vchannel.
    pub fn lags(&self, checkpoints: impl Iterator<Item = (u64, String)>, now_ms: u64) -> Vec<Finding> {
        let lag_max_ms = self.config.get().compaction.checkpoint_lag_max_ms;
        let lag = |(checkpoint_ms, vchannel)| {
            let lag_ms = now_ms.saturating_sub(checkpoint_ms);
            (lag_ms > lag_max_ms).then_some(Finding::CheckpointLag { vchannel, checkpoint_ms, lag_ms })
        };
        checkpoints.filter_map(lag).take(REASONS_MAX).collect()
    }

    /// Returns a segment in a format that Roost cannot compact.
    pub fn foreign_format(&self) -> Result<Option<Finding>, CallError> {
        let segment = self.metastore.local_view()?.segments().of_storage_v3(1)?.pop();
        Ok(segment.map(|segment| Finding::StorageV3 { segment: segment.id, collection_id: segment.collection_id }))
    }
}

/// Returns the times of the live vchannels' checkpoints, and that of the replicated clock.
fn checkpoint_times(view: &View<'_>) -> Result<(Vec<(u64, String)>, u64), CallError> {
    let all = if view.streaming()?.ever_enabled { view.segments().checkpoints()? } else { Default::default() };
    let live = all.into_iter().filter(|(_, position)| !is_dropped(position));
    Ok((live.map(|(vchannel, position)| (physical_ms(position.timestamp), vchannel)).collect(), view.clock_ms()?))
}
