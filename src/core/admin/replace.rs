//! `MemberReplace`: one operation in four steps, each derived from the current membership. It keeps no state of its
//! own. So a repeated call continues after any interruption, on any later leader.

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::leader::{require, step_aside};
use super::member::{caught_up, checked, free};
use super::status::{is_voter, member};
use super::{AskMember, Error, Node};
use crate::cluster::peers::MemberAddress;
use crate::limits;
use crate::pb::admin::{Address, Member, MemberReplaceProgress, MemberReplaceRequest, NodeStatus, ReplacePhase};

/// The next step for the current membership.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Add,
    Wait,
    Swap,
    Promote,
    Remove,
    Done,
}

/// The channel for progress reports. If the caller has hung up, the operation ends at its next report.
type Reports = mpsc::Sender<Result<MemberReplaceProgress, Status>>;

/// Runs until the replacement is complete or cannot continue.
pub async fn run(
    node: &dyn Node,
    others: &dyn AskMember,
    request: MemberReplaceRequest,
    reports: &Reports,
) -> Result<(), Error> {
    let (old, new, force) = (request.old_id, request.new_id, request.force);
    let address = checked(new, request.new_address)?;
    if old == new {
        return Err(Error::Invalid("the new member needs an id of its own".to_owned()));
    }
    let mut reported_at = None;
    loop {
        let status = node.status()?;
        require(&status)?;
        let step = next(&status, old, new, &address)?;
        if old == status.node_id && step != Step::Done {
            return Err(step_aside(node).await);
        }
        let due = reported_at.is_none_or(|at: Instant| at.elapsed() >= limits::REPLACE_REPORT);
        if step != Step::Wait || due {
            let mut progress = progress(&step, &status, old, new);
            if step == Step::Wait {
                explain(&mut progress, others, &address, new, &status.cluster_id).await;
            }
            report(reports, progress).await?;
            reported_at = Some(Instant::now());
        }
        match step {
            Step::Add => node.add_learner(new, address.clone()).await.map(drop)?,
            // An interrupted caller who repeats the call must not find this operation still busy.
            Step::Wait => tokio::select! {
                () = sleep(limits::REPLACE_POLL) => {}
                () = reports.closed() => return Err(hung_up()),
            },
            Step::Swap => node.swap(old, new, force).await.map(drop)?,
            Step::Promote => node.promote(new, force).await.map(drop)?,
            Step::Remove => node.remove(old, force).await.map(drop)?,
            Step::Done => return Ok(()),
        }
    }
}

fn next(status: &NodeStatus, old: u64, new: u64, address: &Address) -> Result<Step, Error> {
    let leaving = member(status, old);
    let Some(coming) = member(status, new) else {
        // Without the old member, a finished replacement cannot be distinguished from a mistyped id.
        let Some(leaving) = leaving else {
            return Err(Error::NotFound(format!("neither {old} nor {new} is a member")));
        };
        votes(leaving)?;
        // The new node may use the address of the old one. Calls name their target, so neither receives calls for the
        // other.
        return free(status, address, Some(old)).map(|()| Step::Add);
    };
    if coming.address.as_ref() != Some(address) {
        return Err(Error::Invalid(format!("node {new} is a member at another address")));
    }
    Ok(match (is_voter(coming), leaving) {
        (true, Some(_)) => Step::Remove,
        (true, None) => Step::Done,
        (false, _) if caught_up(coming).is_err() => Step::Wait,
        (false, Some(leaving)) => votes(leaving).map(|()| Step::Swap)?,
        (false, None) => Step::Promote,
    })
}

fn votes(leaving: &Member) -> Result<(), Error> {
    match is_voter(leaving) {
        true => Ok(()),
        false => Err(Error::Invalid(format!("node {} is a learner; remove it and add another", leaving.id))),
    }
}

fn progress(step: &Step, status: &NodeStatus, old: u64, new: u64) -> MemberReplaceProgress {
    let target_index = status.last_log_index;
    let matched = member(status, new).and_then(|member| member.matched_index);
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

/// Asks the new node why it is not there yet.
async fn explain(progress: &mut MemberReplaceProgress, others: &dyn AskMember, at: &Address, new: u64, cluster: &str) {
    let peer = &at.peer;
    let why = match others.status(MemberAddress::Peer(peer)).await {
        Ok(there) if there.node_id != new => format!("{peer}: node {} answers there", there.node_id),
        Ok(there) if !["", cluster].contains(&there.cluster_id.as_str()) => "it belongs to another cluster".into(),
        Ok(there) if there.receives_snapshot => {
            progress.receives_snapshot = true;
            "it receives a snapshot".to_owned()
        }
        Ok(_) => return,
        Err(why) => format!("{peer}: {why}"),
    };
    progress.text = format!("waiting for node {new}: {why}");
}

async fn report(reports: &Reports, progress: MemberReplaceProgress) -> Result<(), Error> {
    reports.send(Ok(progress)).await.map_err(|_| hung_up())
}

fn hung_up() -> Error {
    Error::Failed("the caller hung up; repeat the call to continue".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::admin::Role;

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

    fn step(members: &[(u64, Role, Option<u64>)]) -> Result<Step, Error> {
        next(&status(members), 3, 4, &address(4))
    }

    #[test]
    fn each_membership_has_its_next_step() {
        use Role::{Learner, Voter};
        let one = (1, Voter, Some(0));
        assert_eq!(step(&[one, (3, Voter, None)]), Ok(Step::Add));
        assert_eq!(step(&[one, (3, Voter, None), (4, Learner, None)]), Ok(Step::Wait));
        assert_eq!(step(&[one, (3, Voter, None), (4, Learner, Some(9999))]), Ok(Step::Wait));
        assert_eq!(step(&[one, (3, Voter, None), (4, Learner, Some(3))]), Ok(Step::Swap));
        assert_eq!(step(&[one, (3, Learner, None), (4, Voter, Some(3))]), Ok(Step::Remove));
        assert_eq!(step(&[one, (4, Voter, Some(3))]), Ok(Step::Done));
        assert_eq!(step(&[one, (4, Learner, Some(3))]), Ok(Step::Promote));
        assert!(matches!(step(&[one]), Err(Error::NotFound(_))));
        assert!(matches!(step(&[one, (3, Learner, None)]), Err(Error::Invalid(_))));
    }

    #[test]
    fn an_address_that_serves_another_member_is_refused() {
        let members = status(&[(1, Role::Voter, None), (3, Role::Voter, None)]);
        assert!(matches!(next(&members, 3, 4, &address(1)), Err(Error::Invalid(_))));
        // A new disk in the old place has the old address.
        assert_eq!(next(&members, 3, 4, &address(3)), Ok(Step::Add));
        let members = status(&[(3, Role::Voter, None), (4, Role::Learner, None)]);
        assert!(matches!(next(&members, 3, 4, &address(5)), Err(Error::Invalid(_))));
    }
}
