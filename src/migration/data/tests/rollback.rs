//! Tests exporting segments, both right after an import and after Roost has processed them.

use roost_raft::kv::Txn;
use roost_state_machine::pb::etcd_meta::{CollectionInfo, CollectionState};
use roost_state_machine::pb::schema::{FunctionSchema, FunctionType};
use roost_state_machine::state::data::garbage::DiscardRecords;
use roost_state_machine::state::data::task::{AssignTask, BuiltIndex, FinishTask, SortedSegment, TaskOutput};
use roost_state_machine::state::engine::tables::{COLLECTIONS, TRUNCATIONS};
use roost_state_machine::state::testing::drop_collection;
use roost_state_machine::state::{Command, DEFAULT_DATABASE_ID, GarbageCommand, GarbageReply, Reply, TaskCommand};

use super::*;
use crate::{KvSink, MigrationReport, catalog};

#[test]
fn the_recorded_keys_round_trip_except_for_known_differences() {
    let keys = recorded();
    let (world, _) = run_import(&keys);
    let (back, _) = run_export(&world);
    let is_live = |rest: &String| !rest.contains("471221620496718411");
    for prefix in [path::SEGMENTS, path::BINLOGS, path::STATSLOGS, path::SEGMENT_INDEXES] {
        assert_eq!(suffixes(&back, prefix), suffixes(&keys, prefix));
    }
    for prefix in [path::CHECKPOINTS, path::REMOVAL_MARKS] {
        assert_eq!(suffixes(&back, prefix), suffixes(&keys, prefix).into_iter().filter(is_live).collect::<Vec<_>>());
        for rest in suffixes(&back, prefix) {
            let key = format!("{ROOT}/meta/{prefix}{rest}").into_bytes();
            assert_eq!(back[&key], keys[&key], "{prefix}{rest}");
        }
    }
    for key in suffixes(&keys, path::SEGMENTS).iter().map(|rest| format!("{}{rest}", path::SEGMENTS)) {
        let old: SegmentInfo = message(&keys, &key);
        let dropped_at = old.dropped_at / 1_000_000 * 1_000_000;
        assert_eq!(message::<SegmentInfo>(&back, &key), SegmentInfo { dropped_at, ..old });
    }
    for prefix in [path::BINLOGS, path::STATSLOGS] {
        for key in suffixes(&keys, prefix).iter().map(|rest| format!("{prefix}{rest}")) {
            let mut old: FieldBinlog = message(&keys, &key);
            for log in old.binlogs.iter_mut().filter(|log| log.memory_size == 0) {
                log.memory_size = log.log_size;
            }
            assert_eq!(message::<FieldBinlog>(&back, &key), old);
        }
    }
    for key in suffixes(&keys, path::SEGMENT_INDEXES).iter().map(|rest| format!("{}{rest}", path::SEGMENT_INDEXES)) {
        let old = index::SegmentIndex { create_time: 0, ..message(&keys, &key) };
        assert_eq!(message::<index::SegmentIndex>(&back, &key), old);
    }
}

/// Lets a node finish a segment's first task of this kind.
fn finish(world: &mut World, segment_id: i64, kind: TaskKind, output: TaskOutput) {
    let tasks = world.view().tasks().tasks(0, usize::MAX).unwrap();
    let id = tasks.iter().find(|task| task.segment_id == segment_id && task.kind() == kind).unwrap().id;
    world.run(Command::Task(TaskCommand::Assign(AssignTask { id, node: 3, node_revision: 9, log_id_count: 10 })));
    world.run(Command::Task(TaskCommand::Finish(FinishTask { id, attempt: 1, output })));
}

#[test]
fn segments_that_roost_has_sorted_and_indexed_move_out_and_in_again() {
    let (mut world, _) =
        run_import(&keys_with(&[SegmentInfo { is_sorted: false, is_invisible: true, ..flushed(1, &[]) }]));
    let files = store::SegmentFiles {
        binlogs: vec![field_binlog(0, 5)],
        statslogs: vec![field_binlog(100, 6)],
        ..Default::default()
    };
    let sorted =
        SortedSegment { rows: ROWS, storage_version: 2, manifest_path: String::new(), files: files.encode_to_vec() };
    finish(&mut world, 1, TaskKind::Sort, TaskOutput::Sorted(sorted));
    let id = row(&world, 1).compacted_to[0];
    let built = BuiltIndex {
        files: vec!["a".into()],
        disk_bytes: 5,
        memory_bytes: 6,
        engine_version: 8,
        scalar_engine_version: 3,
    };
    finish(&mut world, id, TaskKind::Index, TaskOutput::Index(built));
    let (back, report) = run_export(&world);
    assert_eq!(suffixes(&back, &format!("{}{}/", path::SEGMENT_INDEXES, segment_path(id))).len(), 1);
    assert_mentions(&report.unfinished, "Milvus plans anew");
    let (again, _) = run_import(&back);
    for id in [1, id] {
        // The history begins anew after a migration.
        let as_in_milvus = |world| store::Segment { files_revision: 0, since_ms: 0, ..row(world, id) };
        assert_eq!(as_in_milvus(&again), as_in_milvus(&world));
    }
    assert_eq!(again.view().segments().files(id).unwrap(), files);
    let vector_index = |world: &World| world.view().tasks().index(id, VECTOR_INDEX).unwrap().unwrap();
    assert_eq!(vector_index(&again), vector_index(&world));
    assert_eq!(tasks_of(&again, id), [(TaskKind::Index, TEXT_INDEX), (TaskKind::Json, 0)]);
}

