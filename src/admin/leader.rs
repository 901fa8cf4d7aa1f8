//! Handlers for the `LeaderShow` and `LeaderTransfer` admin RPCs.

use std::time::Duration;

use roost_cluster::status::{find_member, is_voter, member_address};
use roost_state_machine::pb::admin::{LeaderShowResponse, LeaderTransferRequest, LeaderTransferResponse, NodeStatus};
use tokio::time::{Instant, sleep, timeout};

use super::{AdminError, AdminNode};
use crate::limits;

/// How long a leader transfer waits for its outcome, unless the caller sets a timeout.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum timeout of a leader transfer. An operator will not wait longer, and it is below the maximum RPC duration.
const TRANSFER_TIMEOUT_MAX: Duration = Duration::from_secs(50);

pub fn show(status: &NodeStatus) -> LeaderShowResponse {
    LeaderShowResponse {
        leader: status.leader,
        term: status.term,
        address: status.leader.and_then(|leader| member_address(status, leader)),
    }
}

/// Fails unless this node is the leader. The error identifies the current leader.
pub fn ensure_leader(status: &NodeStatus) -> Result<(), AdminError> {
    if status.members.is_empty() {
        return Err(AdminError::Uninitialized);
    }
    match status.leader {
        None => Err(AdminError::NoLeader),
        Some(leader) if leader == status.node_id => Ok(()),
        Some(leader) => Err(AdminError::NotLeader(format!("node {leader} leads, not node {}", status.node_id))),
    }
}

/// Transfers leadership, to the requested node if any, and waits for the new leader.
pub async fn transfer(
    node: &dyn AdminNode,
    request: LeaderTransferRequest,
) -> Result<LeaderTransferResponse, AdminError> {
    let before = node.status()?;
    ensure_leader(&before)?;
    let from = before.node_id;
    if request.to == Some(from) {
        return Ok(LeaderTransferResponse { from, to: from, term: before.term, took_ms: 0 });
    }
    if let Some(to) = request.to {
        let target =
            find_member(&before, to).ok_or_else(|| AdminError::NotFound(format!("node {to} is not a member")))?;
        if !is_voter(target) {
            return Err(AdminError::Invalid(format!("node {to} is a learner and cannot lead; promote it first")));
        }
    } else if before.members.iter().filter(|member| is_voter(member)).count() < 2 {
        return Err(AdminError::Invalid("there is no other voter".to_owned()));
    }
    let limit = match request.timeout_ms {
        0 => TRANSFER_TIMEOUT,
        ms => Duration::from_millis(u64::from(ms)).min(TRANSFER_TIMEOUT_MAX),
    };
    let started = Instant::now();
    node.start_transfer(request.to).await?;
    let Ok(outcome) = timeout(limit, wait_for_new_leader(node, before.term)).await else {
        let limit_ms = limit.as_millis();
        return Err(AdminError::Failed(format!("no node took over from node {from} within {limit_ms} ms")));
    };
    let (to, term) = outcome?;
    if request.to.is_some_and(|target| target != to) {
        return Err(AdminError::Failed(format!("node {to} won the election of term {term} instead")));
    }
    let took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    Ok(LeaderTransferResponse { from, to, term, took_ms })
}

/// Waits for a leader in a later term, and returns its id and term. This node may be re-elected if the target failed.
async fn wait_for_new_leader(node: &dyn AdminNode, term: u64) -> Result<(u64, u64), AdminError> {
    loop {
        let status = node.status()?;
        if let Some(leader) = status.leader.filter(|_| status.term > term) {
            return Ok((leader, status.term));
        }
        sleep(limits::ADMIN_POLL_INTERVAL).await;
    }
}

/// Transfers leadership, so that this node can leave the membership. Returns the error that refers the caller to the
/// new leader.
pub async fn step_down(node: &dyn AdminNode) -> AdminError {
    match transfer(node, LeaderTransferRequest::default()).await {
        Ok(reply) => {
            AdminError::NotLeader(format!("node {} led; node {} now leads and can continue", reply.from, reply.to))
        }
        Err(error) => error,
    }
}
