//! Tests the bootstrap protocol under random schedules: calls are delayed or lost, nodes restart, and an address moves
//! to a new disk or back to an old one. Nodes that have lost their address keep running.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::founding::{DescribeResult, JoinStep};
use super::*;

enum Phase {
    Asking(Vec<DescribeResult>),
    /// Holds the join list positions of the nodes that have not promised yet.
    Proposing(Founders, Vec<usize>),
}

struct Node {
    position: usize,
    own: Applicant,
    identity: Option<MemberIdentity>,
    phase: Phase,
}

struct World {
    nodes: Vec<Node>,
    /// The node that responds at each position of the join list.
    listed: Vec<usize>,
    random: StdRng,
}

fn applicant(position: usize, size: usize, disk: usize) -> Applicant {
    let member = Member { peer: position.to_string(), ..Member::default() };
    let profile =
        NodeProfile { name: position.to_string(), member, list: (0..size).map(|at| at.to_string()).collect() };
    Applicant { profile, disk: disk as u64, ..Applicant::default() }
}

impl World {
    fn new(seed: u64) -> World {
        let size = [2, 3, 3, 5][seed as usize % 4];
        let mut world = World { nodes: Vec::new(), listed: vec![0; size], random: StdRng::seed_from_u64(seed) };
        for position in 0..size {
            world.wipe(position);
        }
        world
    }

    fn wipe(&mut self, position: usize) {
        self.listed[position] = self.nodes.len();
        let own = applicant(position, self.listed.len(), self.nodes.len());
        self.nodes.push(Node { position, own, identity: None, phase: Phase::Asking(Vec::new()) });
    }

    fn run(&mut self, steps: usize, has_faults: bool, has_wipes: bool) {
        for _ in 0..steps {
            let node = self.random.random_range(0..self.nodes.len());
            let position = self.nodes[node].position;
            match self.random.random_range(0..100) {
                0..4 if has_wipes && self.nodes.len() < self.listed.len() + 2 => self.wipe(position),
                4..30 if has_wipes => self.listed[position] = node,
                30..32 if has_faults => self.nodes[node].phase = Phase::Asking(Vec::new()),
                draw if self.nodes[node].identity.is_none() => self.advance(node, has_faults && draw > 90),
                _ => {}
            }
        }
    }

    /// Makes one call or one decision.
    fn advance(&mut self, at: usize, is_lost: bool) {
        let node = &mut self.nodes[at];
        match std::mem::replace(&mut node.phase, Phase::Asking(Vec::new())) {
            Phase::Asking(answers) if answers.len() == self.listed.len() => match node.own.next_step(&answers) {
                JoinStep::Propose(founders) => node.phase = Phase::Proposing(founders, (0..answers.len()).collect()),
                JoinStep::Follow(founders) => node.phase = Phase::Proposing(founders, Vec::new()),
                JoinStep::Join(_) | JoinStep::Wait(_) => {}
            },
            Phase::Asking(mut answers) => {
                let asked = &self.nodes[self.listed[answers.len()]];
                answers.push(match asked.identity.clone() {
                    _ if is_lost => Err("lost".into()),
                    Some(identity) => Ok(JoinState::Member { identity, leader: None, can_serve: true }),
                    None => Ok(JoinState::Empty(asked.own.clone())),
                });
                self.nodes[at].phase = Phase::Asking(answers);
            }
            Phase::Proposing(founders, left) if left.is_empty() => node.identity = node.own.founder_identity(&founders),
            Phase::Proposing(founders, mut left) => {
                let position = left.swap_remove(self.random.random_range(0..left.len()));
                let asked = &mut self.nodes[self.listed[position]];
                let Some(promised) = asked.own.promise(&founders).filter(|_| asked.identity.is_none()) else { return };
                asked.own = promised;
                if !is_lost {
                    self.nodes[at].phase = Phase::Proposing(founders, left);
                }
            }
        }
    }

    fn identities(&self) -> Vec<&MemberIdentity> {
        self.nodes.iter().filter_map(|node| node.identity.as_ref()).collect()
    }
}

#[test]
fn a_disk_that_two_foundings_share_never_serves_the_earlier_one() {
    let mut contests = 0;
    for seed in 0..3000 {
        let mut world = World::new(seed);
        world.run(300, true, true);
        let identities = world.identities();
        assert_eq!(
            BTreeSet::from_iter(identities.iter().map(|identity| (identity.cluster, identity.node))).len(),
            identities.len()
        );
        let holds_founder_of = |one: &MemberIdentity, other: &MemberIdentity| {
            let mut taken = other.founders.0.iter().filter_map(|it| world.nodes[it.disk as usize].identity.as_ref());
            taken.any(|identity| identity.cluster == one.cluster)
        };
        // So the earlier cluster's majority can only consist of disks that were unlisted when the later one formed.
        for one in &identities {
            for other in identities.iter().filter(|other| other.cluster < one.cluster) {
                contests += 1;
                assert!(!(holds_founder_of(one, other) && holds_founder_of(other, one)), "seed {seed}");
            }
        }
    }
    assert!(contests > 20, "only {contests} foundings had a rival");
}

#[test]
fn after_crashes_and_lost_calls_all_nodes_are_in_one_cluster() {
    for seed in 0..300 {
        let mut world = World::new(seed);
        world.run(60, true, false);
        world.run(600, false, false);
        let cluster = world.identities()[0].cluster;
        assert_eq!(
            world.identities().iter().filter(|identity| identity.cluster == cluster).count(),
            world.listed.len(),
            "{seed}"
        );
        for position in 0..world.listed.len() - 1 {
            world.wipe(position);
        }
        world.run(200, true, false);
        assert_eq!(world.identities().len(), world.listed.len(), "one survivor prevents a founding; seed {seed}");
    }
}

#[test]
fn founders_have_one_list_and_distinct_names_and_disks() {
    let own = applicant(0, 2, 0);
    for (other, reason) in [
        (applicant(1, 3, 1), "another cluster.join"),
        (applicant(0, 2, 1), "same node.name"),
        (own.clone(), "same disk"),
    ] {
        let step = own.next_step(&[Ok(JoinState::Empty(own.clone())), Ok(JoinState::Empty(other))]);
        assert!(matches!(&step, JoinStep::Wait(message) if message.contains(reason)), "{step:?}");
    }
}
