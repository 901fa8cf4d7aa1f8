//! Shared parts of the answers for Milvus' web pages, which proxies request by GetMetrics. Ids are texts there, because
//! JavaScript's numbers are too short.

use serde_json::{Value, json};

use crate::error::Rejection;
use crate::pb::store;
use crate::schema::embedded_json;

/// Maximum number of segments or tasks in one answer.
pub const ROWS_MAX: usize = 50_000;

/// The JSON of a GetMetrics request.
#[derive(Clone, Debug)]
pub struct PageRequest {
    pub metric: String,
    /// The coordinator that is meant, and whether it shall answer for itself or for its nodes. Both may be empty.
    pub role: String,
    pub place: String,
    pub collection: Option<i64>,
}

impl PageRequest {
    /// Text that is not JSON names no metric.
    pub fn parse(text: &str) -> Result<Self, Rejection> {
        let request: Value = embedded_json::parse(text).unwrap_or_default();
        let get =
            |key: &str| request.get(key).map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        let unnamed = || Rejection::invalid("metric_type or req_type not found in request");
        Ok(PageRequest {
            metric: get("req_type").or_else(|| get("metric_type")).ok_or_else(unnamed)?,
            role: get("ProcessRole").unwrap_or_default(),
            place: get("in").unwrap_or_default(),
            collection: get("collection_id").and_then(|id| id.parse().ok()).filter(|id| *id > 0),
        })
    }

    pub fn unknown(&self) -> Rejection {
        Rejection::MetricNotFound { metric: self.metric.clone() }
    }
}

/// Rejects an answer with too many rows.
pub fn bounded(rows: usize) -> Result<(), Rejection> {
    let detail = || format!("more than {ROWS_MAX} rows: name a collection_id, or use roostctl");
    if rows > ROWS_MAX { Err(Rejection::ParameterTooLarge { detail: detail() }) } else { Ok(()) }
}

pub fn texts(ids: &[i64]) -> Vec<String> {
    ids.iter().map(i64::to_string).collect()
}

/// Returns an empty text for 0.
pub fn time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().filter(|ms| *ms > 0).and_then(chrono::DateTime::from_timestamp_millis);
    time.map(|time| time.format("%Y-%m-%d %H:%M:%S").to_string()).unwrap_or_default()
}

pub fn segment(row: &store::Segment) -> Value {
    json!({
        "segment_id": row.id.to_string(),
        "collection_id": row.collection_id.to_string(),
        "partition_id": row.partition_id.to_string(),
        "channel": row.vchannel,
        "num_of_rows": row.rows.to_string(),
        "state": row.state().as_str_name(),
        "level": row.level().as_str_name(),
        "is_importing": row.importing,
        "compacted": row.compacted,
        "is_sorted": row.sorted,
        "is_invisible": row.invisible,
    })
}
