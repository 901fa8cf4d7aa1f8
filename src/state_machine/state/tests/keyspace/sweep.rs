//! Tests of the history sweeper: its progress is invisible to clients, and eventually no dead row is left.

use std::ops::ControlFlow;

use proptest::collection::vec;
use proptest::prelude::*;
use roost_machine::kv::{Batch, KeyRange, MemTables, Read, Space, Txn};
use roost_machine::machine::RowSweeper;

use super::model::KvModel;
use super::model_test::{Op, command, compare_all, expected, history, op, put};
use super::support::*;
use crate::pb::etcd::api::{PutRequest, RangeRequest};
use crate::pb::etcd::kv::Event;
use crate::state::keyspace::*;
use crate::state::keyspace::{CompactHistory, ReclaimHistory};
use crate::state::testing::*;
use crate::state::{Command, RequestId, check};

impl World {
    fn sweep_step(&mut self, sweeper: &mut HistorySweeper) -> Option<Batch> {
        let batch = sweeper.step(&self.tables, self.apply_version).unwrap()?;
        self.tables.write(&batch);
        Some(batch)
    }

    fn sweep_with(&mut self, sweeper: &mut HistorySweeper) -> Vec<Batch> {
        std::iter::from_fn(|| self.sweep_step(sweeper)).collect()
    }

    /// Deletes all dead rows, and returns the batches that did it.
    pub fn sweep(&mut self) -> Vec<Batch> {
        self.sweep_with(&mut HistorySweeper::default())
    }

    fn put_keys(&mut self, keys: impl Iterator<Item = usize>) {
        let put = |key: usize| put_command(&PutRequest { key: format!("{key:05}").into(), ..Default::default() });
        let puts: Vec<_> = keys.map(|key| entry(START_MS, None, Command::Keyspace(put(key)))).collect();
        self.apply_batch(&puts);
    }

    fn compact_all(&mut self) {
        let revision = revisions(&self.tables).unwrap().current;
        self.keyspace(KeyspaceCommand::Compact(CompactHistory { revision })).0.unwrap();
    }

    /// Returns what a restore makes of a backup.
    fn restored(&self, with_history: bool) -> World {
        let mut filter = HistoryFilter::new(&self.tables);
        let empty = MemTables::default();
        let mut txn = Txn::new(&empty);
        for space in Space::REPLICATED {
            let copy = &mut |key: &[u8], row: &[u8]| {
                if with_history || filter.keeps(space, key, row)? {
                    txn.put(space, key, row);
                }
                Ok(ControlFlow::Continue(()))
            };
            self.tables.scan_uncached(space, KeyRange::ALL, copy).unwrap();
        }
        skip_revisions(&mut txn, 1).unwrap();
        let mut tables = MemTables::default();
        tables.commit(txn.into_rows());
        World { tables, apply_version: 13, ..self.clone() }
    }

    fn history_rows(&self) -> [usize; 2] {
        [Space::REVISIONS, Space::VERSIONS].map(|space| self.tables.len(space))
    }
}

/// Returns the numbers of deleted ranges and of deleted single rows.
fn deletions(batches: &[Batch]) -> (usize, usize) {
    (batches.iter().map(|batch| batch.range_deletes.len()).sum(), batches.iter().map(|batch| batch.ops.len()).sum())
}

#[test]
fn the_history_of_busy_keys_goes_in_ranges() {
    let mut world = World::default();
    world.put_keys((0..1000).map(|number| number % 10));
    assert!(world.sweep().is_empty(), "nothing is compacted");
    world.compact_all();
    assert_eq!(deletions(&world.sweep()), (1, 60), "one range of revisions, and each key's indexed versions");
    assert_eq!(world.history_rows(), [10, 0]);
}

#[test]
fn a_sweeper_reads_only_new_changes_and_finds_old_versions_far_apart() {
    let mut world = World::default();
    let mut sweeper = HistorySweeper::default();
    world.put_keys(0..5000);
    world.compact_all();
    assert_eq!(deletions(&world.sweep_with(&mut sweeper)), (0, 0));
    world.put_keys([7, 2500, 4999].into_iter());
    world.compact_all();
    let batches = world.sweep_with(&mut sweeper);
    assert_eq!((batches.len(), deletions(&batches)), (2, (0, 3)));
    assert_eq!(world.history_rows(), [5000, 0]);
    assert_eq!(deletions(&world.sweep()), (0, 0), "a new sweeper deletes nothing again");
}

