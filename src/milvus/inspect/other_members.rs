//! Adds the other cluster members to the topology that Attu and Milvus' WebUI display. Each member appears as one
//! `mixcoord`, because Attu draws only one `rootcoord`, and at most ten coordinators and proxies.

use futures::future::join_all;
use roost_cluster::peers::{MemberAddress, Peers};
use roost_cluster::raft_node::{ClusterMember, RaftNode};
use roost_state_machine::limits;
use roost_state_machine::pb::milvus::GetMetricsRequest;
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use serde_json::{Value, json};

use super::system_info::SYSTEM_INFO;

/// The value of the request field `in` that makes a node report only itself, without querying other nodes.
pub(super) const LOCAL_SCOPE: &str = "member";
pub(super) const ROLE: &str = "mixcoord";
/// Topology ids of members count down from here. This id and higher ones belong to the local coordinators and workers.
const MEMBER_ID_BASE: i64 = -3;

/// Returns one topology node per other member, holding its system info or the error from fetching it.
pub(super) async fn topology_nodes(raft: &dyn RaftNode, peers: &Peers) -> Vec<Value> {
    let mut members = raft.members();
    members.retain(|member| member.id != raft.node_id());
    let replies = join_all(members.iter().map(|member| fetch_infos(peers, member)).collect::<Vec<_>>()).await;
    members.iter().zip(replies).map(|(member, reply)| topology_node(member, reply)).collect()
}

fn topology_node(member: &ClusterMember, reply: Result<Value, String>) -> Value {
    let mut infos = reply.unwrap_or_else(
        |reason| json!({ "has_error": true, "error_reason": reason, "hardware_infos": { "ip": member.internal } }),
    );
    infos["name"] = format!("{ROLE}{}", member.id).into();
    infos["type"] = ROLE.into();
    infos["id"] = member.id.into();
    json!({ "identifier": MEMBER_ID_BASE.saturating_sub_unsigned(member.id), "connected": [], "infos": infos })
}

/// Fetches a member's system info object.
async fn fetch_infos(peers: &Peers, member: &ClusterMember) -> Result<Value, String> {
    let request = json!({ "metric_type": SYSTEM_INFO, "in": LOCAL_SCOPE }).to_string();
    let request = GetMetricsRequest { request, ..Default::default() };
    let call = |channel| async move { RootCoordClient::new(channel).get_metrics(request).await };
    let reply = peers.call(MemberAddress::Internal(&member.internal), limits::PROXY_CALL_TIMEOUT, call).await?;
    let topology: Value = serde_json::from_str(&reply.response).unwrap_or_default();
    let infos = &topology["nodes_info"][0]["infos"];
    if infos.is_object() { Ok(infos.clone()) } else { Err(reply.status.unwrap_or_default().reason) }
}
