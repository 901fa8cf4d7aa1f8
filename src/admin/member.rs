//! Handlers for `Init` and for membership changes. Requests are validated against the current membership only to give
//! clear errors; the Raft host makes the final decision. A change that is already in effect succeeds.

use roost_cluster::peers::MemberAddress;
use roost_cluster::status::{find_member, is_voter};
use roost_state_machine::pb::admin::{
    Address, InitRequest, InitResponse, Member, MemberAddRequest, MemberChangeResponse, MemberListResponse,
    MemberMoveRequest, MemberPromoteRequest, MemberRemoveRequest, NodeStatus,
};

use super::leader::{ensure_leader, step_down};
use super::{AdminError, AdminNode, MemberClient};

/// Maximum lag at which a learner may be promoted. It will receive the remaining entries before its vote is needed.
const PROMOTE_LAG_ENTRIES_MAX: u64 = 1000;

pub fn list(status: NodeStatus) -> MemberListResponse {
    MemberListResponse { members: status.members, term: status.term, leader: status.leader }
}

pub async fn initialize(node: &dyn AdminNode, request: InitRequest) -> Result<InitResponse, AdminError> {
    let status = node.status()?;
    if !status.members.is_empty() {
        return Err(AdminError::Initialized(status.cluster_id));
    }
    let mut voters: Vec<(u64, Address)> = Vec::new();
    for Member { id, address, .. } in request.members {
        let address = validate_address(id, address)?;
        if voters.iter().any(|(other, used)| *other == id || used.peer == address.peer) {
            return Err(AdminError::Invalid(format!("node {id} or its peer address is named twice")));
        }
        voters.push((id, address));
    }
    if !voters.iter().any(|(id, _)| *id == status.node_id) {
        return Err(AdminError::Invalid(format!("this is node {}, which is not among the members", status.node_id)));
    }
    let cluster_id = node.initialize(voters).await?;
    Ok(InitResponse { cluster_id })
}

pub async fn add(
    node: &dyn AdminNode,
    client: &dyn MemberClient,
    request: MemberAddRequest,
) -> Result<MemberChangeResponse, AdminError> {
    match &request.address {
        Some(addr) if request.id == 0 && addr.client.is_empty() && addr.internal.is_empty() => {
            add_by_address(node, client, &addr.peer).await
        }
        _ => add_learner(node, request).await,
    }
}

/// Adds the node at a peer address. A node without an id yet answers no status request, so it is invited to join.
async fn add_by_address(
    node: &dyn AdminNode,
    client: &dyn MemberClient,
    peer: &str,
) -> Result<MemberChangeResponse, AdminError> {
    let status = node.status()?;
    ensure_leader(&status)?;
    let Ok(remote) = client.status(MemberAddress::Peer(peer)).await else {
        node.invite(peer).await?;
        return node.status().map(unchanged_response);
    };
    if !remote.cluster_id.is_empty() && remote.cluster_id != status.cluster_id {
        return Err(AdminError::Invalid(format!(
            "the node at {peer} belongs to another cluster, {}",
            remote.cluster_id
        )));
    }
    add_learner(node, MemberAddRequest { id: remote.node_id, address: remote.address }).await
}

async fn add_learner(node: &dyn AdminNode, request: MemberAddRequest) -> Result<MemberChangeResponse, AdminError> {
    let status = node.status()?;
    ensure_leader(&status)?;
    let address = validate_address(request.id, request.address)?;
    match find_member(&status, request.id) {
        Some(target) if target.address.as_ref() == Some(&address) => return Ok(unchanged_response(status)),
        Some(_) => return Err(AdminError::Invalid(format!("node {} is a member at another address", request.id))),
        None => ensure_address_unused(&status, &address, None)?,
    }
    let index = node.add_learner(request.id, address).await?;
    changed_response(node, index)
}