#[test]
fn a_deletion_that_one_compaction_kept_goes_with_the_next() {
    for steps in 0..8 {
        let mut sweeper = HistorySweeper::new(SweepSizes { step_rows: 1, page_bytes: 1, min_run_rows: 1 });
        let mut world = World::default();
        world.put_keys(0..2);
        world.delete("0", "1");
        world.compact_all();
        for _ in 0..steps {
            world.sweep_step(&mut sweeper);
        }
        world.put("last", "");
        world.compact_all();
        world.sweep_with(&mut sweeper);
        assert_eq!(world.history_rows(), [1, 0], "the second compaction came after {steps} steps");
    }
}

#[test]
fn the_log_deletes_history_before_version_10_and_the_sweeper_from_then_on() {
    for (apply_version, after_sweep, after_command) in [(9, 5, 1), (10, 1, 5)] {
        let mut swept = World { apply_version, ..World::default() };
        swept.put_keys([1; 5].into_iter());
        swept.compact_all();
        let mut commanded = swept.clone();
        swept.sweep();
        commanded.keyspace(KeyspaceCommand::ReclaimHistory(ReclaimHistory)).0.unwrap();
        assert_eq!((swept.history_rows(), commanded.history_rows()), ([after_sweep; 2], [after_command; 2]));
    }
}

/// Sweepers before 0.6.0 delete runs of changes before their rows in the index.
#[test]
fn the_index_rows_that_an_interrupted_older_sweeper_has_left_go_too() {
    let mut world = World { apply_version: 12, ..World::default() };
    world.put_keys([1; 9].into_iter());
    world.compact_all();
    world.tables.delete_range(Space::REVISIONS, &3_i64.to_be_bytes(), &9_i64.to_be_bytes());
    world.apply_version = 13;
    assert_eq!(world.history_rows(), [3, 9]);
    world.sweep();
    assert_eq!(world.history_rows(), [1, 1]);
}

#[test]
fn the_check_misses_only_the_revisions_of_live_versions() {
    let mut world = World::default();
    world.put_keys([1; 3].into_iter());
    world.keyspace(KeyspaceCommand::Compact(CompactHistory { revision: 3 })).0.unwrap();
    let findings = [2_i64, 3, 4].map(|main| {
        let mut tables = world.tables.clone();
        tables.delete_range(Space::REVISIONS, &main.to_be_bytes(), &(main + 1).to_be_bytes());
        check::run(&tables, &|| false).unwrap().findings.len()
    });
    assert_eq!(findings, [0, 1, 1]);
}

#[test]
fn a_backup_has_the_newest_change_of_each_key_and_the_wording_of_rejections() {
    let mut world = World::default();
    world.put_keys((0..1000).map(|number| number % 10));
    world.delete("00009", "");
    world.run_at(START_MS, Some(RequestId { node: 1, ..RequestId::default() }), create_database("rejected!"));
    assert_eq!(world.history_rows(), [1001, 62]);
    assert_eq!(world.restored(false).history_rows(), [9, 1]);
}

#[derive(Clone, Debug)]
enum Step {
    Apply(Op),
    /// Compacts this many revisions before the current one.
    Compact(i64),
    Sweep(usize),
    /// Puts one key so often that some of its versions are indexed.
    Burst(usize),
    /// A put by Roost itself, which continues a chain but starts none.
    Internal(Vec<u8>),
    /// A crash, or a snapshot that another node installs.
    Restart,
    Upgrade,
}

fn step() -> impl Strategy<Value = Step> {
    let busy = put().prop_map(|put| PutRequest { key: b"a".to_vec(), value: put.value, ..Default::default() });
    let large = put().prop_map(|put| PutRequest { key: put.key, value: vec![7; 5000], ..Default::default() });
    prop_oneof![
        1 => large.prop_map(|put| Step::Apply(Op::Put(put))),
        8 => op().prop_map(Step::Apply),
        5 => busy.prop_map(|put| Step::Apply(Op::Put(put))),
        2 => (0_i64..3).prop_map(Step::Compact),
        4 => (1_usize..8).prop_map(Step::Sweep),
        1 => (1_usize..40).prop_map(Step::Burst),
        3 => put().prop_map(|put| Step::Internal(put.key)),
        1 => Just(Step::Restart),
        1 => Just(Step::Upgrade),
    ]
}

fn sizes() -> impl Strategy<Value = SweepSizes> {
    let sizes = |(step_rows, page_bytes, run_rows)| SweepSizes { step_rows, page_bytes, min_run_rows: run_rows };
    (1_usize..8, 1_usize..2000, 1_usize..4).prop_map(sizes)
}

