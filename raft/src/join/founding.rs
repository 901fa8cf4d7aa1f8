//! The bootstrap protocol, by which empty nodes form exactly one cluster.
//!
//! 1. The first node in the join list sees that all listed nodes are empty. Their disks determine the cluster id.
//! 2. Each node durably promises to form only this cluster, if it is still empty and has promised nothing since step 1.
//! 3. Once all have promised, the first node stores its member identity. The others see that and store theirs.
//!
//! So a second attempt either finds a member of the first and fails, or supersedes all promises made to the first.

use std::collections::BTreeSet;

use super::{Applicant, Founders, JoinState, MemberIdentity};
use crate::storage::marker::ClusterId;
use crate::types::NodeId;

/// A listed node's state, or the reason why it could not be fetched.
pub(super) type DescribeResult = Result<JoinState, String>;

/// What an empty node does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum JoinStep {
    /// Collect the promises of these nodes.
    Propose(Founders),
    /// Become one of these founders.
    Follow(Founders),
    /// Ask for admission at these addresses of possible leaders.
    Join(BTreeSet<String>),
    Wait(String),
}

impl Founders {
    pub(crate) fn with_ids(&self) -> impl Iterator<Item = (NodeId, &Applicant)> {
        (1..).zip(&self.0)
    }

    /// Derives the cluster id. Earlier promises are hashed too, so that each attempt gets a different id.
    pub(super) fn cluster_id(&self) -> ClusterId {
        let mut hasher = blake3::Hasher::new_derive_key("roost 2026 founded cluster id v1");
        for founder in &self.0 {
            hasher.update(&founder.disk.to_be_bytes());
            hasher.update(&founder.promised.map_or(0, |id| id.0).to_be_bytes());
        }
        let mut id = [0; 16];
        hasher.finalize_xof().fill(&mut id);
        ClusterId(u128::from_be_bytes(id))
    }
}

impl Applicant {
    /// Returns this applicant with the promise recorded, or `None` if it has changed since the proposer saw it.
    pub(super) fn promise(&self, founders: &Founders) -> Option<Applicant> {
        founders.0.contains(self).then(|| Applicant { promised: Some(founders.cluster_id()), ..self.clone() })
    }

    /// Returns this node's identity in the new cluster, if its last promise was to these founders.
    pub(super) fn founder_identity(&self, founders: &Founders) -> Option<MemberIdentity> {
        let cluster = self.promised.filter(|promised| *promised == founders.cluster_id())?;
        let (node, _) = founders.with_ids().find(|(_, founder)| founder.disk == self.disk)?;
        Some(MemberIdentity { cluster, node, founders: founders.clone() })
    }

    /// Decides what to do next. `replies` has one entry for each address in the join list.
    pub(super) fn next_step(&self, replies: &[DescribeResult]) -> JoinStep {
        let mut clusters = BTreeSet::new();
        let mut leaders = BTreeSet::new();
        for reply in replies {
            let Ok(JoinState::Member { identity, leader, .. }) = reply else { continue };
            if self.founder_identity(&identity.founders).is_some() {
                return JoinStep::Follow(identity.founders.clone());
            }
            clusters.insert(identity.cluster);
            leaders.extend(leader.clone());
        }
        match clusters.len() {
            0 => self.propose_founders(replies).map_or_else(JoinStep::Wait, JoinStep::Propose),
            1 => JoinStep::Join(leaders),
            _ => JoinStep::Wait(format!(
                "the nodes of cluster.join belong to different clusters, {clusters:?}; stop those of the wrong one"
            )),
        }
    }

    /// Returns the founders that this node proposes, or why it proposes none.
    fn propose_founders(&self, replies: &[DescribeResult]) -> Result<Founders, String> {
        let mut founders: Vec<Applicant> = Vec::new();
        for (address, reply) in self.profile.list.iter().zip(replies) {
            let founder = match reply {
                Ok(JoinState::Empty(founder)) => founder,
                Ok(JoinState::Member { .. }) => return Err(format!("{address} belongs to a cluster")),
                Err(reason) => {
                    return Err(format!(
                        "no member of a cluster answers, and a new one needs all of cluster.join; {address}: {reason}"
                    ));
                }
            };
            if founder.profile.list != self.profile.list {
                return Err(format!("{address} has another cluster.join: {}", founder.profile.list.join(", ")));
            }
            if let Some(duplicate) = founders.iter().find_map(|other| duplicate_field(founder, other)) {
                return Err(format!("{address} has the same {duplicate} as another node of cluster.join"));
            }
            founders.push(founder.clone());
        }
        match founders.first() {
            Some(first) if first.disk == self.disk => Ok(Founders(founders)),
            _ => Err("all nodes of cluster.join are empty, and one of them founds the cluster".to_owned()),
        }
    }
}

fn duplicate_field(node: &Applicant, other: &Applicant) -> Option<&'static str> {
    let comparisons = [
        ("disk", node.disk == other.disk),
        ("node.name", node.profile.name == other.profile.name),
        ("advertised address", node.profile.member.peer == other.profile.member.peer),
    ];
    comparisons.into_iter().find_map(|(field, is_equal)| is_equal.then_some(field))
}
