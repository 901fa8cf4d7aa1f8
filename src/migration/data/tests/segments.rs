//! Tests the migration of segments, binlogs, segment indexes, checkpoints and partition stats.

use roost_state_machine::pb::common;
use roost_state_machine::pb::data::Statistics;
use roost_state_machine::pb::data::{FileResourceInfo, JsonKeyStats, PartitionStatsInfo};
use roost_state_machine::pb::migration::data_record::Kind;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::{DataRecord, Segment, Segments};
use roost_state_machine::state::data::segment::from_info;
use roost_state_machine::state::testing::migration;

use super::*;

#[test]
fn the_recorded_segments_have_their_rows_files_and_indexes() {
    let (world, report) = run_import(&recorded());
    let counts = ["segments", "dropped segments", "indexes of segments"].map(|kind| report.moved[kind]);
    assert_eq!(counts, [4, 6, 10]);
    let view = world.view();
    assert_eq!(view.segments().row_count(COLLECTION, &[]).unwrap(), 1500);
    let unsorted = row(&world, 471_221_620_496_077_227);
    let sorted = row(&world, 471_221_620_496_078_233);
    assert_eq!((unsorted.dropped_at_ms, unsorted.compacted_to), (1_797_567_849_358, vec![sorted.id]));
    assert_eq!((sorted.state(), sorted.rows, sorted.sorted), (SegmentState::Flushed, 733, true));
    let files = view.segments().files(sorted.id).unwrap();
    assert_eq!(files.binlogs.iter().map(|group| group.field_id).collect::<Vec<_>>(), [0, 1, 101]);
    assert_eq!(files.statslogs[0].binlogs[0].log_id, 471_221_620_496_348_239);
    assert_eq!(view.tasks().index_totals(COLLECTION, VECTOR_INDEX).unwrap().finished_rows, 1500);
    assert_eq!(tasks_of(&world, sorted.id), [(TaskKind::Json, 0)]);
    assert_eq!(view.segments().checkpoint(VCHANNEL).unwrap().unwrap().timestamp, 471_221_626_453_884_939);
}

#[test]
fn files_find_their_segment_although_ids_are_prefixes_of_others() {
    let mut keys = keys_with(&[flushed(1, &[]), flushed(10, &[]), flushed(2, &[])]);
    for id in [1, 10, 11, 2, 999] {
        put_binlogs(&mut keys, path::BINLOGS, id, &field_binlog(100, id));
        put_binlogs(&mut keys, path::BM25_LOGS, id, &field_binlog(102, id));
    }
    put_binlogs(&mut keys, path::DELTALOGS, 10, &field_binlog(0, 77));
    let (world, report) = run_import(&keys);
    for id in [1, 10, 2] {
        let files = world.view().segments().files(id).unwrap();
        assert_eq!((files.binlogs, files.bm25_logs), (vec![field_binlog(100, id)], vec![field_binlog(102, id)]));
        assert_eq!(row(&world, id).deleted_rows, if id == 10 { ROWS } else { 0 });
    }
    assert_eq!(report.left["records of files without a segment, whose files garbage collection finds"], 4);
}

#[test]
fn values_of_older_versions_are_read_as_milvus_reads_them() {
    let named = Binlog { log_path: "files/insert_log/1/2/1/100/44".into(), log_id: 0, memory_size: 0, ..log() };
    let old = SegmentInfo {
        state: SegmentState::Flushing.into(),
        level: SegmentLevel::Legacy.into(),
        is_sorted: false,
        num_of_rows: -1,
        binlogs: vec![FieldBinlog { binlogs: vec![named], ..field_binlog(100, 0) }],
        ..flushed(1, &[])
    };
    let json = JsonKeyStats { field_id: 104, json_key_stats_data_format: 1, ..JsonKeyStats::default() };
    let with_json = SegmentInfo { json_key_stats: [(104, json)].into(), ..flushed(2, &[]) };
    let fake = SegmentInfo { is_fake: true, ..flushed(3, &[]) };
    let empty = SegmentInfo { num_of_rows: 0, ..flushed(4, &[]) };
    let mut keys = keys_with(&[old, with_json, fake, empty]);
    put_binlogs(&mut keys, path::BINLOGS, 1, &field_binlog(101, 45));
    put(&mut keys, "channelwatch/7/a", b"old".to_vec());
    let (world, report) = run_import(&keys);
    assert!(report.unknown.is_empty());
    assert_eq!(live(&world), [1, 2]);
    let old = row(&world, 1);
    assert_eq!((old.state(), old.level(), old.rows), (SegmentState::Flushed, common::SegmentLevel::L1, ROWS));
    assert!(old.invisible);
    assert_eq!(tasks_of(&world, 1), [(TaskKind::Sort, 0)]);
    let binlogs = vec![Binlog { log_id: 44, memory_size: 10, ..log() }];
    assert_eq!(world.view().segments().files(1).unwrap().binlogs, [FieldBinlog { binlogs, ..field_binlog(100, 0) }]);
    assert!(world.view().segments().files(2).unwrap().json_stats.is_empty());
}

