//! Decides whether an empty node joins as an additional member, replaces a member, or is rejected.

use std::collections::{BTreeMap, BTreeSet};

use super::NodeProfile;
use crate::system::{Enrolment, MemberRecord};
use crate::types::{Member, NodeId};

/// Joining nodes compare responses with this text, also those of older releases, so it must not change.
pub const NO_QUORUM: &str = "the cluster has no leader with a quorum, so it admits no node. Start its other members. \
                             If most of their disks are lost for good, run `roostctl cluster recover` on a survivor";

/// The present and former nodes of a cluster.
#[derive(Debug, Default)]
pub struct MemberRegistry {
    pub members: BTreeMap<NodeId, Member>,
    pub voters: BTreeSet<NodeId>,
    pub records: BTreeMap<NodeId, MemberRecord>,
    /// Each node's name, the members that it replaces, and whether it awaits promotion to voter (`awaits_vote`).
    pub enrolments: BTreeMap<NodeId, Enrolment>,
}

impl MemberRegistry {
    /// Returns the node id that an earlier attempt gave to this disk id (incarnation), or else an unused one.
    pub fn id_for(&self, disk: u64) -> Option<NodeId> {
        let assigned = self.records.iter().find(|(_, record)| record.incarnation == disk && !record.retired);
        let last = self.records.keys().chain(self.members.keys()).max();
        assigned.map(|(id, _)| *id).or_else(|| last?.checked_add(1))
    }

    /// Decides which members a joining node replaces and whether it will vote. The caller must check that those members
    /// are unresponsive. `is_invited` means that an operator has explicitly added the node.
    pub fn plan_enrolment(&self, profile: &NodeProfile, is_invited: bool) -> Result<Enrolment, String> {
        let NodeProfile { name, member: Member { peer, .. }, .. } = profile;
        let replaces = self.predecessors(name, peer)?;
        if replaces.is_empty()
            && !is_invited
            && let Some(removed) = self.find_removed(name, peer)
        {
            return Err(format!(
                "node {removed} had this name or address and was removed. To add it again, run `roostctl member add \
                 {peer}`"
            ));
        }
        let awaits_vote =
            replaces.is_empty() || replaces.iter().any(|id| self.voters.contains(id) || self.awaits_promotion(*id));
        Ok(Enrolment { name: name.clone(), peer: peer.clone(), replaces, awaits_vote })
    }

    fn awaits_promotion(&self, id: NodeId) -> bool {
        self.enrolments.get(&id).is_some_and(|enrolment| enrolment.awaits_vote)
    }

    /// Returns the members with this address, or else those with this name. At most one of them is a voter.
    fn predecessors(&self, name: &str, peer: &str) -> Result<BTreeSet<NodeId>, String> {
        let has_name = |id: &NodeId| self.enrolments.get(id).is_some_and(|enrolment| enrolment.name == name);
        let by_name: BTreeSet<NodeId> = self.members.keys().copied().filter(has_name).collect();
        let by_address: BTreeSet<NodeId> =
            self.members.iter().filter(|(_, member)| member.peer == peer).map(|(id, _)| *id).collect();
        if let (Some(first), Some(second)) = (by_name.first(), by_address.first())
            && by_name.is_disjoint(&by_address)
        {
            return Err(format!("node {first} has the name {name}, but node {second} has the address {peer}"));
        }
        let mut ids = if by_address.is_empty() { by_name } else { by_address };
        // If a predecessor was lost while joining, also replace the members that it was meant to replace.
        let inherited = ids.iter().filter_map(|id| self.enrolments.get(id)).flat_map(|lost| &lost.replaces);
        let inherited: Vec<NodeId> = inherited.copied().filter(|id| self.members.contains_key(id)).collect();
        ids.extend(inherited);
        if ids.intersection(&self.voters).count() > 1 {
            return Err(format!("the nodes {ids:?} all have the name {name} or its address"));
        }
        Ok(ids)
    }

