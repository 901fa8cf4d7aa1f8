//! Reports whether all loaded collections comply with the cluster-wide replica configuration. Scripts wait for
//! compliance before they remove query nodes.

use http::Method;
use roost_state_machine::pb::serving::{CheckReplicasRequest, CheckReplicasResponse};
use serde_json::json;

use super::{RouteContext, RouteResult};

const CHECK: &str = "/roost.serving.v1.Serving/CheckReplicas";

pub(super) async fn check(ctx: &RouteContext<'_>) -> RouteResult {
    ctx.require_method(&Method::GET)?;
    let reply: CheckReplicasResponse = ctx.caller.call("check replicas", CHECK, &CheckReplicasRequest {}).await?;
    // `obstacle` describes the first mismatch between the replicas and the settings.
    Ok(match reply.obstacle.as_str() {
        "" => json!({ "state": "Ready" }),
        reason => json!({ "state": "NotReady", "reason": reason }),
    })
}
