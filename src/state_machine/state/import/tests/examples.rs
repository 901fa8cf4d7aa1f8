//! Examples of imports that succeed, fail, or are rejected.

use prost::Message;
use roost_raft::kv::Txn;

use super::*;
use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::state::tables::PARTITIONS;

#[test]
fn an_import_begins_when_all_logs_have_its_message() {
    let mut importing = Importing::new();
    assert_eq!(importing.row().stage(), ImportStage::Announced);
    let vchannel = importing.collection.vchannels[0].clone();
    assert_eq!(importing.view().holds_back(&vchannel).unwrap(), Some(0), "the time is unknown");
    let arrivals = arrivals(&importing.world.view(), &importing.collection, TS);
    for arrival in &arrivals[..2] {
        importing.world.run(Command::Broadcast(arrival.clone()));
    }
    assert!(importing.view().tasks(importing.job).unwrap().is_empty(), "one log does not have it yet");
    // The last acknowledgement arrives several times.
    for _ in 0..3 {
        importing.world.run(Command::Broadcast(arrivals[2].clone()));
    }
    assert_eq!((importing.row().stage(), importing.row().data_ts), (ImportStage::Scanning, TS + 1));
    assert_eq!(importing.view().holds_back(&vchannel).unwrap(), Some(TS + 1));
    assert_eq!(importing.view().holds_back("other").unwrap(), None);
    let tasks = importing.view().tasks(importing.job).unwrap();
    assert_eq!(tasks.iter().map(|task| task.files.len()).collect::<Vec<_>>(), [2, 1]);
    let input = importing.view().input(importing.job).unwrap();
    assert_eq!(input.files.iter().map(|file| file.paths[0].as_str()).collect::<Vec<_>>(), PATHS);
    assert!(input.files.iter().all(|file| file.id > importing.job));
}

#[test]
fn all_rows_become_visible_at_once() {
    let mut importing = Importing::announced();
    importing.finish_tasks();
    let [task] = &importing.open_tasks()[..] else { panic!("{:?}", importing.open_tasks()) };
    assert_eq!((task.files.len(), task.places.len(), task.writes), (3, 2, true));
    importing.finish_tasks();
    assert_eq!(importing.row().stage(), ImportStage::Building);
    assert_eq!(importing.rows(), [(true, ALL_ROWS)].into());
    let complete = ImportCommand::Complete { job: importing.job };
    assert_eq!(importing.run(complete.clone()), ImportReply::NotReady);

    while let Some(task) = importing.segment_tasks().first().cloned() {
        assert_eq!(importing.run(complete.clone()), ImportReply::NotReady);
        importing.finish_segment_task(&task);
        assert_eq!(importing.rows(), [(true, ALL_ROWS)].into());
    }
    let standing = importing.view().standing(&importing.row()).unwrap();
    assert_eq!((standing.live.len(), standing.sorted, standing.indexed), (2, 2, 2));
    assert_eq!(importing.run(complete.clone()), ImportReply::Done);
    assert_eq!(importing.rows(), [(false, ALL_ROWS)].into());
    assert_eq!(importing.run(complete), ImportReply::Gone);
    assert!(importing.view().open().unwrap().is_empty());
    assert_eq!(importing.view().holds_back(&importing.collection.vchannels[0]).unwrap(), None);

    let segments = importing.world.view().segments().of_collection(importing.collection.id, None).unwrap();
    assert!(segments.iter().all(|segment| !segment.importing), "replaced segments can be collected too");
    let whole = importing.world.view();
    let tasks = whole.tasks();
    for segment in segments.iter().filter(|segment| segment.state() == SegmentState::Flushed) {
        assert!(segment.sorted && !segment.invisible && segment.last_expire_ts == u64::MAX);
        assert_eq!(tasks.indexes(segment.id).unwrap()[0].state(), IndexState::Finished);
    }
    assert_eq!(importing.run(ImportCommand::Forget { job: importing.job }), ImportReply::Done);
    assert!(importing.view().tasks(importing.job).unwrap().is_empty());
}

#[test]
fn each_attempt_gets_its_own_ids_and_late_results_are_ignored() {
    let mut importing = Importing::announced();
    importing.finish_tasks();
    let task = importing.open_tasks().remove(0);
    importing.assign(task.id);
    let first = importing.open_tasks().remove(0);
    // Rows of all files and one more, two fields and four added columns, ten ids each.
    assert_eq!(first.ids, (ALL_ROWS + 1) * 6 * 10);
    assert_eq!(importing.assign(task.id), ImportReply::Assigned { attempt: 2 });
    let second = importing.open_tasks().remove(0);
    assert!(second.first_id >= first.first_id + first.ids);
    let late = importing.result(&task, 1);
    assert_eq!(importing.run(late), ImportReply::Gone);
    assert!(importing.rows().is_empty());
    let result = importing.result(&task, 2);
    assert_eq!((importing.run(result.clone()), importing.run(result)), (ImportReply::Done, ImportReply::Gone));
    assert_eq!(importing.rows(), [(true, ALL_ROWS)].into());
}