/// Updates a member's addresses after verifying that it responds there, because a wrong address would cost the cluster
/// a member. The new address may still be recorded for another member, since two members may have swapped addresses.
pub async fn move_member(
    node: &dyn AdminNode,
    client: &dyn MemberClient,
    request: MemberMoveRequest,
) -> Result<MemberChangeResponse, AdminError> {
    let status = node.status()?;
    let id = request.id;
    ensure_leader(&status)?;
    let address = validate_address(id, request.address)?;
    let target = find_member(&status, id).ok_or_else(|| member_not_found(id))?;
    if target.address.as_ref() == Some(&address) {
        return Ok(unchanged_response(status));
    }
    let Address { peer, internal, .. } = &address;
    let mut listeners = vec![("peer", peer, MemberAddress::Peer(peer))];
    if !client.avoids_internal_listeners() {
        listeners.push(("internal", internal, MemberAddress::Internal(internal)));
    }
    for (name, addr, listener) in listeners {
        let reason = match client.status(listener).await {
            Ok(remote) if remote.node_id == id && remote.cluster_id == status.cluster_id => continue,
            Ok(remote) => format!("node {} answers there", remote.node_id),
            Err(reason) => reason,
        };
        return Err(AdminError::Invalid(format!("node {id} is not at {addr}, its new {name} address: {reason}")));
    }
    let index = node.move_member(id, address).await?;
    changed_response(node, index)
}

pub async fn promote(node: &dyn AdminNode, request: MemberPromoteRequest) -> Result<MemberChangeResponse, AdminError> {
    let MemberPromoteRequest { id, force } = request;
    let status = node.status()?;
    ensure_leader(&status)?;
    let target = find_member(&status, id).ok_or_else(|| member_not_found(id))?;
    if is_voter(target) {
        return Ok(unchanged_response(status));
    }
    ensure_caught_up(target)?;
    let index = node.promote(id, force).await?;
    changed_response(node, index)
}

pub async fn remove(node: &dyn AdminNode, request: MemberRemoveRequest) -> Result<MemberChangeResponse, AdminError> {
    let MemberRemoveRequest { id, force } = request;
    let status = node.status()?;
    ensure_leader(&status)?;
    let target = find_member(&status, id).ok_or_else(|| member_not_found(id))?;
    let voters = status.members.iter().filter(|member| is_voter(member)).count();
    if is_voter(target) && voters < 2 {
        return Err(AdminError::Invalid(format!("node {id} is the last voter")));
    }
    if id == status.node_id {
        return Err(step_down(node).await);
    }
    let index = node.remove(id, force).await?;
    changed_response(node, index)
}

/// Returns the address if it is complete and the id is valid.
pub fn validate_address(id: u64, address: Option<Address>) -> Result<Address, AdminError> {
    if id == 0 {
        return Err(AdminError::Invalid("node ids begin at 1".to_owned()));
    }
    let address = address.unwrap_or_default();
    for (name, text) in [("peer", &address.peer), ("client", &address.client), ("internal", &address.internal)] {
        let parsed = text.parse::<http::uri::Authority>().ok();
        let usable = parsed.is_some_and(|addr| addr.port_u16().is_some_and(|port| port > 0) && !addr.host().is_empty());
        if !usable || text.contains('@') {
            return Err(AdminError::Invalid(format!("node {id}: the {name} address '{text}' is not host:port")));
        }
    }
    Ok(address)
}

/// Fails if a member other than `except` already has this peer address, which suggests a typo.
pub fn ensure_address_unused(status: &NodeStatus, address: &Address, except: Option<u64>) -> Result<(), AdminError> {
    let conflicts = |member: &&Member| {
        Some(member.id) != except && member.address.as_ref().is_some_and(|other| other.peer == address.peer)
    };
    match status.members.iter().find(conflicts) {
        Some(other) => Err(AdminError::Invalid(format!("node {} is already reached at {}", other.id, address.peer))),
        None => Ok(()),
    }
}

/// Fails if the learner is far behind, because it would stall commits once its vote counts.
pub fn ensure_caught_up(learner: &Member) -> Result<(), AdminError> {
    match learner.lag_entries {
        Some(lag) if lag <= PROMOTE_LAG_ENTRIES_MAX => Ok(()),
        Some(lag) => Err(AdminError::Lagging(format!("node {} is {lag} entries behind; wait for it", learner.id))),
        None => Err(AdminError::Lagging(format!("node {} has not answered the leader yet", learner.id))),
    }
}

fn member_not_found(id: u64) -> AdminError {
    AdminError::NotFound(format!("node {id} is not a member"))
}

fn changed_response(node: &dyn AdminNode, index: u64) -> Result<MemberChangeResponse, AdminError> {
    Ok(MemberChangeResponse { index, members: node.status()?.members })
}

fn unchanged_response(status: NodeStatus) -> MemberChangeResponse {
    MemberChangeResponse { index: status.committed_index, members: status.members }
}
