//! Tests of failed task attempts.

use super::*;
use crate::state::cluster::journal;
use crate::state::data::segment::DropChannel;
use crate::state::data::task::FailAttempt;

impl World {
    pub(super) fn fail_attempt(&mut self, id: i64, reason: &str, is_final: bool) -> TaskReply {
        let TaskReply::Assigned { attempt } = self.assign_task(id) else { panic!("task {id} was not assigned") };
        self.task_command(TaskCommand::FailAttempt(FailAttempt { id, attempt, reason: reason.into(), is_final }))
    }

    pub(super) fn all_failures(&self) -> Vec<(i64, TaskKind, u32)> {
        let all = self.view().tasks().failures(0, 100).unwrap();
        all.iter().map(|failure| (failure.segment_id, failure.kind(), failure.count)).collect()
    }

    pub(super) fn event_details(&self, action: &str) -> Vec<String> {
        let all = journal::page(&self.tables, 0, 100).unwrap();
        all.into_iter().filter(|event| event.action == action).map(|event| event.detail).collect()
    }
}

#[test]
fn failed_attempts_are_counted_until_one_succeeds() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.flush_rows(5000, &collection, 2000);
    let sort = world.all_tasks().remove(0).id;
    for reason in ["a", "b", "c", "no\nfile", "e"] {
        assert_eq!(world.fail_attempt(sort, reason, true), TaskReply::Done);
    }
    assert_eq!(world.all_failures(), [(5000, TaskKind::Sort, 5)]);
    let events = world.event_details("retrying");
    assert_eq!(events.len(), 3, "after 1, 2 and 4 failures");
    assert_eq!(events[2], "its sort: failed 4 times, last on data node 3: no file");

    let made = sort_output(2000, &flushed(0, &collection, 2000).1);
    assert_eq!(world.finish_task(sort, 5, made.clone()), TaskReply::Gone, "no node has the task");
    let again = FailAttempt { id: sort, attempt: 5, reason: String::new(), is_final: false };
    assert_eq!(world.task_command(TaskCommand::FailAttempt(again)), TaskReply::Gone);
    assert_eq!(world.assign_task(sort), TaskReply::Assigned { attempt: 6 });
    assert_eq!(world.finish_task(sort, 6, made), TaskReply::Done);
    assert_eq!(world.all_failures(), []);
}

#[test]
fn the_failures_of_an_index_end_with_its_task() {
    let mut world = World::default();
    let collection = world.new_collection();
    let index_id = world.new_index(collection.id, "v", "HNSW");
    world.add_sorted(5000, &collection, TS);
    let build = world.all_tasks().remove(0).id;
    world.fail_attempt(build, "busy", false);
    assert_eq!(world.all_failures(), [(5000, TaskKind::Index, 1)]);
    world.fail_attempt(build, "no file", true);
    let row = world.view().tasks().index(5000, index_id).unwrap().unwrap();
    assert_eq!((row.state(), row.fail_reason.as_str()), (IndexState::Failed, "no file"));
    assert_eq!(world.event_details("failed"), ["for segment 5000: failed 2 times, last on data node 3: no file"]);
    assert_eq!(world.all_failures(), []);
}

#[test]
fn the_failures_of_merges_stay_with_their_segments() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.add_sorted(5000, &collection, TS);
    world.add_sorted(5001, &collection, TS);
    for inputs in [&[5000][..], &[5000, 5001]] {
        let merge = world.enqueue_compactions(vec![compaction::spec(TaskKind::Merge, &collection, inputs)])[0];
        world.fail_attempt(merge, "no file", true);
    }
    assert!(world.all_tasks().is_empty());
    assert_eq!(world.all_failures(), [(5000, TaskKind::Merge, 2), (5001, TaskKind::Merge, 1)]);
    assert_eq!(world.event_details("failed")[1], "of segments 5000 5001: failed 2 times, last on data node 3: no file");
    world.run(Command::Segment(SegmentCommand::DropChannel(DropChannel { vchannel: collection.vchannels[0].clone() })));
    assert_eq!(world.all_failures(), []);
}