#[test]
fn a_failed_import_leaves_no_rows() {
    let mut importing = Importing::announced();
    importing.finish_tasks();
    importing.finish_tasks();
    // One segment is sorted, and the other one is being sorted.
    let tasks = importing.segment_tasks();
    importing.finish_segment_task(&tasks[0]);
    let fail = ImportCommand::Fail { job: importing.job, reason: "aborted".into() };
    assert_eq!((importing.run(fail.clone()), importing.run(fail)), (ImportReply::Done, ImportReply::Gone));
    assert_eq!(importing.run(ImportCommand::Complete { job: importing.job }), ImportReply::Gone);
    assert_eq!(importing.run(ImportCommand::Forget { job: importing.job }), ImportReply::Gone, "it has segments");
    importing.drop_all();
    importing.finish_segment_task(&tasks[1]);
    assert!(importing.rows().is_empty() && importing.view().open().unwrap().is_empty());
    assert_eq!((importing.row().stage(), importing.row().reason.as_str()), (ImportStage::Failed, "aborted"));
}

#[test]
fn an_import_fails_with_its_collection_or_partition() {
    for partition in [true, false] {
        let mut importing = Importing::announced();
        importing.finish_tasks();
        importing.finish_tasks();
        importing.finish_segment_tasks();
        let (id, reason) = match partition {
            true => {
                let rows = {
                    let mut txn = Txn::new(&importing.world.tables);
                    PARTITIONS.delete(&mut txn, &(importing.collection.id, importing.partition));
                    txn.into_rows()
                };
                importing.world.tables.commit(rows);
                (importing.partition, "partition")
            }
            false => {
                importing.world.run(drop_collection("", "c"));
                (importing.collection.id, "collection")
            }
        };
        assert_eq!(importing.run(ImportCommand::Complete { job: importing.job }), ImportReply::Gone);
        assert_eq!(importing.row().reason, format!("{reason} {id} dropped"));
        importing.drop_all();
        assert!(importing.rows().is_empty(), "{:?}", importing.rows());
    }
}

#[test]
fn an_import_fails_if_its_collection_is_truncated_later() {
    let truncate = |ts| change(CollectionChange::Truncate(truncate_collection("c", ts)));
    let mut importing = Importing::announced();
    importing.world.run(truncate(TS));
    importing.finish_tasks();
    assert_eq!((importing.row().stage(), importing.row().data_ts), (ImportStage::Writing, TS + 1));
    importing.world.run(truncate(TS + 2));
    let task = importing.open_tasks().remove(0);
    assert_eq!(importing.assign(task.id), ImportReply::Gone);
    assert_eq!(importing.row().reason, format!("collection {} truncated", importing.collection.id));
}

#[test]
fn an_import_does_not_complete_beside_an_unfinished_truncation() {
    let mut importing = Importing::announced();
    importing.world.run(change(CollectionChange::Truncate(truncate_collection("c", TS))));
    importing.finish_tasks();
    importing.finish_tasks();
    while let Some(task) = importing.segment_tasks().first().cloned() {
        importing.finish_segment_task(&task);
    }
    assert_eq!(importing.run(ImportCommand::Complete { job: importing.job }), ImportReply::Gone);
    assert!(importing.row().reason.contains("still being truncated"), "{}", importing.row().reason);
}

#[test]
fn deletes_are_imported_into_level_0() {
    let mut importing = Importing::announced();
    let submit = submit(&importing.collection, &[-1]);
    let reply = importing.run(ImportCommand::Submit(Box::new(SubmitImport { is_l0: true, ..submit })));
    let ImportReply::Submitted { job } = reply else { panic!("{reply:?}") };
    importing.job = job;
    importing.arrive(TS + 9);
    importing.finish_tasks();
    let task = importing.open_tasks().remove(0);
    let ImportReply::Assigned { attempt } = importing.assign(task.id) else { panic!("not assigned") };
    // Nodes report only files for them, and nothing for the other shard.
    let deltalogs = files(7, attempt).binlogs.drain(..1).collect();
    let deletes = store::SegmentFiles { deltalogs, ..store::SegmentFiles::default() };
    let segment = |id, files| WrittenSegment { id, rows: 0, manifest_path: String::new(), files };
    let segments = vec![segment(task.first_segment, deletes.encode_to_vec()), segment(task.first_segment + 1, vec![])];
    let write = WriteImport { job, task: task.id, attempt, segments, is_last: true };
    assert_eq!(importing.run(ImportCommand::Write(write)), ImportReply::Done);
    assert_eq!(importing.run(ImportCommand::Complete { job }), ImportReply::Done);
    let segments = importing.world.view().segments().of_collection(importing.collection.id, None).unwrap();
    let [segment] = &segments[..] else { panic!("{segments:?}") };
    assert_eq!((segment.level(), segment.state()), (SegmentLevel::L0, SegmentState::Flushed));
    assert_eq!((segment.partition_id, segment.deleted_rows, segment.importing), (-1, 7, false));
}

