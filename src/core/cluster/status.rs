//! Finds the leader and the members in the status reports of Roost's nodes.

use crate::pb::admin::{Address, Member, NodeStatus, Role};

/// Returns the leader that most of its voters follow, or else that of the highest term, if its status is in the list.
///
/// The majority comes first, because a node of another cluster or restore can have any term.
pub fn find_leader<'a>(statuses: impl Iterator<Item = &'a NodeStatus> + Clone) -> Option<&'a NodeStatus> {
    let term = statuses.clone().map(|status| status.term).max()?;
    let mut leaders = statuses.clone().filter(|status| status.leader == Some(status.node_id));
    let with_majority = leaders.clone().filter_map(|leader| Some((count_majority(leader, statuses.clone())?, leader)));
    match with_majority.max_by_key(|(count, leader)| (*count, leader.term)) {
        Some((_, leader)) => Some(leader),
        None => leaders.find(|leader| leader.term == term),
    }
}

/// Returns how many of the leader's voters follow it in its term, including itself, if they are a majority.
fn count_majority<'a>(leader: &NodeStatus, statuses: impl Iterator<Item = &'a NodeStatus>) -> Option<usize> {
    let followers = statuses.filter(|status| (status.term, status.leader) == (leader.term, leader.leader));
    let count = followers.filter(|status| find_member(leader, status.node_id).is_some_and(is_voter)).count();
    let voters = leader.members.iter().filter(|member| is_voter(member)).count();
    (count * 2 > voters).then_some(count)
}

pub fn find_member(status: &NodeStatus, id: u64) -> Option<&Member> {
    status.members.iter().find(|member| member.id == id)
}

pub fn member_address(status: &NodeStatus, id: u64) -> Option<Address> {
    find_member(status, id)?.address.clone()
}

pub fn is_voter(member: &Member) -> bool {
    member.role() == Role::Voter
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(node_id: u64, term: u64, leader: u64, voters: &[u64]) -> NodeStatus {
        let members = voters.iter().map(|id| Member { id: *id, role: Role::Voter.into(), ..Default::default() });
        NodeStatus { node_id, term, leader: Some(leader), members: members.collect(), ..Default::default() }
    }

    fn leader_of(statuses: &[NodeStatus]) -> Option<u64> {
        find_leader(statuses.iter()).map(|leader| leader.node_id)
    }

    #[test]
    fn the_higher_term_of_another_cluster_hides_no_leader() {
        for foreign in [status(3, 9, 4, &[3, 4, 5]), status(3, 9, 3, &[3, 4, 5]), status(3, 9, 3, &[3])] {
            assert_eq!(leader_of(&[status(1, 1, 1, &[1, 2, 3]), status(2, 1, 1, &[1, 2, 3]), foreign]), Some(1));
        }
    }

    #[test]
    fn a_leader_with_a_minority_yields_to_a_higher_term() {
        let voters = [1, 2, 3, 4, 5];
        let (leader, follower) = (status(1, 1, 1, &voters), status(2, 1, 1, &voters));
        assert_eq!(leader_of(&[leader.clone(), follower.clone()]), Some(1));
        assert_eq!(leader_of(&[leader.clone(), follower.clone(), status(3, 2, 4, &voters)]), None);
        assert_eq!(leader_of(&[leader, follower, status(3, 2, 3, &voters)]), Some(3));
    }
}
