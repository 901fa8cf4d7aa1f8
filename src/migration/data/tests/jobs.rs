//! Tests the import and export of bulk import jobs.

use roost_state_machine::pb::data::{ImportFileStats, ImportJob, ImportTaskV2};
use roost_state_machine::pb::internal::{ImportFile, ImportJobState};
use roost_state_machine::pb::store::ImportStage;
use roost_state_machine::state::data::import::ScanImport;
use roost_state_machine::state::data::import::{AssignImport, WriteImport, WrittenSegment};
use roost_state_machine::state::testing::schema;
use roost_state_machine::state::{Command, ImportCommand, ImportReply, Reply};

use super::*;

const JOB: i64 = 700;
const DATA_TS: u64 = 471_221_626_139_574_000;

fn job(state: ImportJobState) -> ImportJob {
    ImportJob {
        job_id: JOB,
        collection_id: COLLECTION,
        collection_name: "c".into(),
        partition_i_ds: vec![PARTITION],
        vchannels: vec![VCHANNEL.into()],
        ready_vchannels: vec![VCHANNEL.into()],
        schema: Some(schema("c")),
        timeout_ts: u64::MAX,
        cleanup_ts: u64::MAX,
        state: state.into(),
        files: vec![ImportFile { id: 701, paths: vec!["a.json".into()] }],
        create_time: "2026-12-18T04:25:15+01:00".into(),
        data_ts: DATA_TS,
        ..ImportJob::default()
    }
}

/// Returns keys for a job whose segments 1 and 2 are sorted into 3 and 4. The first `visible` segments are visible.
fn with_job(job: &ImportJob, visible: i64) -> KeyMap {
    let sorted = |id| SegmentInfo { created_by_compaction: false, ..flushed(id, &[id - 2]) };
    let segments = [compacted(flushed(1, &[])), compacted(flushed(2, &[])), sorted(3), sorted(4)];
    let mut keys = keys_with(&segments.map(|info| SegmentInfo { is_importing: info.id > visible, ..info }));
    let stats = ImportFileStats { import_file: job.files.first().cloned(), total_rows: 2 * ROWS, ..Default::default() };
    let task = ImportTaskV2 {
        job_id: JOB,
        task_id: 702,
        segment_i_ds: vec![1, 2],
        sorted_segment_i_ds: vec![3, 4],
        file_stats: vec![stats],
        ..ImportTaskV2::default()
    };
    put(&mut keys, &format!("{}{JOB}", path::IMPORT_JOBS), job.encode_to_vec());
    put(&mut keys, &format!("{}702", path::IMPORT_TASKS), task.encode_to_vec());
    keys
}

fn job_row(world: &World) -> store::ImportJob {
    world.view().imports().job(JOB).unwrap().unwrap()
}

fn stored_job(keys: &KeyMap) -> ImportJob {
    message(keys, &format!("{}{JOB}", path::IMPORT_JOBS))
}

#[test]
fn a_job_restarts_unless_a_segment_is_visible() {
    for visible in 0..=4 {
        let (world, report) = run_import(&with_job(&job(ImportJobState::IndexBuilding), visible));
        let job = job_row(&world);
        assert_eq!((job.data_ts, job.created_ms, job.deadline_ms), (DATA_TS, 1_797_564_315_000, 0));
        assert!((1..=4).all(|id| !row(&world, id).importing));
        let tasks = world.view().imports().tasks(JOB).unwrap();
        if visible == 0 {
            assert_eq!((job.stage(), live(&world), tasks.len()), (ImportStage::Scanning, vec![], 1));
            assert_eq!(world.view().imports().l0_retention_ts(VCHANNEL).unwrap(), Some(DATA_TS));
            assert_mentions(&report.unfinished, "The bulk import 700 into c is IndexBuilding: it restarts");
        } else {
            assert_eq!((job.stage(), live(&world), tasks[0].rows), (ImportStage::Completed, vec![3, 4], 2 * ROWS));
        }
    }
}

#[test]
fn a_failed_job_shows_no_row() {
    let failed = ImportJob { reason: "import timeout".into(), ..job(ImportJobState::Failed) };
    let orphaned = ImportJob { partition_i_ds: vec![9], ..job(ImportJobState::Importing) };
    for (job, visible, reason) in [(failed, 3, "import timeout"), (orphaned, 0, "partition 9 dropped")] {
        let (world, _) = run_import(&with_job(&job, visible));
        let job = job_row(&world);
        assert_eq!((job.stage(), job.reason.as_str(), live(&world)), (ImportStage::Failed, reason, vec![]));
        assert_eq!(stored_job(&run_export(&world).0).state(), ImportJobState::Failed);
    }
}