fn log() -> Binlog {
    field_binlog(0, 0).binlogs.remove(0)
}

#[test]
fn unfinished_builds_begin_anew_and_ended_ones_stay() {
    let mut keys = keys_with(&[flushed(1, &[]), flushed(2, &[]), compacted(flushed(3, &[]))]);
    let failed = index::SegmentIndex { fail_reason: "no room".into(), ..build(1, TEXT_INDEX, 12, IndexState::Failed) };
    for build in [
        build(1, VECTOR_INDEX, 11, IndexState::InProgress),
        failed,
        index::SegmentIndex { mem_size: 0, ..build(2, VECTOR_INDEX, 21, IndexState::Finished) },
        build(2, VECTOR_INDEX, 22, IndexState::Failed),
        build(2, 555, 23, IndexState::Finished),
        build(3, VECTOR_INDEX, 31, IndexState::Finished),
    ] {
        put_build(&mut keys, &build);
    }
    let (world, report) = run_import(&keys);
    assert_mentions(&report.unfinished, "Builds of indexes are unfinished: 1.");
    assert_eq!(tasks_of(&world, 1), [(TaskKind::Index, VECTOR_INDEX), (TaskKind::Json, 0)]);
    assert_eq!(tasks_of(&world, 2), [(TaskKind::Index, TEXT_INDEX), (TaskKind::Json, 0)]);
    let view = world.view();
    let built = view.tasks().index(2, VECTOR_INDEX).unwrap().unwrap();
    assert_eq!((built.build_id, built.version, built.memory_bytes), (21, 1, 100));
    assert_eq!(view.tasks().index_totals(COLLECTION, TEXT_INDEX).unwrap().fail_reason, "1: no room;");
    assert_eq!(view.tasks().index_totals(COLLECTION, VECTOR_INDEX).unwrap().finished_rows, 1500 + ROWS);
    let (unused, _) = view.garbage().unused_indexes(None, 100).unwrap();
    assert!(unused.iter().any(|built| built.build_id == 23), "the files of a dropped index are collected");
    assert!(view.tasks().index(3, VECTOR_INDEX).unwrap().is_some());
}

#[test]
fn segments_without_a_collection_or_a_partition_are_dropped() {
    let deletes = SegmentInfo { partition_id: -1, level: SegmentLevel::L0.into(), num_of_rows: 0, ..flushed(3, &[]) };
    let growing = SegmentInfo { state: SegmentState::Growing.into(), num_of_rows: 0, ..flushed(4, &[]) };
    let homeless =
        [SegmentInfo { collection_id: 8, ..flushed(1, &[]) }, SegmentInfo { partition_id: 9, ..flushed(2, &[]) }];
    let (world, _) = run_import(&keys_with(&[&homeless[..], &[deletes, growing]].concat()));
    assert_eq!(live(&world), [3, 4]);
    assert_ne!(row(&world, 1).dropped_at_ms, 0);
    assert_eq!(row(&world, 4).state(), SegmentState::Growing);
}

#[test]
fn segments_that_roost_cannot_serve_are_refused() {
    for (info, text) in [
        (SegmentInfo { insert_channel: "other".into(), ..flushed(1, &[]) }, "which is not a vchannel of"),
        (SegmentInfo { partition_id: -1, ..flushed(2, &[]) }, "The segment 2 has several keys"),
        (SegmentInfo { manifest_path: "x".repeat(8 << 20), ..flushed(1, &[]) }, "too many files"),
    ] {
        assert_mentions(&report(&keys_with(&[info, flushed(2, &[])])).refusals, text);
    }
}

