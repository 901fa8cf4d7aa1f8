//! The `/management` HTTP routes of Milvus' coordinator and proxies, with the same methods, parameters and responses.
//! Each route is a thin adapter that calls the internal listener's services on behalf of its caller, so the calls are
//! forwarded to the leader, validated and audited like any other.

mod balance;
mod caller;
mod compliance;
mod config;
mod error;
mod garbage;
mod nodes;
mod request;
mod streaming;
mod wal;

use axum::extract::Request;
use axum::response::Response;
use error::RouteError;
use http::StatusCode;
use request::RouteContext;
use roost_milvus::services::NodeServices;
use serde_json::{Value, json};

pub use caller::{InternalService, ManagementCaller};

/// The Milvus roles that a Roost node fills.
const ROLES: [&str; 5] = ["mixcoord", "rootcoord", "datacoord", "querycoord", "streamingcoord"];

/// The JSON body of a 200 response, or an error.
type RouteResult = Result<Value, RouteError>;

/// Serves a request from an authenticated caller.
pub async fn serve(services: &NodeServices, caller: ManagementCaller, request: Request) -> Response {
    let result = match RouteContext::read(services, caller, request).await {
        Ok(ctx) => route(&ctx).await,
        Err(error) => Err(error),
    };
    match result {
        Ok(body) => error::json_response(StatusCode::OK, &body),
        Err(error) => error_response(error.status, &error.message),
    }
}

pub fn error_response(status: StatusCode, message: &str) -> Response {
    error::json_response(status, &json!({ "msg": message }))
}

async fn route(ctx: &RouteContext<'_>) -> RouteResult {
    match ctx.path.strip_prefix("/management/").unwrap_or_default() {
        "data_gc" => garbage::status(ctx).await,
        "batch/balance/status" => balance::status(ctx).await,
        "batch/nodes" | "querycoord/node/list" => nodes::list(ctx).await,
        "batch/nodes/status" => nodes::status(ctx).await,
        "batch/nodes/distribution" | "querycoord/distribution/get" => nodes::distribution(ctx).await,
        "batch/transfer" => balance::transfer_segment(ctx).await,
        "streaming/balance/status" => streaming::balance(ctx).await,
        "streaming/nodes" => streaming::list(ctx).await,
        "streaming/nodes/status" => streaming::status(ctx).await,
        "streaming/nodes/distribution" => streaming::distribution(ctx).await,
        "streaming/transfer" => balance::transfer_channel(ctx).await,
        "replica/loadconfig/compliance" => compliance::check(ctx).await,
        "config/alter" => config::alter(ctx).await,
        "config/get" => config::get(ctx).await,
        "check/ready" => check_ready(ctx),
        "wal/alter" => wal::alter(ctx).await,
        "stop" => Err(RouteError::not_implemented("Roost does not stop on /management/stop: send SIGTERM to roostd")),

        // Milvus serves these only on proxies. Tools that use one address for all routes need them here.
        "datacoord/garbage_collection/pause" => garbage::pause(ctx).await,
        "datacoord/garbage_collection/resume" => garbage::resume(ctx).await,
        "rootcoord/ez/backup" => Err(RouteError::internal("failed to backup EZK, Roost has no encrypted databases")),
        "querycoord/balance/status" => balance::get_status(ctx).await,
        "querycoord/balance/suspend" => balance::set_suspended(ctx, true).await,
        "querycoord/balance/resume" => balance::set_suspended(ctx, false).await,
        "querycoord/node/suspend" => nodes::set_suspended_by_form(ctx, true).await,
        "querycoord/node/resume" => nodes::set_suspended_by_form(ctx, false).await,
        "querycoord/distribution/check" => nodes::compare(ctx).await,
        "querycoord/transfer/segment" => balance::transfer_segment_by_form(ctx).await,
        "querycoord/transfer/channel" => balance::transfer_channel_by_form(ctx).await,
        _ => {
            let message = format!("{} is not a route of Milvus 2.6; docs/reference/milvus.md lists them", ctx.path);
            Err(RouteError::new(StatusCode::NOT_FOUND, message))
        }
    }
}

fn ok_body() -> Value {
    json!({ "msg": "OK" })
}

fn status_name(is_suspended: bool) -> &'static str {
    if is_suspended { "suspended" } else { "active" }
}

fn check_ready(ctx: &RouteContext<'_>) -> RouteResult {
    let role = ctx.parameter("role").unwrap_or_default();
    let action = "check component ready";
    if !ROLES.contains(&role) {
        return Err(RouteError::call_failed(action, &format!("the role of this process is mixcoord, not {role:?}")));
    }
    let reasons = ctx.services.health.not_ready_reasons();
    if reasons.is_empty() { Ok(ok_body()) } else { Err(RouteError::call_failed(action, &reasons.join("; "))) }
}
