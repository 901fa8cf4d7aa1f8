//! Examples of imports that succeed, fail, or are rejected.

use prost::Message;
use roost_machine::kv::Txn;

use super::*;
use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::state::data::import::{CompleteImport, DropImport, FailImport, PurgeImport, ReleaseImportTask, ScanImport};
use crate::state::engine::tables::PARTITIONS;

#[test]
fn an_import_begins_when_all_wals_have_its_message() {
    let mut fixture = ImportFixture::new();
    assert_eq!(fixture.row().stage(), ImportStage::Announced);
    let vchannel = fixture.collection.vchannels[0].clone();
    assert_eq!(fixture.view().l0_retention_ts(&vchannel).unwrap(), Some(0), "the time is unknown");
    let arrivals = acks(&fixture.world.view(), &fixture.collection, TS);
    for arrival in &arrivals[..2] {
        fixture.world.run(Command::Broadcast(arrival.clone()));
    }
    assert!(fixture.view().tasks(fixture.job).unwrap().is_empty(), "one log does not have it yet");
    // The last acknowledgement arrives several times.
    for _ in 0..3 {
        fixture.world.run(Command::Broadcast(arrivals[2].clone()));
    }
    assert_eq!((fixture.row().stage(), fixture.row().data_ts), (ImportStage::Scanning, TS + 1));
    assert_eq!(fixture.view().l0_retention_ts(&vchannel).unwrap(), Some(TS + 1));
    assert_eq!(fixture.view().l0_retention_ts("other").unwrap(), None);
    let tasks = fixture.view().tasks(fixture.job).unwrap();
    assert_eq!(tasks.iter().map(|task| task.files.len()).collect::<Vec<_>>(), [2, 1]);
    let input = fixture.view().input(fixture.job).unwrap();
    assert_eq!(input.files.iter().map(|file| file.paths[0].as_str()).collect::<Vec<_>>(), PATHS);
    assert!(input.files.iter().all(|file| file.id > fixture.job));
}

#[test]
fn all_rows_become_visible_at_once() {
    let mut fixture = ImportFixture::announced();
    fixture.finish_tasks();
    let [task] = &fixture.open_tasks()[..] else { panic!("{:?}", fixture.open_tasks()) };
    assert_eq!((task.files.len(), task.places.len(), task.writes), (3, 2, true));
    fixture.finish_tasks();
    assert_eq!(fixture.row().stage(), ImportStage::Building);
    assert_eq!(fixture.rows(), [(true, ALL_ROWS)].into());
    let complete = ImportCommand::Complete(CompleteImport { job: fixture.job });
    assert_eq!(fixture.run(complete.clone()), ImportReply::NotReady);

    while let Some(task) = fixture.segment_tasks().first().cloned() {
        assert_eq!(fixture.run(complete.clone()), ImportReply::NotReady);
        fixture.finish_segment_task(&task);
        assert_eq!(fixture.rows(), [(true, ALL_ROWS)].into());
    }
    let standing = fixture.view().segments(&fixture.row()).unwrap();
    assert_eq!((standing.live.len(), standing.sorted, standing.indexed), (2, 2, 2));
    assert_eq!(fixture.run(complete.clone()), ImportReply::Done);
    assert_eq!(fixture.rows(), [(false, ALL_ROWS)].into());
    assert_eq!(fixture.run(complete), ImportReply::Gone);
    assert!(fixture.view().open_job_ids().unwrap().is_empty());
    assert_eq!(fixture.view().l0_retention_ts(&fixture.collection.vchannels[0]).unwrap(), None);

    let segments = fixture.world.view().segments().by_collection(fixture.collection.id, None).unwrap();
    assert!(segments.iter().all(|segment| !segment.importing), "replaced segments can be collected too");
    let whole = fixture.world.view();
    let tasks = whole.tasks();
    for segment in segments.iter().filter(|segment| segment.state() == SegmentState::Flushed) {
        assert!(segment.sorted && !segment.invisible && segment.last_expire_ts == u64::MAX);
        assert_eq!(tasks.indexes(segment.id).unwrap()[0].state(), IndexState::Finished);
    }
    assert_eq!(fixture.run(ImportCommand::Purge(PurgeImport { job: fixture.job })), ImportReply::Done);
    assert!(fixture.view().tasks(fixture.job).unwrap().is_empty());
}

#[test]
fn each_attempt_gets_its_own_ids_and_late_results_are_ignored() {
    let mut fixture = ImportFixture::announced();
    fixture.finish_tasks();
    let task = fixture.open_tasks().remove(0);
    fixture.assign(task.id);
    let first = fixture.open_tasks().remove(0);
    // (All rows + 1) x (two fields + four added columns) x ten ids per value.
    assert_eq!(first.ids, (ALL_ROWS + 1) * 6 * 10);
    assert_eq!(fixture.assign(task.id), ImportReply::Assigned { attempt: 2 });
    let second = fixture.open_tasks().remove(0);
    assert!(second.first_id >= first.first_id + first.ids);
    let late = fixture.result(&task, 1);
    assert_eq!(fixture.run(late), ImportReply::Gone);
    assert!(fixture.rows().is_empty());
    let result = fixture.result(&task, 2);
    assert_eq!((fixture.run(result.clone()), fixture.run(result)), (ImportReply::Done, ImportReply::Gone));
    assert_eq!(fixture.rows(), [(true, ALL_ROWS)].into());
}

