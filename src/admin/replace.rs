//! Handler for the `MemberReplace` admin RPC: add a learner, wait for it, swap it in, remove the old member. Each step
//! is derived from the current membership, so a repeated call resumes after any interruption, even on a new leader.

use roost_cluster::peers::MemberAddress;
use roost_cluster::status::{find_member, is_voter};
use roost_state_machine::pb::admin::{
    Address, Member, MemberReplaceProgress, MemberReplaceRequest, NodeStatus, ReplacePhase,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::leader::{ensure_leader, step_down};
use super::member::{ensure_address_unused, ensure_caught_up, validate_address};
use super::{AdminError, AdminNode, MemberClient};
use crate::limits;

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Add,
    Wait,
    Swap,
    Promote,
    Remove,
    Done,
}

/// The channel for progress reports. If the caller has disconnected, the operation ends at its next report.
type ProgressSender = mpsc::Sender<Result<MemberReplaceProgress, Status>>;

/// Runs until the replacement is complete or cannot continue.
pub async fn run(
    node: &dyn AdminNode,
    client: &dyn MemberClient,
    request: MemberReplaceRequest,
    tx: &ProgressSender,
) -> Result<(), AdminError> {
    let old = request.old_id;
    let new = request.new_id;
    let force = request.force;
    let address = validate_address(new, request.new_address)?;
    if old == new {
        return Err(AdminError::Invalid("the new member needs an id of its own".to_owned()));
    }
    let mut reported_at = None;
    loop {
        let status = node.status()?;
        ensure_leader(&status)?;
        let step = next_step(&status, old, new, &address)?;
        if old == status.node_id && step != Step::Done {
            return Err(step_down(node).await);
        }
        let due = reported_at.is_none_or(|at: Instant| at.elapsed() >= limits::REPLACE_REPORT_INTERVAL);
        if step != Step::Wait || due {
            let mut progress = build_progress(&step, &status, old, new);
            if step == Step::Wait {
                explain_wait(&mut progress, client, &address, new, &status.cluster_id).await;
            }
            tx.send(Ok(progress)).await.map_err(|_| disconnected_error())?;
            reported_at = Some(Instant::now());
        }
        match step {
            Step::Add => node.add_learner(new, address.clone()).await.map(drop)?,
            // Stop as soon as the caller disconnects, so that its retry is not rejected as busy.
            Step::Wait => tokio::select! {
                () = sleep(limits::REPLACE_POLL_INTERVAL) => {}
                () = tx.closed() => return Err(disconnected_error()),
            },
            Step::Swap => node.swap(old, new, force).await.map(drop)?,
            Step::Promote => node.promote(new, force).await.map(drop)?,
            Step::Remove => node.remove(old, force).await.map(drop)?,
            Step::Done => return Ok(()),
        }
    }
}

fn next_step(status: &NodeStatus, old: u64, new: u64, address: &Address) -> Result<Step, AdminError> {
    let old_member = find_member(status, old);
    let Some(new_member) = find_member(status, new) else {
        // Without the old member, a finished replacement cannot be distinguished from a mistyped id.
        let Some(old_member) = old_member else {
            return Err(AdminError::NotFound(format!("neither {old} nor {new} is a member")));
        };
        ensure_voter(old_member)?;
        // The new node may reuse the old node's address, because each peer RPC carries its target's id.
        return ensure_address_unused(status, address, Some(old)).map(|()| Step::Add);
    };
    if new_member.address.as_ref() != Some(address) {
        return Err(AdminError::Invalid(format!("node {new} is a member at another address")));
    }
    Ok(match old_member {
        Some(_) if is_voter(new_member) => Step::Remove,
        None if is_voter(new_member) => Step::Done,
        _ if ensure_caught_up(new_member).is_err() => Step::Wait,
        Some(old_member) => ensure_voter(old_member).map(|()| Step::Swap)?,
        None => Step::Promote,
    })
}

fn ensure_voter(old_member: &Member) -> Result<(), AdminError> {
    if is_voter(old_member) {
        Ok(())
    } else {
        Err(AdminError::Invalid(format!("node {} is a learner; remove it and add another", old_member.id)))
    }
}

