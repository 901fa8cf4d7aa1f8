//! Compares random steps with a model: a list of tasks in which each is compared with every earlier one.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, subsequence};

use super::*;
use crate::pb::messages::ResourceDomain;
use crate::pb::store::BroadcastState;
use crate::state::streaming::broadcast::{AbandonBroadcast, FinishBroadcast, SweepBroadcasts};

#[derive(Clone, Debug)]
enum Op {
    Submit { vchannels: Vec<&'static str>, keys: Vec<ResourceKey> },
    Begin(Vec<Index>),
    Acked { at: Index, vchannels: Vec<&'static str>, finish: bool },
    Finish(Index),
    Abandon(Index),
    Sweep(Vec<Index>),
}

const VCHANNELS: [&str; 3] = ["a", "b", "c"];

fn key() -> impl Strategy<Value = ResourceKey> {
    let domain = prop_oneof![
        2 => Just(ResourceDomain::CollectionName),
        2 => Just(ResourceDomain::DbName),
        1 => Just(ResourceDomain::Cluster),
    ];
    (domain, "[xy]{0,2}", any::<bool>()).prop_map(|(domain, key, shared)| ResourceKey::new(domain, key, shared))
}

fn op() -> impl Strategy<Value = Op> {
    let vchannels = |least| subsequence(VCHANNELS.to_vec(), least..=3);
    prop_oneof![
        3 => (vchannels(1), vec(key(), 0..3)).prop_map(|(vchannels, keys)| Op::Submit { vchannels, keys }),
        3 => vec(any::<Index>(), 0..4).prop_map(Op::Begin),
        5 => (any::<Index>(), vchannels(0), any::<bool>())
            .prop_map(|(at, vchannels, finish)| Op::Acked { at, vchannels, finish }),
        2 => any::<Index>().prop_map(Op::Finish),
        1 => any::<Index>().prop_map(Op::Abandon),
        1 => vec(any::<Index>(), 0..3).prop_map(Op::Sweep),
    ]
}

#[derive(Clone, Debug, PartialEq)]
enum Stage {
    Pending,
    Tombstone,
    Gone,
}

struct Task {
    id: i64,
    keys: Vec<ResourceKey>,
    open: BTreeSet<&'static str>,
    vchannels: Vec<&'static str>,
    begun: bool,
    /// The task was started by an acknowledgement, as happens after a restore.
    is_replayed: bool,
    stage: Stage,
}

/// Whether two tasks conflict: they have a common resource, and one of them needs it exclusively.
fn conflict(a: &Task, b: &Task) -> bool {
    let cluster = ResourceKey::cluster(true).domain;
    let needs = |task: &Task, domain: u8| task.keys.iter().any(|key| key.domain == domain && !key.shared);
    let same = |a: &ResourceKey, b: &ResourceKey| a.domain == b.domain && (a.domain == cluster || a.key == b.key);
    // A resource that a task names in both modes is exclusive.
    let exclusive = |task: &Task, key: &ResourceKey| task.keys.iter().any(|own| same(own, key) && !own.shared);
    let named = a
        .keys
        .iter()
        .any(|key| b.keys.iter().any(|other| same(key, other) && (exclusive(a, key) || exclusive(b, other))));
    named || needs(a, cluster) || needs(b, cluster)
}

#[derive(Default)]
struct Harness {
    world: World,
    tasks: Vec<Task>,
}

impl Harness {
    fn can_begin(&self, at: usize) -> bool {
        let earlier = self.tasks[..at].iter().filter(|task| task.stage == Stage::Pending);
        earlier.into_iter().all(|task| !conflict(task, &self.tasks[at]))
    }

    fn run(&mut self, op: Op) {
        if let Op::Submit { vchannels, keys } = op {
            let id = self.world.submit_task(submit(&vchannels, &keys));
            let open = vchannels.iter().copied().collect();
            self.tasks.push(Task {
                id,
                keys,
                open,
                vchannels,
                begun: false,
                is_replayed: false,
                stage: Stage::Pending,
            });
            return;
        }
        if self.tasks.is_empty() {
            return;
        }
        let count = self.tasks.len();
        match op {
            Op::Submit { .. } => {}
            Op::Begin(list) => {
                let places: Vec<usize> = list.iter().map(|at| at.index(count)).collect();
                let ids: Vec<i64> = places.iter().map(|at| self.tasks[*at].id).collect();
                let mut expected = Vec::new();
                for at in places {
                    let begins = self.tasks[at].begun || self.can_begin(at);
                    if self.tasks[at].stage == Stage::Pending && begins {
                        self.tasks[at].begun = true;
                        expected.push(self.tasks[at].id);
                    }
                }
                assert_eq!(self.world.begin_tasks(&ids), expected);
            }
            Op::Acked { at, vchannels, finish } => {
                let task = &mut self.tasks[at.index(count)];
                let asked = command(acked(task.id, &vchannels, finish));
                let answer = self.world.run(asked).into_result();
                if task.stage == Stage::Gone {
                    assert_eq!(answer, Ok(Reply::Broadcast(BroadcastReply::Acked { left: None })));
                    return;
                }
                if vchannels.iter().any(|vchannel| !task.vchannels.contains(vchannel)) {
                    assert!(answer.is_err());
                    return;
                }
                task.is_replayed |= !task.begun;
                task.begun = true;
                for vchannel in &vchannels {
                    task.open.remove(vchannel);
                }
                if task.open.is_empty() && finish {
                    task.stage = Stage::Tombstone;
                }
                let left = Some(u32::try_from(task.open.len()).unwrap());
                assert_eq!(answer, Ok(Reply::Broadcast(BroadcastReply::Acked { left })));
            }
            Op::Finish(at) => {
                let task = &mut self.tasks[at.index(count)];
                let changed = task.stage == Stage::Pending && task.open.is_empty();
                if changed {
                    task.stage = Stage::Tombstone;
                }
                let reply = self.world.broadcast(BroadcastCommand::Finish(FinishBroadcast { id: task.id }));
                assert_eq!(reply, BroadcastReply::Finished { changed });
            }
            Op::Abandon(at) => {
                let task = &mut self.tasks[at.index(count)];
                let changed = task.stage == Stage::Pending && !task.begun;
                if changed {
                    task.stage = Stage::Gone;
                }
                let reply = self.world.broadcast(BroadcastCommand::Abandon(AbandonBroadcast { id: task.id }));
                assert_eq!(reply, BroadcastReply::Abandoned { changed });
            }
            Op::Sweep(list) => {
                let ids: Vec<i64> = list.iter().map(|at| self.tasks[at.index(count)].id).collect();
                let mut swept = 0;
                for at in list {
                    let task = &mut self.tasks[at.index(count)];
                    if task.stage == Stage::Tombstone {
                        task.stage = Stage::Gone;
                        swept += 1;
                    }
                }
                assert_eq!(
                    self.world.broadcast(BroadcastCommand::Sweep(SweepBroadcasts { ids })),
                    BroadcastReply::Swept { count: swept }
                );
            }
        }
    }

    fn compare(&self) {
        let whole = self.world.view();
        let view = whole.broadcasts();
        let ids = |stage: Stage| {
            self.tasks.iter().filter(|task| task.stage == stage).map(|task| task.id).collect::<Vec<i64>>()
        };
        assert_eq!(view.ids(BroadcastState::Pending, None, usize::MAX).unwrap(), ids(Stage::Pending));
        assert_eq!(view.ids(BroadcastState::Tombstone, None, usize::MAX).unwrap(), ids(Stage::Tombstone));
        assert_eq!(view.tasks(None, usize::MAX).unwrap().len(), self.world.count(0xC2));
        let totals = view.totals().unwrap();
        let pending = ids(Stage::Pending).len() as u64;
        let tombstones = ids(Stage::Tombstone).len() as u64;
        assert_eq!((totals.pending, totals.pending_bytes, totals.tombstones), (pending, pending * 6, tombstones));
        assert_eq!(self.world.count(0xC3) as u64, pending);
        let mut locks = 0;
        for (at, task) in self.tasks.iter().enumerate().filter(|(_, task)| task.stage == Stage::Pending) {
            let row = view.task(task.id).unwrap().unwrap();
            locks += row.keys.len();
            assert_eq!(row.begun, task.begun);
            assert_eq!(view.blocked_by(&row).unwrap().is_none(), self.can_begin(at), "task {}", task.id);
            assert!(!task.begun || task.is_replayed || self.can_begin(at), "a task began before its turn");
        }
        assert_eq!(self.world.count(0xC1), locks, "a lock is left over, or missing");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn replies_and_rows_match_the_model(steps in vec(op(), 1..60)) {
        let mut pair = Harness::default();
        for act in steps {
            pair.run(act);
            pair.compare();
        }
    }
}
