//! Pauses garbage collection, as milvus-backup does while it copies the files of a collection.

use std::time::{SystemTime, UNIX_EPOCH};

use roost_core::admin::gc_ticket;
use roost_core::client::data::{ListGarbageRunsRequest, ListGarbageRunsResponse};
use roost_core::pb::common::KeyValuePair;
use roost_core::pb::data::{GcCommand, GcControlRequest};
use serde_json::json;

use super::{Answer, Asked, Failure};

const GC_CONTROL: &str = "/milvus.proto.data.DataCoord/GcControl";
const LIST_RUNS: &str = "/roost.data.v1.Data/ListGarbageRuns";

/// Pauses for one collection or for all, and returns the ticket that ends this pause and no other.
pub(super) async fn pause(asked: &Asked<'_>) -> Answer {
    let collection = asked.parameter("collection_id");
    let ticket = gc_ticket::new(collection);
    let mut params = vec![("duration", asked.parameter("pause_seconds").unwrap_or_default()), ("ticket", &ticket)];
    // An empty id is refused, and does not pause all collections.
    if asked.has_parameter("collection_id") {
        params.push(("collection_id", collection.unwrap_or_default()));
    }
    control(asked, "pause garbage collection", GcCommand::Pause, &params).await?;
    Ok(json!({ "msg": "OK", "ticket": ticket }))
}

/// Without a ticket, it ends the pause that has none.
pub(super) async fn resume(asked: &Asked<'_>) -> Answer {
    let action = "resume garbage collection";
    let Some(ticket) = asked.parameter("ticket") else { return control(asked, action, GcCommand::Resume, &[]).await };
    let collection = gc_ticket::collection(ticket)
        .map_err(|reason| Failure::bad_request(format!("failed to decode ticket, {reason}")))?;
    control(asked, action, GcCommand::Resume, &[("ticket", ticket), ("collection_id", &collection)]).await
}

/// Shows or changes the pause of all collections.
pub(super) async fn status(asked: &Asked<'_>) -> Answer {
    if !asked.is_change()? {
        return show(asked).await;
    }
    let fields = asked.json()?;
    let command = if fields.suspends()? { GcCommand::Pause } else { GcCommand::Resume };
    let seconds = fields.integer("pause_seconds")?.filter(|seconds| *seconds > 0).map(|seconds| seconds.to_string());
    let params: Vec<_> = seconds.iter().map(|seconds| ("duration", seconds.as_str())).collect();
    control(asked, "control garbage collection", command, &params).await
}

async fn show(asked: &Asked<'_>) -> Answer {
    let listed: ListGarbageRunsResponse =
        asked.caller.call("get garbage collection status", LIST_RUNS, &ListGarbageRunsRequest {}).await?;
    let ends = listed.pauses.iter().filter(|pause| pause.collection_id == 0).map(|pause| pause.until_ms);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    Ok(match ends.max().unwrap_or(0).saturating_sub(now_ms).div_ceil(1000) {
        0 => json!({ "msg": "OK", "status": "active" }),
        seconds => json!({ "msg": "OK", "status": "suspended", "time_remaining_seconds": seconds }),
    })
}

async fn control(asked: &Asked<'_>, action: &str, command: GcCommand, params: &[(&str, &str)]) -> Answer {
    let params = params.iter().map(|(key, value)| KeyValuePair { key: (*key).to_owned(), value: (*value).to_owned() });
    let request = GcControlRequest { command: command.into(), params: params.collect(), ..Default::default() };
    asked.caller.execute(action, GC_CONTROL, &request).await
}
