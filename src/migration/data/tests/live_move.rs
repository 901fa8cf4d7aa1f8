//! A live move must end in the state of an import of the last keys, whatever has changed between its steps.

use proptest::prelude::*;
use roost_state_machine::pb::data::{CompactionTaskState, CompactionType};
use roost_state_machine::pb::etcd::kv::event::EventType;
use roost_state_machine::pb::etcd::kv::{Event, KeyValue};
use roost_state_machine::pb::migration::OldEtcd;
use roost_state_machine::state::access::CreateRoot;
use roost_state_machine::state::cluster::migration::MigrationDigest;
use roost_state_machine::state::cluster::migration::live::{
    AddMoveBatch, EndCoordinator, FinishMove, HoldCalls, ReleaseCalls, StartMove,
};
use roost_state_machine::state::engine::tables::{SEGMENT_FILES, SEGMENT_INDEXES};
use roost_state_machine::state::{Command, check, keyspace};

use super::compactions::put_task;
use super::*;
use crate::live::{Mirror, MirrorBuilder};
use crate::testing::{key, remove, seeded_config};

/// Small, so that a round has several steps.
const SEGMENTS_PER_STEP: usize = 8;

struct Move {
    world: World,
    keys: KeyMap,
    mirror: Mirror,
}

fn stored_row(key: &[u8], value: &[u8], revision: i64) -> KeyValue {
    KeyValue { key: key.into(), value: value.into(), create_revision: 2, mod_revision: revision, version: 7, lease: 0 }
}

fn read_mirror(keys: &KeyMap) -> Mirror {
    let mut builder = MirrorBuilder::new(ROOT).unwrap();
    let rows = keys.iter().map(|(key, value)| stored_row(key, value, 5));
    let (inside, outside): (Vec<_>, Vec<_>) = rows.partition(|row| row.key.starts_with(ROOT.as_bytes()));
    inside.into_iter().try_for_each(|row| builder.add(row)).unwrap();
    let mut mirror = builder.finish(5).unwrap();
    mirror.set_outside_keys(outside);
    mirror
}

impl Move {
    fn start(keys: KeyMap) -> Self {
        let mut started = Move { world: World::default(), mirror: read_mirror(&keys), keys };
        started.run(CreateRoot { password_hash: format!("$2a$04${}", "a".repeat(53)), grants: Vec::new() });
        let etcd = OldEtcd::default().encode_to_vec();
        started.run(StartMove { digest: MigrationDigest([1; 32]), root: ROOT.into(), description: "".into(), etcd });
        started
    }

    #[track_caller]
    fn run(&mut self, command: impl Into<Command>) {
        self.world.run(command).into_result().unwrap();
    }

