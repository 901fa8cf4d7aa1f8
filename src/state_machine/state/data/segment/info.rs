//! Conversions between stored segments and Milvus' `SegmentInfo`.

use crate::pb::{data, store};

const NS_PER_MS: u64 = 1_000_000;

pub fn to_info(row: store::Segment, files: store::SegmentFiles) -> data::SegmentInfo {
    data::SegmentInfo {
        id: row.id,
        collection_id: row.collection_id,
        partition_id: row.partition_id,
        insert_channel: row.vchannel,
        num_of_rows: row.rows,
        state: row.state,
        last_expire_time: row.last_expire_ts,
        start_position: row.start_position,
        dml_position: row.dml_position,
        binlogs: files.binlogs,
        statslogs: files.statslogs,
        deltalogs: files.deltalogs,
        bm25statslogs: files.bm25_logs,
        text_stats_logs: files.text_stats,
        json_key_stats: files.json_stats,
        expir_quantiles: files.expiry_quantiles,
        created_by_compaction: row.created_by_compaction,
        compaction_from: row.compaction_from,
        dropped_at: row.dropped_at_ms.saturating_mul(NS_PER_MS),
        is_importing: row.importing,
        commit_timestamp: row.commit_ts,
        compacted: row.compacted,
        level: row.level,
        storage_version: row.storage_version,
        is_sorted: row.sorted,
        is_invisible: row.invisible,
        is_created_by_streaming: row.created_by_streaming,
        manifest_path: row.manifest_path,
        schema_version: row.schema_version,
        ..data::SegmentInfo::default()
    }
}

/// Converts a segment from Milvus' format. The size totals and `compacted_to` are left unset.
pub fn from_info(info: data::SegmentInfo) -> (store::Segment, store::SegmentFiles) {
    let row = store::Segment {
        id: info.id,
        collection_id: info.collection_id,
        partition_id: info.partition_id,
        vchannel: info.insert_channel,
        rows: info.num_of_rows,
        state: info.state,
        last_expire_ts: info.last_expire_time,
        start_position: info.start_position,
        dml_position: info.dml_position,
        created_by_compaction: info.created_by_compaction,
        compaction_from: info.compaction_from,
        dropped_at_ms: info.dropped_at / NS_PER_MS,
        importing: info.is_importing,
        commit_ts: info.commit_timestamp,
        compacted: info.compacted,
        level: info.level,
        storage_version: info.storage_version,
        sorted: info.is_sorted,
        invisible: info.is_invisible,
        created_by_streaming: info.is_created_by_streaming,
        manifest_path: info.manifest_path,
        schema_version: info.schema_version,
        ..store::Segment::default()
    };
    let files = store::SegmentFiles {
        binlogs: info.binlogs,
        statslogs: info.statslogs,
        deltalogs: info.deltalogs,
        bm25_logs: info.bm25statslogs,
        text_stats: info.text_stats_logs,
        json_stats: info.json_key_stats,
        expiry_quantiles: info.expir_quantiles,
    };
    (row, files)
}
