//! Pauses garbage collection, as milvus-backup does while it copies the files of a collection.

use std::time::{SystemTime, UNIX_EPOCH};

use roost_cluster::client::data::{ListGarbageRunsRequest, ListGarbageRunsResponse};
use roost_milvus::proxies::gc_ticket;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::data::{GcCommand, GcControlRequest};
use serde_json::json;

use super::{RouteContext, RouteError, RouteResult};

const GC_CONTROL: &str = "/milvus.proto.data.DataCoord/GcControl";
const LIST_RUNS: &str = "/roost.data.v1.Data/ListGarbageRuns";

/// Pauses GC for one collection or for all, and returns a ticket that resumes only this pause.
pub(super) async fn pause(ctx: &RouteContext<'_>) -> RouteResult {
    let collection = ctx.parameter("collection_id");
    let ticket = gc_ticket::new(collection);
    let mut params = vec![("duration", ctx.parameter("pause_seconds").unwrap_or_default()), ("ticket", &ticket)];
    // Pass an empty id through, so that it is rejected instead of pausing all collections.
    if ctx.has_parameter("collection_id") {
        params.push(("collection_id", collection.unwrap_or_default()));
    }
    gc_control(ctx, "pause garbage collection", GcCommand::Pause, &params).await?;
    Ok(json!({ "msg": "OK", "ticket": ticket }))
}

/// A request without a ticket ends the pause that was started without one.
pub(super) async fn resume(ctx: &RouteContext<'_>) -> RouteResult {
    let action = "resume garbage collection";
    let Some(ticket) = ctx.parameter("ticket") else { return gc_control(ctx, action, GcCommand::Resume, &[]).await };
    let collection = gc_ticket::collection_id(ticket)
        .map_err(|reason| RouteError::bad_request(format!("failed to decode ticket, {reason}")))?;
    gc_control(ctx, action, GcCommand::Resume, &[("ticket", ticket), ("collection_id", &collection)]).await
}

/// Gets or sets the cluster-wide GC pause.
pub(super) async fn status(ctx: &RouteContext<'_>) -> RouteResult {
    if !ctx.is_put()? {
        return get_status(ctx).await;
    }
    let fields = ctx.json()?;
    let command = if fields.is_suspend()? { GcCommand::Pause } else { GcCommand::Resume };
    let seconds = fields.integer("pause_seconds")?.filter(|seconds| *seconds > 0).map(|seconds| seconds.to_string());
    let params: Vec<_> = seconds.iter().map(|seconds| ("duration", seconds.as_str())).collect();
    gc_control(ctx, "control garbage collection", command, &params).await
}

async fn get_status(ctx: &RouteContext<'_>) -> RouteResult {
    let reply: ListGarbageRunsResponse =
        ctx.caller.call("get garbage collection status", LIST_RUNS, &ListGarbageRunsRequest {}).await?;
    let deadlines = reply.pauses.iter().filter(|pause| pause.collection_id == 0).map(|pause| pause.until_ms);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    Ok(match deadlines.max().unwrap_or(0).saturating_sub(now_ms).div_ceil(1000) {
        0 => json!({ "msg": "OK", "status": "active" }),
        seconds => json!({ "msg": "OK", "status": "suspended", "time_remaining_seconds": seconds }),
    })
}

async fn gc_control(ctx: &RouteContext<'_>, action: &str, command: GcCommand, params: &[(&str, &str)]) -> RouteResult {
    let params = params.iter().map(|(key, value)| KeyValuePair { key: (*key).to_owned(), value: (*value).to_owned() });
    let request = GcControlRequest { command: command.into(), params: params.collect(), ..Default::default() };
    ctx.caller.execute(action, GC_CONTROL, &request).await
}