fn build_progress(step: &Step, status: &NodeStatus, old: u64, new: u64) -> MemberReplaceProgress {
    let target_index = status.last_log_index;
    let matched = find_member(status, new).and_then(|member| member.matched_index);
    let (phase, text) = match step {
        Step::Add => (ReplacePhase::Add, format!("adding node {new} as a learner")),
        Step::Wait => (
            ReplacePhase::CatchUp,
            match matched {
                Some(matched) => format!("node {new} holds {matched} of {target_index} entries"),
                None => format!("waiting for node {new} to answer; is it started with an empty data directory?"),
            },
        ),
        Step::Swap => (ReplacePhase::Swap, format!("node {new} votes from now on in place of node {old}")),
        Step::Promote => (ReplacePhase::Swap, format!("node {old} was removed; node {new} votes from now on")),
        Step::Remove => (ReplacePhase::Remove, format!("removing node {old} from the membership")),
        Step::Done => {
            (ReplacePhase::Done, format!("node {new} has replaced node {old}; stop node {old} and wipe its disk"))
        }
    };
    MemberReplaceProgress {
        phase: phase.into(),
        text,
        matched_index: matched.unwrap_or_default(),
        target_index,
        receives_snapshot: false,
    }
}

/// Queries the new node, and adds the reason why it has not caught up to `progress`.
async fn explain_wait(
    progress: &mut MemberReplaceProgress,
    client: &dyn MemberClient,
    address: &Address,
    new: u64,
    cluster: &str,
) {
    let peer = &address.peer;
    let reason = match client.status(MemberAddress::Peer(peer)).await {
        Ok(remote) if remote.node_id != new => format!("{peer}: node {} answers there", remote.node_id),
        Ok(remote) if !["", cluster].contains(&remote.cluster_id.as_str()) => "it belongs to another cluster".into(),
        Ok(remote) if remote.receives_snapshot => {
            progress.receives_snapshot = true;
            "it receives a snapshot".to_owned()
        }
        Ok(_) => return,
        Err(reason) => format!("{peer}: {reason}"),
    };
    progress.text = format!("waiting for node {new}: {reason}");
}

fn disconnected_error() -> AdminError {
    AdminError::Failed("the caller hung up; repeat the call to continue".to_owned())
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::admin::Role;

    use super::*;

    fn address(id: u64) -> Address {
        Address { peer: format!("h:{id}1"), client: format!("h:{id}2"), internal: format!("h:{id}3") }
    }

    fn status(members: &[(u64, Role, Option<u64>)]) -> NodeStatus {
        let members = members.iter().map(|(id, role, lag_entries)| Member {
            id: *id,
            role: (*role).into(),
            address: Some(address(*id)),
            lag_entries: *lag_entries,
            ..Default::default()
        });
        NodeStatus { node_id: 1, leader: Some(1), members: members.collect(), ..Default::default() }
    }

    fn step(members: &[(u64, Role, Option<u64>)]) -> Result<Step, AdminError> {
        next_step(&status(members), 3, 4, &address(4))
    }

    #[test]
    fn each_membership_has_its_next_step() {
        use Role::{Learner, Voter};
        let leader = (1, Voter, Some(0));
        assert_eq!(step(&[leader, (3, Voter, None)]), Ok(Step::Add));
        assert_eq!(step(&[leader, (3, Voter, None), (4, Learner, None)]), Ok(Step::Wait));
        assert_eq!(step(&[leader, (3, Voter, None), (4, Learner, Some(9999))]), Ok(Step::Wait));
        assert_eq!(step(&[leader, (3, Voter, None), (4, Learner, Some(3))]), Ok(Step::Swap));
        assert_eq!(step(&[leader, (3, Learner, None), (4, Voter, Some(3))]), Ok(Step::Remove));
        assert_eq!(step(&[leader, (4, Voter, Some(3))]), Ok(Step::Done));
        assert_eq!(step(&[leader, (4, Learner, Some(3))]), Ok(Step::Promote));
        assert!(matches!(step(&[leader]), Err(AdminError::NotFound(_))));
        assert!(matches!(step(&[leader, (3, Learner, None)]), Err(AdminError::Invalid(_))));
    }

    #[test]
    fn an_address_that_serves_another_member_is_refused() {
        let members = status(&[(1, Role::Voter, None), (3, Role::Voter, None)]);
        assert!(matches!(next_step(&members, 3, 4, &address(1)), Err(AdminError::Invalid(_))));
        // A node with a replaced disk keeps the old address.
        assert_eq!(next_step(&members, 3, 4, &address(3)), Ok(Step::Add));
        let members = status(&[(3, Role::Voter, None), (4, Role::Learner, None)]);
        assert!(matches!(next_step(&members, 3, 4, &address(5)), Err(AdminError::Invalid(_))));
    }
}
