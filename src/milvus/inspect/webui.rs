//! Helpers for the GetMetrics requests that proxies send on behalf of Milvus' WebUI. Responses encode ids as strings,
//! because JavaScript numbers cannot represent all 64-bit integers.

use roost_state_machine::error::Rejection;
use roost_state_machine::pb::store;
use serde_json::{Value, json};

use crate::schema::embedded_json;

/// Maximum number of segments or tasks in one response.
pub const ROWS_MAX: usize = 50_000;

/// The parsed JSON body of a GetMetrics request.
#[derive(Clone, Debug)]
pub struct MetricsQuery {
    pub metric: String,
    /// The target coordinator. `scope` selects whether it reports on itself or on its nodes. Both may be empty.
    pub role: String,
    pub scope: String,
    pub collection: Option<i64>,
}

impl MetricsQuery {
    /// Parses a request. Invalid JSON is rejected with the same error as a missing metric type.
    pub fn parse(text: &str) -> Result<Self, Rejection> {
        let request: Value = embedded_json::parse(text).unwrap_or_default();
        let get =
            |key: &str| request.get(key).map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        let missing_type = || Rejection::invalid("metric_type or req_type not found in request");
        Ok(MetricsQuery {
            metric: get("req_type").or_else(|| get("metric_type")).ok_or_else(missing_type)?,
            role: get("ProcessRole").unwrap_or_default(),
            scope: get("in").unwrap_or_default(),
            collection: get("collection_id").and_then(|id| id.parse().ok()).filter(|id| *id > 0),
        })
    }

    pub fn unknown_metric(&self) -> Rejection {
        Rejection::MetricNotFound { metric: self.metric.clone() }
    }
}

pub fn check_row_limit(rows: usize) -> Result<(), Rejection> {
    let detail = || format!("more than {ROWS_MAX} rows: name a collection_id, or use roostctl");
    if rows > ROWS_MAX { Err(Rejection::ParameterTooLarge { detail: detail() }) } else { Ok(()) }
}

pub fn format_ids(ids: &[i64]) -> Vec<String> {
    ids.iter().map(i64::to_string).collect()
}

/// Formats a time for display. Zero means unset, and yields an empty string.
pub fn format_time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().filter(|ms| *ms > 0).and_then(chrono::DateTime::from_timestamp_millis);
    time.map(|time| time.format("%Y-%m-%d %H:%M:%S").to_string()).unwrap_or_default()
}

pub fn segment_json(row: &store::Segment) -> Value {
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
