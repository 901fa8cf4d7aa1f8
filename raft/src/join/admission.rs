//! Decides whether an empty node enlarges the cluster, replaces a member, or stays outside.

use std::collections::{BTreeMap, BTreeSet};

use super::Profile;
use crate::system::{Enrolment, NodeFacts};
use crate::types::{Member, NodeId};

pub const NO_QUORUM: &str = "the cluster has no leader with a quorum, so it admits no node. Start its other members. \
                             If most of their disks are lost for good, run `roostctl cluster recover` on a survivor";

/// The present and former nodes of a cluster.
#[derive(Debug, Default)]
pub struct Roster {
    pub members: BTreeMap<NodeId, Member>,
    pub voters: BTreeSet<NodeId>,
    pub facts: BTreeMap<NodeId, NodeFacts>,
    pub enrolments: BTreeMap<NodeId, Enrolment>,
}

impl Roster {
    /// Returns the id that an earlier attempt gave to this disk, or else one that was never used.
    pub fn id_for(&self, disk: u64) -> Option<NodeId> {
        let given = self.facts.iter().find(|(_, facts)| facts.incarnation == disk && !facts.retired);
        let last = self.facts.keys().chain(self.members.keys()).max();
        given.map(|(id, _)| *id).or_else(|| last?.checked_add(1))
    }

    /// Returns the terms on which a node joins. The caller must check that the members which it replaces are silent.
    /// `is_invited`: an operator has asked for this node.
    pub fn enrolment(&self, profile: &Profile, is_invited: bool) -> Result<Enrolment, String> {
        let Profile { name, member: Member { peer, .. }, .. } = profile;
        let replaces = self.former_selves(name, peer)?;
        if replaces.is_empty()
            && !is_invited
            && let Some(removed) = self.removed(name, peer)
        {
            return Err(format!(
                "node {removed} had this name or address and was removed. To take it back, run `roostctl member add \
                 {peer}`"
            ));
        }
        let awaits_vote = replaces.is_empty() || replaces.iter().any(|id| self.voters.contains(id) || self.awaits(*id));
        Ok(Enrolment { name: name.clone(), peer: peer.clone(), replaces, awaits_vote })
    }

    fn awaits(&self, id: NodeId) -> bool {
        self.enrolments.get(&id).is_some_and(|enrolment| enrolment.awaits_vote)
    }

    /// Returns the members at this address, or else those of this name. At most one of them votes.
    fn former_selves(&self, name: &str, peer: &str) -> Result<BTreeSet<NodeId>, String> {
        let has_name = |id: &NodeId| self.enrolments.get(id).is_some_and(|enrolment| enrolment.name == name);
        let named: BTreeSet<NodeId> = self.members.keys().copied().filter(has_name).collect();
        let placed: BTreeSet<NodeId> =
            self.members.iter().filter(|(_, at)| at.peer == peer).map(|(id, _)| *id).collect();
        if let (Some(one), Some(other)) = (named.first(), placed.first())
            && named.is_disjoint(&placed)
        {
            return Err(format!("node {one} has the name {name}, but node {other} has the address {peer}"));
        }
        let mut selves = if placed.is_empty() { named } else { placed };
        // A node that was lost while it joined passes its task on.
        let inherited = selves.iter().filter_map(|id| self.enrolments.get(id)).flat_map(|lost| &lost.replaces);
        let inherited: Vec<NodeId> = inherited.copied().filter(|id| self.members.contains_key(id)).collect();
        selves.extend(inherited);
        if selves.intersection(&self.voters).count() > 1 {
            return Err(format!("the nodes {selves:?} all have the name {name} or its address"));
        }
        Ok(selves)
    }

    /// Returns a node of this name or address that has left without a successor.
    fn removed(&self, name: &str, peer: &str) -> Option<NodeId> {
        let has_left = |id: &NodeId| self.facts.get(id).is_some_and(|facts| facts.retired);
        let joined = self.enrolments.iter().filter(|(id, _)| self.members.contains_key(id) || has_left(id));
        let replaced: BTreeSet<&NodeId> = joined.flat_map(|(_, enrolment)| &enrolment.replaces).collect();
        let alike = self.enrolments.iter().filter(|(_, former)| former.name == name || former.peer == peer);
        alike.map(|(id, _)| *id).rfind(|id| has_left(id) && !replaced.contains(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(name: &str, peer: &str) -> Profile {
        Profile { name: name.into(), member: Member { peer: peer.into(), ..Member::default() }, list: Vec::new() }
    }

    impl Roster {
        fn of_three() -> Roster {
            let mut roster = Roster { voters: [1, 2, 3].into(), ..Roster::default() };
            (1..).zip(["a", "b", "c"]).for_each(|(id, name)| roster.add(id, name, &name.to_uppercase()));
            roster
        }

        fn add(&mut self, id: NodeId, name: &str, peer: &str) {
            let profile = profile(name, peer);
            self.enrolments.insert(id, self.enrolment(&profile, true).unwrap());
            self.members.insert(id, profile.member);
            self.facts.insert(id, NodeFacts { incarnation: id * 100, apply_version: 10, retired: false });
        }

        fn remove(&mut self, id: NodeId) {
            self.members.remove(&id);
            self.voters.remove(&id);
            self.facts.get_mut(&id).unwrap().retired = true;
        }

        fn replaced_by(&self, name: &str, peer: &str) -> Result<Vec<NodeId>, String> {
            self.enrolment(&profile(name, peer), false).map(|enrolment| Vec::from_iter(enrolment.replaces))
        }
    }

    #[test]
    fn a_node_replaces_one_voter_of_its_name_or_address() {
        let mut roster = Roster::of_three();
        for (name, peer) in [("c", "C"), ("c", "D"), ("d", "C")] {
            assert_eq!(roster.replaced_by(name, peer), Ok(vec![3]));
        }
        assert_eq!(roster.replaced_by("d", "D"), Ok(vec![]));
        assert!(roster.replaced_by("c", "B").is_err());
        roster.enrolments.get_mut(&2).unwrap().name = "c".into();
        assert!(roster.replaced_by("c", "D").is_err());
        assert_eq!(roster.replaced_by("c", "B"), Ok(vec![2]));
    }

    #[test]
    fn a_successor_inherits_the_task_and_the_role() {
        let mut roster = Roster::of_three();
        roster.add(4, "c", "D");
        assert_eq!(roster.replaced_by("c", "D"), Ok(vec![3, 4]));
        roster.add(5, "e", "E");
        assert!(roster.enrolment(&profile("e", "E"), false).unwrap().awaits_vote);
        roster.enrolments.get_mut(&5).unwrap().awaits_vote = false;
        assert!(!roster.enrolment(&profile("e", "E"), false).unwrap().awaits_vote);
    }

    #[test]
    fn a_removed_node_needs_an_invitation_and_a_new_id() {
        let mut roster = Roster::of_three();
        roster.add(4, "c", "D");
        assert_eq!([400, 7].map(|disk| roster.id_for(disk)), [Some(4), Some(5)]);
        roster.remove(3);
        assert_eq!(roster.replaced_by("e", "C"), Ok(vec![]), "the address of a replaced node is free");
        roster.remove(4);
        assert!(roster.replaced_by("c", "E").is_err() && roster.replaced_by("e", "D").is_err());
        assert!(roster.enrolment(&profile("c", "D"), true).is_ok());
        assert_eq!(roster.id_for(400), Some(5));
    }
}