#[test]
fn milvus_never_falls_back_to_compaction_inputs() {
    let dropped = [flushed(1, &[]), flushed(2, &[]), flushed(3, &[1]), flushed(6, &[])].map(compacted);
    let results = [flushed(4, &[1]), flushed(5, &[2, 3]), flushed(7, &[6])];
    let (mut world, _) = run_import(&keys_with(&[&dropped[..], &results].concat()));
    release_garbage(&mut world);
    let discard = DiscardRecords { segments: vec![2], ..DiscardRecords::default() };
    let reply = world.run(Command::Garbage(GarbageCommand::Discard(discard)));
    assert_eq!(reply, Reply::Garbage(GarbageReply::Discarded { segments: 1, indexes: 0 }));
    let (back, _) = run_export(&world);
    let invisible: Vec<i64> = (1..=7).filter(|id| stored(&back, *id).is_invisible).collect();
    assert_eq!(invisible, [1, 2, 3, 6]);
    assert_eq!(live(&run_import(&back).0), [4, 5, 7]);
}

/// Deletes the row that pauses garbage collection after an import. An operator would need a dry run first.
fn release_garbage(world: &mut World) {
    let garbage = roost_state_machine::state::Table::<(), store::Garbage>::new(0xf0, "garbage");
    change(world, &|txn| garbage.delete(txn, &()));
}

fn change(world: &mut World, change: &dyn Fn(&mut Txn<'_>)) {
    let mut txn = Txn::new(&world.tables);
    change(&mut txn);
    let rows = txn.into_rows();
    world.tables.commit(rows);
}

#[test]
fn a_dropped_collection_is_listed_so_that_milvus_deletes_its_files() {
    let (mut world, _) = run_import(&recorded());
    let orders = world.view().collection_by_id(471_221_620_496_558_365).unwrap().unwrap();
    let database = world.view().database_by_id(orders.database_id).unwrap().unwrap();
    world.run(drop_collection(&database.name, &orders.name)).into_result().unwrap();
    let (back, _) = run_export(&world);
    let segments = suffixes(&back, &format!("{}{}/", path::SEGMENTS, orders.id));
    assert_eq!(segments.len(), 2);
    for rest in segments {
        let info: SegmentInfo = message(&back, &format!("{}{}/{rest}", path::SEGMENTS, orders.id));
        assert_eq!(info.state(), SegmentState::Dropped);
    }
    let listed: CollectionInfo = message(&back, &catalog::path::collection(DEFAULT_DATABASE_ID, orders.id));
    assert_eq!(listed.state(), CollectionState::CollectionDropping);
    assert!(!suffixes(&back, path::REMOVAL_MARKS).contains(&orders.vchannels[0]));
}

#[test]
fn a_truncation_is_finished_or_refused() {
    let later =
        SegmentInfo { dml_position: Some(MsgPosition { timestamp: 9, ..Default::default() }), ..flushed(2, &[]) };
    let (mut world, _) = run_import(&keys_with(&[flushed(1, &[]), later]));
    change(&mut world, &|txn| TRUNCATIONS.put(txn, &VCHANNEL.to_owned(), &store::Truncation { until_ts: 7 }));
    let (back, _) = run_export(&world);
    assert_eq!([1, 2].map(|id| stored(&back, id).state()), [SegmentState::Dropped, SegmentState::Flushed]);

    change(&mut world, &|txn| TRUNCATIONS.put(txn, &VCHANNEL.to_owned(), &store::Truncation { until_ts: u64::MAX }));
    let mut report = MigrationReport::default();
    crate::data::export(&world.view(), &mut KvSink::new(ROOT, &mut |_| Ok(())), &mut report).unwrap();
    assert_mentions(&report.refusals, "has not ended on by-dev-rootcoord-dml_0_");
}

#[test]
fn an_export_is_refused_until_a_backfill_has_ended() {
    let (mut world, _) = run_import(&recorded());
    let mut row = world.view().collection_by_id(COLLECTION).unwrap().unwrap();
    let mut schema = row.decoded_schema().unwrap();
    let r#type = FunctionType::Bm25.into();
    schema.functions.push(FunctionSchema { r#type, output_field_ids: vec![999], ..Default::default() });
    row.schema = schema.encode_to_vec();
    let mut txn = Txn::new(&world.tables);
    COLLECTIONS.put(&mut txn, &COLLECTION, &row);
    let rows = txn.into_rows();
    world.tables.commit(rows);
    assert_mentions(&run_export(&world).1.refusals, &format!("The backfill of a function of default.{}", row.name));
}