#[test]
fn a_segment_of_storage_v3_gets_its_sizes_from_its_totals() {
    let stats = Statistics { insert_binlog_size: 900, delta_binlog_size: 50, delete_num_rows: 3, ..Default::default() };
    let info = SegmentInfo { storage_version: 3, manifest_path: "m".into(), stats: Some(stats), ..flushed(1, &[]) };
    let mut keys = keys_with(&[]);
    let key = format!("{}{COLLECTION}/{}/1", crate::data::path::SEGMENTS, info.partition_id);
    crate::testing::put(&mut keys, &key, prost::Message::encode_to_vec(&info));
    let imported = row(&run_import(&keys).0, 1);
    assert_eq!((imported.rows, imported.deleted_rows, imported.memory_bytes), (info.num_of_rows, 3, 950));
}

#[test]
fn a_segment_with_an_interrupted_save_is_named() {
    let mut keys = keys_with(&[flushed(1, &[])]);
    put_binlogs(&mut keys, path::BINLOGS, 1, &field_binlog(0, 5));
    put_binlogs(&mut keys, path::BINLOGS, 1, &field_binlog(101, 6));
    assert!(report(&keys).unfinished.lines.iter().all(|line| !line.contains("columns")));
    put_binlogs(&mut keys, path::BINLOGS, 1, &FieldBinlog { binlogs: vec![log(), log()], ..field_binlog(101, 0) });
    assert_mentions(&report(&keys).unfinished, "The columns of segment 1 have different numbers of rows.");
}

#[test]
fn a_vchannel_without_a_checkpoint_is_read_from_its_beginning() {
    let mut keys = recorded();
    remove(&mut keys, &format!("{}{VCHANNEL}", path::CHECKPOINTS));
    let (world, _) = run_import(&keys);
    let collection = world.view().collection_by_id(COLLECTION).unwrap().unwrap();
    let checkpoint = world.view().segments().checkpoint(VCHANNEL).unwrap().unwrap();
    assert!(!checkpoint.msg_id.is_empty() && collection.start_positions.contains(&checkpoint));
}

#[test]
fn the_two_latest_statistics_of_a_partition_move_and_return() {
    let clustered = SegmentInfo { level: SegmentLevel::L2.into(), ..flushed(1, &[]) };
    let mut keys = keys_with(&[clustered]);
    let suffix = format!("{COLLECTION}/{PARTITION}/{VCHANNEL}");
    for version in [8, 9, 10, 11] {
        let info = PartitionStatsInfo { version, ..PartitionStatsInfo::default() };
        put(&mut keys, &format!("{}{suffix}/{version}", path::PARTITION_STATS), info.encode_to_vec());
    }
    put(&mut keys, &format!("{}{suffix}", path::CURRENT_STATS), b"10".to_vec());
    let (world, report) = run_import(&keys);
    let stats = store::PartitionStats { version: 10, previous: 9 };
    assert_eq!(world.view().tasks().partition_stats(VCHANNEL).unwrap(), [(PARTITION, stats)]);
    assert_eq!(report.left["statistics of partitions that no query reads"], 2);
    let (back, _) = run_export(&world);
    let info: PartitionStatsInfo = message(&back, &format!("{}{suffix}/10", path::PARTITION_STATS));
    assert_eq!((info.v_channel.as_str(), info.partition_id, info.segment_i_ds), (VCHANNEL, PARTITION, vec![1]));
    assert_eq!(run_import(&back).0.view().tasks().partition_stats(VCHANNEL).unwrap(), [(PARTITION, stats)]);
}

#[test]
fn file_resources_are_named() {
    let mut keys = recorded();
    let resource = FileResourceInfo { name: "words".into(), path: "a/b".into(), resource_id: 4 };
    put(&mut keys, &format!("{}4", path::FILE_RESOURCES), resource.encode_to_vec());
    assert_mentions(&report(&keys).changed, "\"words\" is left out");
}

#[test]
fn the_state_refuses_a_duplicate_and_a_live_segment_without_a_collection() {
    let refusal = |infos: Vec<SegmentInfo>| {
        let segment = |info| Segment { row: Some(from_info(info).0), ..Segment::default() };
        let segments = Segments { collection_id: COLLECTION, segments: infos.into_iter().map(segment).collect() };
        let record = Subject::Data(DataRecord { kind: Some(Kind::Segments(segments)) });
        migration::import(&mut World::default(), ROOT, vec![record]).unwrap_err().reason()
    };
    assert!(refusal(vec![compacted(flushed(1, &[])); 2]).contains("the segment 1 exists already"));
    assert!(refusal(vec![flushed(1, &[])]).contains("of segment 1 does not exist"));
    assert!(refusal(vec![SegmentInfo { is_importing: true, ..flushed(1, &[]) }]).contains("no running bulk import"));
}
