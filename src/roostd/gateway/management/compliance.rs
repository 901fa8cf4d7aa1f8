//! Tells whether the loaded collections have the replicas that are set for the whole cluster. Scripts wait for this
//! before they remove query nodes.

use http::Method;
use roost_core::pb::serving::{CheckReplicasRequest, CheckReplicasResponse};
use serde_json::json;

use super::{Answer, Asked};

const CHECK: &str = "/roost.serving.v1.Serving/CheckReplicas";

pub(super) async fn check(asked: &Asked<'_>) -> Answer {
    asked.require(&Method::GET)?;
    let reply: CheckReplicasResponse = asked.caller.call("check replicas", CHECK, &CheckReplicasRequest {}).await?;
    Ok(match reply.obstacle.as_str() {
        "" => json!({ "state": "Ready" }),
        reason => json!({ "state": "NotReady", "reason": reason }),
    })
}