#[test]
fn hidden_segments_without_a_job_are_dropped() {
    let (world, report) = run_import(&keys_with(&[SegmentInfo { is_importing: true, ..flushed(1, &[]) }]));
    assert_eq!(row(&world, 1).state(), SegmentState::Dropped);
    assert_mentions(&report.unfinished, "bulk imports and clusterings are dropped: 1.");
}

fn run(world: &mut World, command: ImportCommand) -> ImportReply {
    match world.run(Command::Import(command)) {
        Reply::Import(reply) => reply,
        other => panic!("{other:?}"),
    }
}

/// Assigns the job's pending task to a node.
fn assign(world: &mut World) -> store::ImportTask {
    let open = |world: &World| world.view().imports().tasks(JOB).unwrap().into_iter().find(|task| !task.done).unwrap();
    let task = open(world).id;
    run(world, ImportCommand::Assign(AssignImport { job: JOB, task, node: 3, node_revision: 9 }));
    open(world)
}

#[test]
fn a_job_continues_under_roost_and_exports_at_each_step() {
    let pending = ImportJob { create_time: "2026-12-18T03:25:15Z".into(), ..job(ImportJobState::Pending) };
    let (mut world, _) = run_import(&with_job(&pending, 0));
    let scan = assign(&mut world);
    let places = vec![store::ImportPlace { vchannel: 0, partition: 0, bytes: 9 }];
    let file = store::ImportedFile { position: 0, rows: ROWS, disk_bytes: 7, memory_bytes: 9, places };
    let files = store::ImportedFiles { files: vec![file] }.encode_to_vec();
    run(&mut world, ImportCommand::Scan(ScanImport { job: JOB, task: scan.id, attempt: scan.attempt, files }));
    let task = assign(&mut world);
    let files = store::SegmentFiles { binlogs: vec![field_binlog(100, 5)], ..Default::default() }.encode_to_vec();
    let segments = vec![WrittenSegment { id: task.first_segment, rows: ROWS, manifest_path: String::new(), files }];
    let write = WriteImport { job: JOB, task: task.id, attempt: task.attempt, segments, is_last: false };
    run(&mut world, ImportCommand::Write(write.clone()));

    let (back, report) = run_export(&world);
    assert_eq!(stored_job(&back), ImportJob { auto_commit: true, ..pending });
    assert!(suffixes(&back, path::IMPORT_TASKS).is_empty());
    assert_eq!(stored(&back, task.first_segment).state(), SegmentState::Dropped);
    assert_mentions(&report.unfinished, "The bulk import 700 into c begins anew");

    run(&mut world, ImportCommand::Write(WriteImport { is_last: true, ..write }));
    assert_eq!(job_row(&world).stage(), ImportStage::Building);
    let (back, _) = run_export(&world);
    let written = stored(&back, task.first_segment);
    assert_eq!((written.state(), written.is_importing, written.is_invisible), (SegmentState::Flushed, false, false));
    assert_eq!(stored_job(&back).state(), ImportJobState::Completed);
    let (again, _) = run_import(&back);
    assert_eq!(again.view().imports().tasks(JOB).unwrap()[0].rows, ROWS);
    assert_eq!(again.view().segments().row_count(COLLECTION, &[]).unwrap(), 1500 + ROWS);
}

#[test]
fn a_job_in_two_phases_begins_anew_in_both_directions_unless_it_is_being_committed() {
    let keys = |state| {
        let option = roost_state_machine::pb::common::KeyValuePair { key: "auto_commit".into(), value: "False".into() };
        let mut keys = with_job(&ImportJob { options: vec![option], ..job(state) }, 0);
        put(&mut keys, "session/version", "3.0.0".into());
        keys
    };
    let (world, _) = run_import(&keys(ImportJobState::Uncommitted));
    let row = job_row(&world);
    assert_eq!((row.stage(), row.has_two_phases), (ImportStage::Scanning, true));
    assert_ne!(row.data_ts, DATA_TS, "Milvus has not kept the deletes since then");
    let back = stored_job(&run_export(&world).0);
    assert_eq!((back.state(), back.auto_commit), (ImportJobState::Pending, false));
    let refusals = report(&keys(ImportJobState::Committing)).refusals.lines;
    assert_eq!(refusals, ["The bulk import 700 into c is being committed: let Milvus finish it."]);
}