#[test]
fn a_failed_import_leaves_no_rows() {
    let mut fixture = ImportFixture::announced();
    fixture.finish_tasks();
    fixture.finish_tasks();
    // One segment is sorted, and the other one is being sorted.
    let tasks = fixture.segment_tasks();
    fixture.finish_segment_task(&tasks[0]);
    let fail = ImportCommand::Fail(FailImport { job: fixture.job, reason: "aborted".into() });
    assert_eq!((fixture.run(fail.clone()), fixture.run(fail)), (ImportReply::Done, ImportReply::Gone));
    assert_eq!(fixture.run(ImportCommand::Complete(CompleteImport { job: fixture.job })), ImportReply::Gone);
    assert_eq!(
        fixture.run(ImportCommand::Purge(PurgeImport { job: fixture.job })),
        ImportReply::Gone,
        "it has segments"
    );
    fixture.drop_all();
    fixture.finish_segment_task(&tasks[1]);
    assert!(fixture.rows().is_empty() && fixture.view().open_job_ids().unwrap().is_empty());
    assert_eq!((fixture.row().stage(), fixture.row().reason.as_str()), (ImportStage::Failed, "aborted"));
}

#[test]
fn an_import_fails_with_its_collection_or_partition() {
    for partition in [true, false] {
        let mut fixture = ImportFixture::announced();
        fixture.finish_tasks();
        fixture.finish_tasks();
        fixture.finish_segment_tasks();
        let (id, reason) = if partition {
            let rows = {
                let mut txn = Txn::new(&fixture.world.tables);
                PARTITIONS.delete(&mut txn, &(fixture.collection.id, fixture.partition));
                txn.into_rows()
            };
            fixture.world.tables.commit(rows);
            (fixture.partition, "partition")
        } else {
            fixture.world.run(drop_collection("", "c"));
            (fixture.collection.id, "collection")
        };
        assert_eq!(fixture.run(ImportCommand::Complete(CompleteImport { job: fixture.job })), ImportReply::Gone);
        assert_eq!(fixture.row().reason, format!("{reason} {id} dropped"));
        fixture.drop_all();
        assert!(fixture.rows().is_empty(), "{:?}", fixture.rows());
    }
}

#[test]
fn an_import_fails_if_its_collection_is_truncated_later() {
    let truncate = |ts| change(CollectionChange::Truncate(truncate_collection("c", ts)));
    let mut fixture = ImportFixture::announced();
    fixture.world.run(truncate(TS));
    fixture.finish_tasks();
    assert_eq!((fixture.row().stage(), fixture.row().data_ts), (ImportStage::Writing, TS + 1));
    fixture.world.run(truncate(TS + 2));
    let task = fixture.open_tasks().remove(0);
    assert_eq!(fixture.assign(task.id), ImportReply::Gone);
    assert_eq!(fixture.row().reason, format!("collection {} truncated", fixture.collection.id));
}

#[test]
fn an_import_does_not_complete_during_a_truncation() {
    let mut fixture = ImportFixture::announced();
    fixture.world.run(change(CollectionChange::Truncate(truncate_collection("c", TS))));
    fixture.finish_tasks();
    fixture.finish_tasks();
    while let Some(task) = fixture.segment_tasks().first().cloned() {
        fixture.finish_segment_task(&task);
    }
    assert_eq!(fixture.run(ImportCommand::Complete(CompleteImport { job: fixture.job })), ImportReply::Gone);
    assert!(fixture.row().reason.contains("still being truncated"), "{}", fixture.row().reason);
}

#[test]
fn deletes_are_imported_into_level_0() {
    let mut fixture = ImportFixture::announced();
    let submit = submit(&fixture.collection, &[-1]);
    let reply = fixture.run(ImportCommand::Submit(Box::new(SubmitImport { is_l0: true, ..submit })));
    let ImportReply::Submitted { job } = reply else { panic!("{reply:?}") };
    fixture.job = job;
    fixture.ack_broadcast(TS + 9);
    fixture.finish_tasks();
    let task = fixture.open_tasks().remove(0);
    let ImportReply::Assigned { attempt } = fixture.assign(task.id) else { panic!("not assigned") };
    // For deletes, a node reports only deltalog files, and nothing for the other shard.
    let deltalogs = files(7, attempt).binlogs.drain(..1).collect();
    let deletes = store::SegmentFiles { deltalogs, ..store::SegmentFiles::default() };
    let segment = |id, files| WrittenSegment { id, rows: 0, manifest_path: String::new(), files };
    let segments = vec![segment(task.first_segment, deletes.encode_to_vec()), segment(task.first_segment + 1, vec![])];
    let write = WriteImport { job, task: task.id, attempt, segments, is_last: true };
    assert_eq!(fixture.run(ImportCommand::Write(write)), ImportReply::Done);
    assert_eq!(fixture.run(ImportCommand::Complete(CompleteImport { job })), ImportReply::Done);
    let segments = fixture.world.view().segments().by_collection(fixture.collection.id, None).unwrap();
    let [segment] = &segments[..] else { panic!("{segments:?}") };
    assert_eq!((segment.level(), segment.state()), (SegmentLevel::L0, SegmentState::Flushed));
    assert_eq!((segment.partition_id, segment.deleted_rows, segment.importing), (-1, 7, false));
}