    /// Returns a node with this name or address that was removed without being replaced.
    fn find_removed(&self, name: &str, peer: &str) -> Option<NodeId> {
        let has_left = |id: &NodeId| self.records.get(id).is_some_and(|record| record.retired);
        let joined = self.enrolments.iter().filter(|(id, _)| self.members.contains_key(id) || has_left(id));
        let replaced: BTreeSet<&NodeId> = joined.flat_map(|(_, enrolment)| &enrolment.replaces).collect();
        let matches = self.enrolments.iter().filter(|(_, former)| former.name == name || former.peer == peer);
        matches.map(|(id, _)| *id).rfind(|id| has_left(id) && !replaced.contains(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(name: &str, peer: &str) -> NodeProfile {
        NodeProfile { name: name.into(), member: Member { peer: peer.into(), ..Member::default() }, list: Vec::new() }
    }

    impl MemberRegistry {
        fn three_voters() -> MemberRegistry {
            let mut registry = MemberRegistry { voters: [1, 2, 3].into(), ..MemberRegistry::default() };
            for (id, name) in (1..).zip(["a", "b", "c"]) {
                registry.add(id, name, &name.to_uppercase());
            }
            registry
        }

        fn add(&mut self, id: NodeId, name: &str, peer: &str) {
            let profile = profile(name, peer);
            self.enrolments.insert(id, self.plan_enrolment(&profile, true).unwrap());
            self.members.insert(id, profile.member);
            self.records.insert(id, MemberRecord { incarnation: id * 100, apply_version: 10, retired: false });
        }

        fn remove(&mut self, id: NodeId) {
            self.members.remove(&id);
            self.voters.remove(&id);
            self.records.get_mut(&id).unwrap().retired = true;
        }

        fn replaced_by(&self, name: &str, peer: &str) -> Result<Vec<NodeId>, String> {
            self.plan_enrolment(&profile(name, peer), false).map(|enrolment| Vec::from_iter(enrolment.replaces))
        }
    }

    #[test]
    fn a_node_replaces_one_voter_of_its_name_or_address() {
        let mut registry = MemberRegistry::three_voters();
        for (name, peer) in [("c", "C"), ("c", "D"), ("d", "C")] {
            assert_eq!(registry.replaced_by(name, peer), Ok(vec![3]));
        }
        assert_eq!(registry.replaced_by("d", "D"), Ok(vec![]));
        assert!(registry.replaced_by("c", "B").is_err());
        registry.enrolments.get_mut(&2).unwrap().name = "c".into();
        assert!(registry.replaced_by("c", "D").is_err());
        assert_eq!(registry.replaced_by("c", "B"), Ok(vec![2]));
    }

    #[test]
    fn a_successor_inherits_the_task_and_the_role() {
        let mut registry = MemberRegistry::three_voters();
        registry.add(4, "c", "D");
        assert_eq!(registry.replaced_by("c", "D"), Ok(vec![3, 4]));
        registry.add(5, "e", "E");
        assert!(registry.plan_enrolment(&profile("e", "E"), false).unwrap().awaits_vote);
        registry.enrolments.get_mut(&5).unwrap().awaits_vote = false;
        assert!(!registry.plan_enrolment(&profile("e", "E"), false).unwrap().awaits_vote);
    }

    #[test]
    fn a_removed_node_needs_an_invitation_and_a_new_id() {
        let mut registry = MemberRegistry::three_voters();
        registry.add(4, "c", "D");
        assert_eq!([400, 7].map(|disk| registry.id_for(disk)), [Some(4), Some(5)]);
        registry.remove(3);
        assert_eq!(registry.replaced_by("e", "C"), Ok(vec![]), "the address of a replaced node is free");
        registry.remove(4);
        assert!(registry.replaced_by("c", "E").is_err() && registry.replaced_by("e", "D").is_err());
        assert!(registry.plan_enrolment(&profile("c", "D"), true).is_ok());
        assert_eq!(registry.id_for(400), Some(5));
    }
}