/// What a watcher of `key..end` gets from the compaction's own revision on.
fn watch_events(world: &World, key: &[u8], end: &[u8]) -> Vec<(i64, Vec<Event>)> {
    let from = revisions(&world.tables).unwrap().compacted;
    let mut seen = Vec::new();
    changes(&world.tables, key, end, from, true, 1 << 20, &mut |at, events| seen.push((at, events))).unwrap();
    seen
}

fn assert_equivalent(swept: &World, unswept: &World) {
    assert_eq!(swept.rows(), unswept.rows());
    let Revisions { current, compacted } = revisions(&swept.tables).unwrap();
    for revision in compacted..=current {
        let hashed = |world: &World| hash(&world.tables, revision).map_err(keyspace_error);
        assert_eq!(hashed(swept), hashed(unswept), "the hash at {revision}");
    }
    assert_eq!(watch_events(swept, b"a", b""), watch_events(unswept, b"a", b""));
    assert_eq!(watch_events(swept, b"\0", b"\0"), watch_events(unswept, b"\0", b"\0"));
    assert_eq!(check::run(&swept.tables, &|| false).unwrap().findings, []);
}

fn assert_backup_needs_no_history(world: &World) {
    let mut lean = world.restored(false);
    let mut whole = world.restored(true);
    assert_equivalent(&lean, &whole);
    for world in [&mut lean, &mut whole] {
        world.put("a", "later");
    }
    assert_equivalent(&lean, &whole);
    for world in [&mut lean, &mut whole] {
        world.sweep();
    }
    assert_eq!(history(&lean), history(&whole));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(120))]

    #[test]
    fn a_node_that_sweeps_answers_like_one_that_does_not(
        steps in vec(step(), 1..60),
        sizes in sizes(),
        apply_version in proptest::sample::select(&[9_u32, 12, 13, 13][..]),
    ) {
        let mut swept = World { apply_version, ..World::default() };
        let mut model = KvModel::default();
        swept.put("first", "apply");
        model.put(&PutRequest { key: b"first".to_vec(), value: b"apply".to_vec(), ..Default::default() }).unwrap();
        let mut unswept = swept.clone();
        let mut sweeper = HistorySweeper::new(sizes);
        for step in steps {
            let op = match step {
                Step::Apply(op) => op,
                Step::Compact(before) => Op::Compact(model.current() - before),
                Step::Sweep(count) => {
                    for _ in 0..count {
                        if swept.sweep_step(&mut sweeper).is_some_and(|batch| !batch.is_empty()) {
                            compare_all(&swept, &model, &all());
                            assert_equivalent(&swept, &unswept);
                        }
                    }
                    continue;
                }
                Step::Internal(key) => {
                    let put = PutRequest { key, ..Default::default() };
                    for world in [&mut swept, &mut unswept] {
                        let mut txn = Txn::new(&world.tables);
                        put_all(&mut txn, &mut Vec::new(), 0, vec![put.clone()]).unwrap();
                        let rows = txn.into_rows();
                        world.tables.commit(rows);
                    }
                    model.put(&put).unwrap();
                    continue;
                }
                Step::Restart => {
                    sweeper = HistorySweeper::new(sizes);
                    continue;
                }
                Step::Upgrade => {
                    swept.apply_version = 13;
                    unswept.apply_version = 13;
                    continue;
                }
                Step::Burst(count) => {
                    for _ in 0..count {
                        let put = Op::Put(PutRequest { key: b"a".to_vec(), ..Default::default() });
                        for world in [&mut swept, &mut unswept] {
                            world.keyspace(command(&put, &model)).0.unwrap();
                        }
                        expected(&put, &mut model).unwrap();
                    }
                    compare_all(&swept, &model, &RangeRequest { key: b"a".to_vec(), ..Default::default() });
                    continue;
                }
            };
            let command = command(&op, &model);
            let wanted = expected(&op, &mut model);
            prop_assert_eq!(&swept.keyspace(command.clone()).0, &wanted);
            prop_assert_eq!(&unswept.keyspace(command).0, &wanted);
        }
        compare_all(&swept, &model, &all());
        assert_backup_needs_no_history(&swept);
        // Compact once more, because apply may have deleted rows at the previous compaction's own revision.
        let last = PutRequest { key: b"last".to_vec(), ..Default::default() };
        for op in [Op::Put(last), Op::Compact(model.current() + 1)] {
            for world in [&mut swept, &mut unswept] {
                world.apply_version = 13;
                world.keyspace(command(&op, &model)).0.unwrap();
            }
            expected(&op, &mut model).unwrap();
        }
        swept.sweep_with(&mut sweeper);
        assert_equivalent(&swept, &unswept);
        prop_assert_eq!(history(&swept), model.history());
    }
}
