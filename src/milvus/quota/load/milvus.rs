//! Parses the replies of Milvus' nodes to GetMetrics of the type `system_info`. They are JSON, and the part
//! `quota_metrics` uses Go's field names. Missing fields count as zero, and unknown fields are ignored.

use std::collections::BTreeMap;

use roost_state_machine::limits::NODE_COLLECTIONS_MAX;
use serde::Deserialize;

use super::{BufferedDeletes, NodeMetrics};

pub const SYSTEM_INFO_REQUEST: &str = "{\"metric_type\":\"system_info\"}";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SystemInfo {
    has_error: bool,
    error_reason: String,
    hardware_infos: Hardware,
    quota_metrics: Option<QuotaMetrics>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
struct Hardware {
    memory: u64,
    memory_usage: u64,
    cpu_core_count: u64,
    cpu_core_usage: f64,
}

#[derive(Debug, Default, Deserialize)]
struct QuotaMetrics {
    #[serde(rename = "Hms", default)]
    hardware: Hardware,
    #[serde(rename = "Fgm", default)]
    flow: FlowGraphMetrics,
    #[serde(rename = "GrowingSegmentsSize", default)]
    growing: i64,
    #[serde(rename = "LoadedBinlogSize", default)]
    loaded: i64,
    #[serde(rename = "Effect", default)]
    effect: NodeEffect,
    #[serde(rename = "DeleteBufferInfo", default)]
    deleted: DeleteBuffers,
}

/// Counts by collection. Go writes `null` for an empty map.
#[derive(Debug, Default, Deserialize)]
struct DeleteBuffers {
    #[serde(rename = "CollectionDeleteBufferNum", default)]
    rows: Option<BTreeMap<i64, i64>>,
    #[serde(rename = "CollectionDeleteBufferSize", default)]
    bytes: Option<BTreeMap<i64, i64>>,
}

#[derive(Debug, Default, Deserialize)]
struct FlowGraphMetrics {
    #[serde(rename = "MinFlowGraphTt", default)]
    time_tick: u64,
    /// The number of channels. Without channels, the time tick is zero or the maximum integer.
    #[serde(rename = "NumFlowGraph", default)]
    graphs: i64,
}

#[derive(Debug, Default, Deserialize)]
struct NodeEffect {
    /// Go writes `null` for an empty list.
    #[serde(rename = "CollectionIDs", default)]
    collections: Option<Vec<i64>>,
}

pub fn parse(response: &str) -> Result<NodeMetrics, String> {
    let node: SystemInfo =
        serde_json::from_str(response).map_err(|error| format!("cannot decode the metrics: {error}"))?;
    if node.has_error {
        return Err(format!("the node reports an error: {}", node.error_reason));
    }
    let quota = node.quota_metrics.unwrap_or_default();
    let collections = quota.effect.collections.unwrap_or_default();
    let deleted = merge_delete_buffers(&quota.deleted);
    let len = collections.len().max(deleted.len());
    if len > NODE_COLLECTIONS_MAX {
        return Err(format!("{len} collections in the metrics, at most {NODE_COLLECTIONS_MAX} are allowed"));
    }
    let hardware = if quota.hardware.memory > 0 { quota.hardware } else { node.hardware_infos };
    Ok(NodeMetrics {
        cpu_cores: hardware.cpu_core_count,
        cpu_percent: hardware.cpu_core_usage,
        memory_used: hardware.memory_usage,
        memory_total: hardware.memory,
        time_tick: if quota.flow.graphs > 0 { quota.flow.time_tick } else { 0 },
        growing_bytes: non_negative(quota.growing),
        loaded_bytes: non_negative(quota.loaded),
        collections,
        buffered_deletes: deleted,
    })
}

fn non_negative(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

fn merge_delete_buffers(buffers: &DeleteBuffers) -> BTreeMap<i64, BufferedDeletes> {
    let mut all = BTreeMap::<i64, BufferedDeletes>::new();
    for (id, rows) in buffers.rows.iter().flatten() {
        all.entry(*id).or_default().rows = non_negative(*rows);
    }
    for (id, bytes) in buffers.bytes.iter().flatten() {
        all.entry(*id).or_default().bytes = non_negative(*bytes);
    }
    all
}