#[test]
fn files_without_rows_are_imported_at_once() {
    let mut fixture = ImportFixture::announced();
    for task in fixture.open_tasks() {
        let ImportReply::Assigned { attempt } = fixture.assign(task.id) else { panic!("not assigned") };
        let files = store::ImportedFiles { files: task.files.clone() }.encode_to_vec();
        fixture.run(ImportCommand::Scan(ScanImport { job: fixture.job, task: task.id, attempt, files }));
    }
    assert_eq!(fixture.row().stage(), ImportStage::Completed);
    assert!(fixture.view().open_job_ids().unwrap().is_empty());
}

#[test]
fn wrong_requests_are_rejected() {
    let mut fixture = ImportFixture::announced();
    let collection = fixture.collection.clone();
    let partition = fixture.partition;
    let good = submit(&collection, &[partition]);
    let mut rejected =
        |submit: SubmitImport| fixture.world.run_rejected(Command::Import(ImportCommand::Submit(Box::new(submit))));
    assert_eq!(rejected(SubmitImport { collection_id: 1, ..good.clone() }), Rejection::CollectionIdNotFound { id: 1 });
    assert_eq!(
        rejected(SubmitImport { partitions: vec![1], ..good.clone() }),
        Rejection::PartitionNotFound { partition: "1".into() }
    );
    assert_eq!(rejected(SubmitImport { files: Vec::new(), ..good.clone() }).code(), 1100);
    let many = vec![vec!["f".to_owned()]; MAX_IMPORT_FILES + 1];
    assert_eq!(rejected(SubmitImport { files: many, ..good.clone() }).code(), 2100);

    let deletes = SubmitImport { partitions: vec![-1], is_l0: true, ..good.clone() };
    assert!(matches!(fixture.run(ImportCommand::Submit(Box::new(deletes))), ImportReply::Submitted { .. }));
    for _ in 2..MAX_IMPORTS {
        fixture.run(ImportCommand::Submit(Box::new(good.clone())));
    }
    let last = fixture.world.run_rejected(Command::Import(ImportCommand::Submit(Box::new(good))));
    assert_eq!(last.code(), 2101);
    assert!(last.reason().contains("The number of jobs has reached the limit"), "{last:?}");
}

#[test]
fn a_result_with_many_segments_is_committed_in_parts() {
    let mut fixture = ImportFixture::announced();
    // Every file has rows for more segments than one entry writes.
    let place = |vchannel| store::ImportPlace { vchannel, partition: 0, bytes: 200 << 30 };
    for task in fixture.open_tasks() {
        let ImportReply::Assigned { attempt } = fixture.assign(task.id) else { panic!("not assigned") };
        let mut files = task.files.clone();
        for file in &mut files {
            file.rows = 1;
            file.places = vec![place(0), place(1)];
        }
        let files = store::ImportedFiles { files }.encode_to_vec();
        fixture.run(ImportCommand::Scan(ScanImport { job: fixture.job, task: task.id, attempt, files }));
    }
    let task = fixture.open_tasks().remove(0);
    assert!(task.places.len() > 4 * IMPORT_SEGMENT_BATCH);
    assert_eq!(fixture.write_parts(&task, 2), ImportReply::Done, "the node is lost after two parts");
    assert_eq!(fixture.write_parts(&task, usize::MAX), ImportReply::More);
    assert_eq!(fixture.row().stage(), ImportStage::Writing);
    let release = ImportCommand::Release(ReleaseImportTask { job: fixture.job, task: task.id });
    while fixture.run(release.clone()) == ImportReply::More {}
    assert_eq!((fixture.row().stage(), fixture.run(release)), (ImportStage::Building, ImportReply::Gone));
    assert_eq!(fixture.segment_tasks().len(), 100, "each segment is sorted");
    fixture.run(ImportCommand::Fail(FailImport { job: fixture.job, reason: String::new() }));
    assert_eq!(fixture.run(ImportCommand::Drop(DropImport { job: fixture.job })), ImportReply::More);
    fixture.drop_all();
    assert!(fixture.rows().is_empty());
}
