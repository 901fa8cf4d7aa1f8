//! The founding rules under random schedules: calls are late or lost, nodes restart, and an address passes to a new
//! disk or back to an old one. Nodes that have lost their address go on running.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::founding::{Answer, Step};
use super::*;

enum Phase {
    Asking(Vec<Answer>),
    /// With the places that have not promised yet.
    Proposing(Founders, Vec<usize>),
}

struct Node {
    place: usize,
    own: Applicant,
    seat: Option<Seat>,
    phase: Phase,
}

struct World {
    nodes: Vec<Node>,
    /// The node that answers at each place of the list.
    listed: Vec<usize>,
    random: StdRng,
}

fn applicant(place: usize, size: usize, disk: usize) -> Applicant {
    let member = Member { peer: place.to_string(), ..Member::default() };
    let profile = Profile { name: place.to_string(), member, list: (0..size).map(|at| at.to_string()).collect() };
    Applicant { profile, disk: disk as u64, ..Applicant::default() }
}

impl World {
    fn new(seed: u64) -> World {
        let size = [2, 3, 3, 5][seed as usize % 4];
        let mut world = World { nodes: Vec::new(), listed: vec![0; size], random: StdRng::seed_from_u64(seed) };
        (0..size).for_each(|place| world.wipe(place));
        world
    }

    fn wipe(&mut self, place: usize) {
        self.listed[place] = self.nodes.len();
        let own = applicant(place, self.listed.len(), self.nodes.len());
        self.nodes.push(Node { place, own, seat: None, phase: Phase::Asking(Vec::new()) });
    }

    fn run(&mut self, steps: usize, has_faults: bool, has_wipes: bool) {
        for _ in 0..steps {
            let node = self.random.random_range(0..self.nodes.len());
            let place = self.nodes[node].place;
            match self.random.random_range(0..100) {
                0..4 if has_wipes && self.nodes.len() < self.listed.len() + 2 => self.wipe(place),
                4..30 if has_wipes => self.listed[place] = node,
                30..32 if has_faults => self.nodes[node].phase = Phase::Asking(Vec::new()),
                draw if self.nodes[node].seat.is_none() => self.advance(node, has_faults && draw > 90),
                _ => {}
            }
        }
    }

    /// Makes one call or one decision.
    fn advance(&mut self, at: usize, is_lost: bool) {
        let node = &mut self.nodes[at];
        match std::mem::replace(&mut node.phase, Phase::Asking(Vec::new())) {
            Phase::Asking(answers) if answers.len() == self.listed.len() => match node.own.next_step(&answers) {
                Step::Propose(founders) => node.phase = Phase::Proposing(founders, (0..answers.len()).collect()),
                Step::Follow(founders) => node.phase = Phase::Proposing(founders, Vec::new()),
                Step::Apply(_) | Step::Wait(_) => {}
            },
            Phase::Asking(mut answers) => {
                let asked = &self.nodes[self.listed[answers.len()]];
                answers.push(match asked.seat.clone() {
                    _ if is_lost => Err("lost".into()),
                    Some(seat) => Ok(Standing::Member { seat, leader: None, can_serve: true }),
                    None => Ok(Standing::Empty(asked.own.clone())),
                });
                self.nodes[at].phase = Phase::Asking(answers);
            }
            Phase::Proposing(founders, left) if left.is_empty() => node.seat = node.own.seat_among(&founders),
            Phase::Proposing(founders, mut left) => {
                let place = left.swap_remove(self.random.random_range(0..left.len()));
                let asked = &mut self.nodes[self.listed[place]];
                let Some(promised) = asked.own.promise(&founders).filter(|_| asked.seat.is_none()) else { return };
                asked.own = promised;
                if !is_lost {
                    self.nodes[at].phase = Phase::Proposing(founders, left);
                }
            }
        }
    }

    fn seats(&self) -> Vec<&Seat> {
        self.nodes.iter().filter_map(|node| node.seat.as_ref()).collect()
    }
}

#[test]
fn a_disk_that_two_foundings_share_never_serves_the_earlier_one() {
    let mut contests = 0;
    for seed in 0..3000 {
        let mut world = World::new(seed);
        world.run(300, true, true);
        let seats = world.seats();
        assert_eq!(BTreeSet::from_iter(seats.iter().map(|seat| (seat.cluster, seat.node))).len(), seats.len());
        let holds_founder_of = |one: &Seat, other: &Seat| {
            let mut taken = other.founders.0.iter().filter_map(|it| world.nodes[it.disk as usize].seat.as_ref());
            taken.any(|seat| seat.cluster == one.cluster)
        };
        // So the earlier cluster has a majority only among disks that the list had lost when the later one began.
        for one in &seats {
            for other in seats.iter().filter(|other| other.cluster < one.cluster) {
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
        let cluster = world.seats()[0].cluster;
        assert_eq!(world.seats().iter().filter(|seat| seat.cluster == cluster).count(), world.listed.len(), "{seed}");
        (0..world.listed.len() - 1).for_each(|place| world.wipe(place));
        world.run(200, true, false);
        assert_eq!(world.seats().len(), world.listed.len(), "one survivor prevents a founding; seed {seed}");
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
        let step = own.next_step(&[Ok(Standing::Empty(own.clone())), Ok(Standing::Empty(other))]);
        assert!(matches!(&step, Step::Wait(why) if why.contains(reason)), "{step:?}");
    }
}
