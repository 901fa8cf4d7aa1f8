//! How empty nodes become one cluster, and never two.
//!
//! 1. The first node of the list finds that all listed nodes are empty. Their disks determine the cluster's id.
//! 2. Each promises durably to found only this cluster, if it is still empty and has promised nothing since step 1.
//! 3. With all promises the first node takes its seat. The others see that, and take theirs.
//!
//! So a second attempt either meets a member of the first and fails, or takes all empty disks away from the first.

use std::collections::BTreeSet;

use super::{Applicant, Founders, Seat, Standing};
use crate::storage::marker::ClusterId;
use crate::types::NodeId;

/// What a listed node has said, or why it has not.
pub(super) type Answer = Result<Standing, String>;

/// What an empty node does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Collect the promises of these nodes.
    Propose(Founders),
    /// Become one of these founders.
    Follow(Founders),
    /// Ask for admission at these addresses of possible leaders.
    Apply(BTreeSet<String>),
    Wait(String),
}

impl Founders {
    pub(crate) fn numbered(&self) -> impl Iterator<Item = (NodeId, &Applicant)> {
        (1..).zip(&self.0)
    }

    /// Earlier promises count, so that each attempt has its own id.
    pub(super) fn cluster(&self) -> ClusterId {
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
    /// Returns this node after its promise, or `None` if it has changed since the proposer saw it.
    pub(super) fn promise(&self, founders: &Founders) -> Option<Applicant> {
        founders.0.contains(self).then(|| Applicant { promised: Some(founders.cluster()), ..self.clone() })
    }

    /// Returns this node's seat, if its last promise was to these founders.
    pub(super) fn seat_among(&self, founders: &Founders) -> Option<Seat> {
        let cluster = self.promised.filter(|promised| *promised == founders.cluster())?;
        let (node, _) = founders.numbered().find(|(_, founder)| founder.disk == self.disk)?;
        Some(Seat { cluster, node, founders: founders.clone() })
    }

    /// `answers` has one answer for each address of the list.
    pub(super) fn next_step(&self, answers: &[Answer]) -> Step {
        let mut clusters = BTreeSet::new();
        let mut leaders = BTreeSet::new();
        for answer in answers {
            let Ok(Standing::Member { seat, leader, .. }) = answer else { continue };
            if self.seat_among(&seat.founders).is_some() {
                return Step::Follow(seat.founders.clone());
            }
            clusters.insert(seat.cluster);
            leaders.extend(leader.clone());
        }
        match clusters.len() {
            0 => self.founders(answers).map_or_else(Step::Wait, Step::Propose),
            1 => Step::Apply(leaders),
            _ => Step::Wait(format!(
                "the nodes of cluster.join belong to different clusters, {clusters:?}; stop those of the wrong one"
            )),
        }
    }

    /// Returns the founders that this node proposes, or why it proposes none.
    fn founders(&self, answers: &[Answer]) -> Result<Founders, String> {
        let mut founders: Vec<Applicant> = Vec::new();
        for (address, answer) in self.profile.list.iter().zip(answers) {
            let founder = match answer {
                Ok(Standing::Empty(founder)) => founder,
                Ok(Standing::Member { .. }) => return Err(format!("{address} belongs to a cluster")),
                Err(why) => {
                    return Err(format!(
                        "no member of a cluster answers, and a new one needs all of cluster.join; {address}: {why}"
                    ));
                }
            };
            if founder.profile.list != self.profile.list {
                return Err(format!("{address} has another cluster.join: {}", founder.profile.list.join(", ")));
            }
            if let Some(shared) = founders.iter().find_map(|other| shared(founder, other)) {
                return Err(format!("{address} has the same {shared} as another node of cluster.join"));
            }
            founders.push(founder.clone());
        }
        match founders.first() {
            Some(first) if first.disk == self.disk => Ok(Founders(founders)),
            _ => Err("all nodes of cluster.join are empty, and one of them founds the cluster".to_owned()),
        }
    }
}

fn shared(one: &Applicant, other: &Applicant) -> Option<&'static str> {
    let comparisons = [
        ("disk", one.disk == other.disk),
        ("node.name", one.profile.name == other.profile.name),
        ("advertised address", one.profile.member.peer == other.profile.member.peer),
    ];
    comparisons.into_iter().find_map(|(what, is_equal)| is_equal.then_some(what))
}
