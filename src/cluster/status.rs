//! Finds the leader and the members in the status reports of Roost's nodes.

use roost_state_machine::pb::admin::{Address, Member, MemberReport, NodeStatus, Role};

/// Returns the leader that most voters follow, or else that of the highest term, if it has answered.
///
/// The majority comes first, because the node that knows the members may itself be left over from another restore.
pub fn find_leader(reports: &[MemberReport]) -> Option<&NodeStatus> {
    let is_leader = |status: &&NodeStatus| status.leader == Some(status.node_id);
    let mut leaders = reports.iter().filter_map(|report| report.status.as_ref()).filter(is_leader);
    leaders.find(|leader| has_majority(leader, reports)).or_else(|| {
        let term = member_statuses(reports).map(|status| status.term).max()?;
        member_statuses(reports).filter(is_leader).find(|leader| leader.term == term)
    })
}

/// Counts the voters of the reports, not the leader's own: the only voter of another cluster is always its majority.
fn has_majority(leader: &NodeStatus, reports: &[MemberReport]) -> bool {
    let follows = |status: &&NodeStatus| {
        (&status.cluster_id, status.term, status.leader) == (&leader.cluster_id, leader.term, leader.leader)
    };
    let followers = voter_reports(reports).filter_map(|report| report.status.as_ref()).filter(follows);
    followers.count() * 2 > voter_reports(reports).count()
}

pub fn voter_reports(reports: &[MemberReport]) -> impl Iterator<Item = &MemberReport> {
    reports.iter().filter(|report| report.member.as_ref().is_some_and(is_voter))
}

/// Returns the report's status, unless it comes from another disk than the member's. Such a node is wiped, or belongs
/// to another cluster or restore, so its term, its leader and its alarms say nothing about this cluster.
pub fn member_status(report: &MemberReport) -> Option<&NodeStatus> {
    let recorded = report.member.as_ref().map(|member| &member.incarnation).filter(|id| !id.is_empty());
    report.status.as_ref().filter(|status| recorded.is_none_or(|id| *id == status.incarnation))
}

pub fn member_statuses(reports: &[MemberReport]) -> impl Iterator<Item = &NodeStatus> {
    reports.iter().filter_map(member_status)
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

    fn report(id: u64, term: u64, leader: u64) -> MemberReport {
        let member = Member { id, role: Role::Voter.into(), incarnation: "a".into(), ..Default::default() };
        let status =
            NodeStatus { node_id: id, term, leader: Some(leader), incarnation: "a".into(), ..Default::default() };
        MemberReport { member: Some(member), status: Some(status), ..Default::default() }
    }

    fn foreign(id: u64, term: u64, leader: u64) -> MemberReport {
        let mut report = report(id, term, leader);
        let status = report.status.as_mut().unwrap();
        status.incarnation = "b".into();
        status.members = Vec::from_iter(report.member.clone());
        report
    }

    fn down(id: u64) -> MemberReport {
        MemberReport { status: None, ..report(id, 0, 0) }
    }

    fn leader_of(reports: &[MemberReport]) -> Option<u64> {
        find_leader(reports).map(|leader| leader.node_id)
    }

    #[test]
    fn the_higher_term_of_another_cluster_hides_no_leader() {
        for leader in [3, 4] {
            assert_eq!(leader_of(&[report(1, 1, 1), report(2, 1, 1), foreign(3, 9, leader)]), Some(1));
        }
    }

    #[test]
    fn a_node_of_an_earlier_restore_finds_the_leader_of_the_majority() {
        assert_eq!(leader_of(&[foreign(1, 1, 1), foreign(2, 1, 1), report(3, 9, 3)]), Some(1));
    }

    #[test]
    fn the_only_voter_of_another_cluster_does_not_replace_a_dead_leader() {
        for term in [1, 9] {
            assert_eq!(leader_of(&[report(1, 5, 2), down(2), foreign(3, term, 3)]), None);
        }
    }

    #[test]
    fn a_leader_with_a_minority_yields_to_a_higher_term() {
        let with_third = |third| leader_of(&[report(1, 1, 1), report(2, 1, 1), third, down(4), down(5)]);
        assert_eq!(with_third(down(3)), Some(1));
        assert_eq!(with_third(report(3, 2, 4)), None);
        assert_eq!(with_third(report(3, 2, 3)), Some(3));
    }
}
