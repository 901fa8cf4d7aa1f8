//! The routes below `/management` that Milvus has on the HTTP port of its coordinator and of its proxies, with Milvus'
//! methods, parameters and answers. A route only translates: it calls the services of the internal listener in its
//! caller's name, so that calls reach the leader, are validated and are audited like all others.

mod balance;
mod caller;
mod compliance;
mod config;
mod failure;
mod garbage;
mod nodes;
mod request;
mod streaming;

use axum::extract::Request;
use axum::response::Response;
use http::StatusCode;
use roost_core::services::Services;
use serde_json::{Value, json};

use failure::Failure;
use request::Asked;

pub use caller::{Caller, Internal};

/// The roles of Milvus that a node of Roost has.
const ROLES: [&str; 5] = ["mixcoord", "rootcoord", "datacoord", "querycoord", "streamingcoord"];

/// The body of an answer with status 200, or why there is none.
type Answer = Result<Value, Failure>;

/// Answers the request of a caller that has been admitted.
pub async fn serve(services: &Services, caller: Caller, request: Request) -> Response {
    let answer = match Asked::read(services, caller, request).await {
        Ok(asked) => route(&asked).await,
        Err(failure) => Err(failure),
    };
    match answer {
        Ok(body) => failure::response(StatusCode::OK, &body),
        Err(failure) => refusal(failure.status, &failure.message),
    }
}

/// Returns an error in the form that all routes have.
pub fn refusal(status: StatusCode, message: &str) -> Response {
    failure::response(status, &json!({ "msg": message }))
}

async fn route(asked: &Asked<'_>) -> Answer {
    match asked.path.strip_prefix("/management/").unwrap_or_default() {
        "data_gc" => garbage::status(asked).await,
        "batch/balance/status" => balance::status(asked).await,
        "batch/nodes" | "querycoord/node/list" => nodes::list(asked).await,
        "batch/nodes/status" => nodes::status(asked).await,
        "batch/nodes/distribution" | "querycoord/distribution/get" => nodes::distribution(asked).await,
        "batch/transfer" => balance::transfer_segment(asked).await,
        "streaming/balance/status" => streaming::balance(asked).await,
        "streaming/nodes" => streaming::list(asked).await,
        "streaming/nodes/status" => streaming::status(asked).await,
        "streaming/nodes/distribution" => streaming::distribution(asked).await,
        "streaming/transfer" => balance::transfer_channel(asked).await,
        "replica/loadconfig/compliance" => compliance::check(asked).await,
        "config/alter" => config::alter(asked).await,
        "config/get" => config::get(asked).await,
        "check/ready" => ready(asked),
        "wal/alter" => alter_wal(asked),
        "stop" => Err(Failure::not_implemented("Roost does not stop on /management/stop: send SIGTERM to roostd")),

        // Milvus has the following only at its proxies. Tools with one address for all routes need them here.
        "datacoord/garbage_collection/pause" => garbage::pause(asked).await,
        "datacoord/garbage_collection/resume" => garbage::resume(asked).await,
        "rootcoord/ez/backup" => Err(Failure::internal("failed to backup EZK, Roost has no encrypted databases")),
        "querycoord/balance/status" => balance::show(asked).await,
        "querycoord/balance/suspend" => balance::set(asked, true).await,
        "querycoord/balance/resume" => balance::set(asked, false).await,
        "querycoord/node/suspend" => nodes::set_by_form(asked, true).await,
        "querycoord/node/resume" => nodes::set_by_form(asked, false).await,
        "querycoord/distribution/check" => nodes::compare(asked).await,
        "querycoord/transfer/segment" => balance::transfer_segment_by_form(asked).await,
        "querycoord/transfer/channel" => balance::transfer_channel_by_form(asked).await,
        _ => {
            let message = format!("{} is not a route of Milvus 2.6; docs/reference/milvus.md lists them", asked.path);
            Err(Failure::new(StatusCode::NOT_FOUND, message))
        }
    }
}

/// The answer to a change.
fn done() -> Value {
    json!({ "msg": "OK" })
}

fn state(is_suspended: bool) -> &'static str {
    if is_suspended { "suspended" } else { "active" }
}

fn ready(asked: &Asked<'_>) -> Answer {
    let role = asked.parameter("role").unwrap_or_default();
    let action = "check component ready";
    if !ROLES.contains(&role) {
        return Err(Failure::of_call(action, &format!("the role of this process is mixcoord, not {role:?}")));
    }
    let reasons = asked.services.health.not_ready();
    if reasons.is_empty() { Ok(done()) } else { Err(Failure::of_call(action, &reasons.join("; "))) }
}

fn alter_wal(asked: &Asked<'_>) -> Answer {
    asked.require(&http::Method::POST)?;
    Err(Failure::not_implemented(
        "Roost cannot change the log of a cluster (/management/wal/alter): \
         start a new cluster on the other log, and move the collections with milvus-backup",
    ))
}