    /// Changes the keys, and gives the mirror the events of a watch.
    fn change(&mut self, change: impl FnOnce(&mut KeyMap)) {
        let before = self.keys.clone();
        change(&mut self.keys);
        let revision = self.mirror.revision() + 1;
        let puts = self.keys.iter().filter(|(key, value)| before.get(*key) != Some(value));
        let puts = puts.map(|(key, value)| (EventType::Put, stored_row(key, value, revision)));
        let deleted = before.keys().filter(|key| !self.keys.contains_key(*key));
        for (kind, row) in puts.chain(deleted.map(|key| (EventType::Delete, stored_row(key, b"", revision)))) {
            self.mirror.apply(Event { r#type: kind.into(), kv: Some(row), prev_kv: None }).unwrap();
        }
    }

    fn round(&mut self) {
        let mut next = Some(i64::MIN);
        while let Some(from) = next {
            let step = self.mirror.copy(from, SEGMENTS_PER_STEP).unwrap();
            for batch in step.batches {
                self.run(AddMoveBatch { is_of_cut: false, batch });
            }
            next = step.next;
        }
    }

    fn change_leader(&mut self) {
        self.mirror = read_mirror(&self.keys);
        let stored = self.world.view().segments().page(None, usize::MAX).unwrap();
        self.mirror.mark_pending(stored.iter().map(|row| row.id));
    }

    /// Returns false if the cut is refused.
    fn hold_and_copy(&mut self) -> bool {
        self.run(HoldCalls);
        let rest = self.mirror.rest().unwrap();
        let is_refused = !rest.report.refusals.is_empty();
        for batch in rest.batches.into_iter().filter(|_| !is_refused) {
            self.run(AddMoveBatch { is_of_cut: true, batch });
        }
        !is_refused
    }

    fn finish(&mut self) {
        let revision = self.mirror.revision();
        self.run(EndCoordinator { revision, lease: 1, address: "mixcoord:1".into(), leases: Vec::new() });
        self.run(FinishMove);
        assert_eq!(check::run(self.world.view().as_ref(), &|| false).unwrap().findings, []);
    }
}

fn put_indexed(keys: &mut KeyMap, info: &SegmentInfo) {
    put_segment(keys, info);
    put_binlogs(keys, path::BINLOGS, info.id, &field_binlog(100, info.id));
    for (offset, index_id) in [(100, VECTOR_INDEX), (200, TEXT_INDEX)] {
        put_build(keys, &build(info.id, index_id, info.id + offset, IndexState::Finished));
    }
}

/// Describes all segments, without what depends on the order of the records.
fn segments_of(world: &World) -> Vec<String> {
    let view = world.view();
    let describe = |row: store::Segment| {
        let files = SEGMENT_FILES.get(view.as_ref(), &row.id).unwrap();
        let builds = SEGMENT_INDEXES.rows(view.as_ref(), &row.id, None, usize::MAX).unwrap();
        let builds: Vec<_> = builds.into_iter().map(|build| (build.index_id, build.state, build.files)).collect();
        // The leader queues statistics by itself.
        let mut tasks = tasks_of(world, row.id);
        tasks.retain(|(kind, _)| matches!(kind, TaskKind::Sort | TaskKind::Index));
        format!("{:?} {files:?} {builds:?} {tasks:?}", store::Segment { files_revision: 0, ..row })
    };
    view.segments().page(None, usize::MAX).unwrap().into_iter().map(describe).collect()
}

#[derive(Clone, Debug)]
enum Step {
    Grow(i64),
    Flush(i64),
    Index(i64),
    /// Writes the result of a compaction of one input.
    Compact(i64, i64),
    DropInput(i64),
    Delete(i64),
    Collect(i64),
    StartTask(CompactionType, i64),
    EndTask,
    DropIndex,
    DropPartition,
    Round,
    FailedCut,
    NewLeader,
}

fn step() -> impl Strategy<Value = Step> {
    let id = || 1..5_i64;
    let kind = prop_oneof![Just(CompactionType::SortCompaction), Just(CompactionType::Level0DeleteCompaction)];
    prop_oneof![
        1 => id().prop_map(Step::Grow),
        1 => id().prop_map(Step::Flush),
        4 => id().prop_map(Step::Index),
        3 => (id(), 1..3_i64).prop_map(|(input, ahead)| Step::Compact(input, input + ahead)),
        3 => id().prop_map(Step::DropInput),
        2 => id().prop_map(Step::Delete),
        2 => id().prop_map(Step::Collect),
        2 => (kind, id()).prop_map(|(kind, input)| Step::StartTask(kind, input)),
        1 => Just(Step::EndTask),
        1 => prop_oneof![3 => Just(Step::DropIndex), 1 => Just(Step::DropPartition)],
        6 => Just(Step::Round),
        2 => prop_oneof![Just(Step::FailedCut), Just(Step::NewLeader)],
    ]
}

fn take_step(moving: &mut Move, step: &Step) {
    match *step {
        Step::Round => moving.round(),
        Step::NewLeader => moving.change_leader(),
        Step::FailedCut => {
            moving.hold_and_copy();
            moving.run(ReleaseCalls { failure: String::new() });
        }
        _ => moving.change(|keys| change_keys(keys, step)),
    }
}

fn change_keys(keys: &mut KeyMap, step: &Step) {
    let row_key = |id| key(&format!("{}{}", path::SEGMENTS, segment_path(id)));
    match *step {
        Step::Grow(id) => put_segment(keys, &SegmentInfo { state: SegmentState::Growing.into(), ..flushed(id, &[]) }),
        Step::Flush(id) => put_segment(keys, &SegmentInfo { is_sorted: false, ..flushed(id, &[]) }),
        Step::Index(id) => put_indexed(keys, &flushed(id, &[])),
        Step::Compact(input, result) => put_indexed(keys, &flushed(result, &[input])),
        Step::DropInput(id) if keys.contains_key(&row_key(id)) => put_segment(keys, &compacted(stored(keys, id))),
        Step::Delete(id) => put_binlogs(keys, path::DELTALOGS, id, &field_binlog(0, keys.len() as i64)),
        Step::Collect(id) => _ = keys.remove(&row_key(id)),
        Step::StartTask(kind, input) => put_task(keys, kind, CompactionTaskState::Executing, &[input], &[]),
        Step::EndTask => remove(keys, path::COMPACTIONS),
        Step::DropIndex => remove(keys, &format!("field-index/{COLLECTION}/{TEXT_INDEX}")),
        Step::DropPartition => remove(keys, &format!("root-coord/partitions/{COLLECTION}/{PARTITION}")),
        Step::DropInput(_) | Step::Round | Step::FailedCut | Step::NewLeader => {}
    }
}

proptest! {
    #![proptest_config(seeded_config(24))]

    #[test]
    fn a_move_ends_like_an_import(steps in prop::collection::vec(step(), 8..24)) {
        let mut moving = Move::start(recorded());
        for step in &steps {
            take_step(&mut moving, step);
        }
        let is_importable = report(&moving.keys).refusals.is_empty();
        prop_assert_eq!(moving.hold_and_copy(), is_importable);
        if is_importable {
            moving.finish();
            prop_assert_eq!(segments_of(&moving.world), segments_of(&run_import(&moving.keys).0));
        }
    }
}

#[test]
fn the_cut_copies_only_what_has_changed() {
    let mut keys = recorded();
    for id in 1..100 {
        put_indexed(&mut keys, &flushed(id, &[]));
    }
    let mut moving = Move::start(keys);
    moving.round();
    let open = moving.mirror.segments_left();
    assert!(open < 20 && moving.mirror.segments() > 99, "{open}");
    moving.change(|keys| change_keys(keys, &Step::Delete(7)));
    assert_eq!(moving.mirror.segments_left(), open + 1);
    let moved = moving.mirror.rest().unwrap().report.moved;
    assert_eq!(moved["segments"] + moved.get("dropped segments").unwrap_or(&0), open + 1);
}

#[test]
fn a_task_that_begins_after_the_copy_revives_its_input() {
    let mut moving = Move::start(keys_with(&[compacted(flushed(1, &[]))]));
    moving.round();
    moving.change(|keys| change_keys(keys, &Step::StartTask(CompactionType::Level0DeleteCompaction, 1)));
    assert!(moving.hold_and_copy());
    moving.finish();
    assert_eq!(live(&moving.world), [1]);
}

#[test]
fn keys_keep_their_revisions_and_channels_their_owners() {
    let mut moving = Move::start(recorded());
    assert!(moving.hold_and_copy());
    moving.finish();
    let view = moving.world.view();
    let node_key = moving.keys.keys().find(|known| known.starts_with(&key("streamingnode-meta/"))).unwrap();
    let row = keyspace::get(view.as_ref(), node_key).unwrap().unwrap();
    assert_eq!(row, stored_row(node_key, &moving.keys[node_key], 5));
    let revisions = keyspace::revisions(view.as_ref()).unwrap();
    assert!(revisions.compacted > 5 && revisions.compacted == revisions.current);
    let is_owned = |row: &store::PChannel| row.node.is_some() && row.state() == store::PChannelState::Assigned;
    assert!(view.pchannels().unwrap().iter().all(is_owned));
    assert!(!run_import(&moving.keys).0.view().pchannels().unwrap().iter().any(is_owned));
}
