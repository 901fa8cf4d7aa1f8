//! The other members of the cluster, as nodes of the topology that Attu and Milvus' web pages show. Each is one
//! `mixcoord`, because Attu draws only one `rootcoord`, and at most ten coordinators and proxies.

use futures::future::join_all;
use serde_json::{Value, json};

use super::operations::SYSTEM_INFO;
use crate::cluster::peers::{MemberAddress, Peers};
use crate::cluster::replica::{Peer, Replica};
use crate::limits;
use crate::pb::milvus::GetMetricsRequest;
use crate::pb::rootcoord::root_coord_client::RootCoordClient;

/// The value of a request's `in` for which a node reports only itself, and asks no other.
pub(super) const ALONE: &str = "member";
pub(super) const ROLE: &str = "mixcoord";
/// This identifier and those above it belong to the coordinators of the node that answers, and to workers.
const IDENTIFIERS_BELOW: i64 = -3;

/// Returns each member with its report on itself, or with the reason why there is none.
pub(super) async fn nodes(replica: &dyn Replica, peers: &Peers) -> Vec<Value> {
    let mut members = replica.members();
    members.retain(|member| member.id != replica.node_id());
    let answers = join_all(members.iter().map(|member| ask(peers, member)).collect::<Vec<_>>()).await;
    members.iter().zip(answers).map(|(member, answer)| node(member, answer)).collect()
}

fn node(member: &Peer, answer: Result<Value, String>) -> Value {
    let mut infos = answer.unwrap_or_else(
        |reason| json!({ "has_error": true, "error_reason": reason, "hardware_infos": { "ip": member.internal } }),
    );
    infos["name"] = format!("{ROLE}{}", member.id).into();
    infos["type"] = ROLE.into();
    infos["id"] = member.id.into();
    json!({ "identifier": IDENTIFIERS_BELOW.saturating_sub_unsigned(member.id), "connected": [], "infos": infos })
}

/// Returns an object. An older version answers with its whole topology, which also begins with itself.
async fn ask(peers: &Peers, member: &Peer) -> Result<Value, String> {
    let request = json!({ "metric_type": SYSTEM_INFO, "in": ALONE }).to_string();
    let request = GetMetricsRequest { request, ..Default::default() };
    let call = |channel| async move { RootCoordClient::new(channel).get_metrics(request).await };
    let reply = peers.ask(MemberAddress::Internal(&member.internal), limits::PROXY_CALL_WAIT, call).await?;
    let topology: Value = serde_json::from_str(&reply.response).unwrap_or_default();
    let infos = &topology["nodes_info"][0]["infos"];
    if infos.is_object() { Ok(infos.clone()) } else { Err(reply.status.unwrap_or_default().reason) }
}
