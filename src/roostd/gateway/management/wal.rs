//! The route that changes the WAL. Milvus answers before any channel has changed. Roost answers when all have, and the
//! change goes on if the caller stops waiting.

use std::time::Duration;

use roost_state_machine::pb::roost_streaming::{
    ChangeWalRequest, ChangeWalResponse, DescribeWalRequest, DescribeWalResponse,
};
use roost_state_machine::state::streaming::wal_change::parse_kind;
use serde_json::json;
use tokio::time::Instant;

use super::{RouteContext, RouteError, RouteResult, ok_body};

const CHANGE_WAL: &str = "/roost.streaming.v1.Streaming/ChangeWal";
const DESCRIBE_WAL: &str = "/roost.streaming.v1.Streaming/DescribeWal";
const ACTION: &str = "change the WAL";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// Nodes ignore the request's `config`, under Milvus' coordinator too.
pub(super) async fn alter(ctx: &RouteContext<'_>) -> RouteResult {
    ctx.require_method(&http::Method::POST)?;
    let kind = ctx.json()?.string("target_wal_name")?.unwrap_or_default().to_lowercase();
    if kind.is_empty() {
        return Err(RouteError::bad_request("target_wal_name is required"));
    }
    if parse_kind(&kind).is_none() {
        return Err(RouteError::bad_request("unknown target_wal_name"));
    }
    let request = ChangeWalRequest { kind: kind.clone(), ..ChangeWalRequest::default() };
    let ChangeWalResponse { check } = ctx.caller.call(ACTION, CHANGE_WAL, &request).await?;
    let deadline = Instant::now() + WAIT_MAX;
    let mut has_waited = check != 0;
    while Instant::now() < deadline {
        // An election does not end the wait.
        let state = ctx.caller.call::<DescribeWalResponse>(ACTION, DESCRIBE_WAL, &DescribeWalRequest {}).await;
        match state.map_or(Ok(false), |state| state.has_reached(&kind, check)) {
            Ok(true) if has_waited => return Ok(ok_body()),
            Ok(true) => {
                return Ok(
                    json!({ "msg": format!("target WAL type '{kind}' is already configured, no change needed") }),
                );
            }
            Ok(false) => has_waited = true,
            Err(reason) => return Err(RouteError::call_failed(ACTION, &reason)),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(RouteError::call_failed(ACTION, "it has not ended yet, and goes on: see `roostctl wal status`"))
}