#[test]
fn files_without_rows_are_imported_at_once() {
    let mut importing = Importing::announced();
    for task in importing.open_tasks() {
        let ImportReply::Assigned { attempt } = importing.assign(task.id) else { panic!("not assigned") };
        let files = store::ImportedFiles { files: task.files.clone() }.encode_to_vec();
        importing.run(ImportCommand::Scan { job: importing.job, task: task.id, attempt, files });
    }
    assert_eq!(importing.row().stage(), ImportStage::Completed);
    assert!(importing.view().open().unwrap().is_empty());
}

#[test]
fn wrong_requests_are_rejected() {
    let mut importing = Importing::announced();
    let (collection, partition) = (importing.collection.clone(), importing.partition);
    let good = submit(&collection, &[partition]);
    let mut rejected =
        |submit: SubmitImport| importing.world.rejected(Command::Import(ImportCommand::Submit(Box::new(submit))));
    assert_eq!(rejected(SubmitImport { collection_id: 1, ..good.clone() }), Rejection::CollectionIdNotFound { id: 1 });
    assert_eq!(
        rejected(SubmitImport { partitions: vec![1], ..good.clone() }),
        Rejection::PartitionNotFound { partition: "1".into() }
    );
    assert_eq!(rejected(SubmitImport { files: Vec::new(), ..good.clone() }).code(), 1100);
    let many = vec![vec!["f".to_owned()]; MAX_IMPORT_FILES + 1];
    assert_eq!(rejected(SubmitImport { files: many, ..good.clone() }).code(), 2100);

    let deletes = SubmitImport { partitions: vec![-1], is_l0: true, ..good.clone() };
    assert!(matches!(importing.run(ImportCommand::Submit(Box::new(deletes))), ImportReply::Submitted { .. }));
    for _ in 2..MAX_IMPORTS {
        importing.run(ImportCommand::Submit(Box::new(good.clone())));
    }
    let last = importing.world.rejected(Command::Import(ImportCommand::Submit(Box::new(good))));
    assert_eq!(last.code(), 2101);
    assert!(last.reason().contains("The number of jobs has reached the limit"), "{last:?}");
}

#[test]
fn a_result_with_many_segments_is_committed_in_parts() {
    let mut importing = Importing::announced();
    // Every file has rows for more segments than one entry writes.
    let place = |vchannel| store::ImportPlace { vchannel, partition: 0, bytes: 200 << 30 };
    for task in importing.open_tasks() {
        let ImportReply::Assigned { attempt } = importing.assign(task.id) else { panic!("not assigned") };
        let mut files = task.files.clone();
        files.iter_mut().for_each(|file| (file.rows, file.places) = (1, vec![place(0), place(1)]));
        let files = store::ImportedFiles { files }.encode_to_vec();
        importing.run(ImportCommand::Scan { job: importing.job, task: task.id, attempt, files });
    }
    let task = importing.open_tasks().remove(0);
    assert!(task.places.len() > 4 * IMPORT_SEGMENTS_AT_ONCE);
    assert_eq!(importing.write_parts(&task, 2), ImportReply::Done, "the node is lost after two parts");
    assert_eq!(importing.write_parts(&task, usize::MAX), ImportReply::More);
    assert_eq!(importing.row().stage(), ImportStage::Writing);
    let release = ImportCommand::Release { job: importing.job, task: task.id };
    while importing.run(release.clone()) == ImportReply::More {}
    assert_eq!((importing.row().stage(), importing.run(release)), (ImportStage::Building, ImportReply::Gone));
    assert_eq!(importing.segment_tasks().len(), 100, "each segment is sorted");
    importing.run(ImportCommand::Fail { job: importing.job, reason: String::new() });
    assert_eq!(importing.run(ImportCommand::Drop { job: importing.job }), ImportReply::More);
    importing.drop_all();
    assert!(importing.rows().is_empty());
}
