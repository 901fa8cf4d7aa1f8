//! Checks the tasks of data nodes, imports and garbage collection.

use std::collections::BTreeSet;

use super::checker::{Checker, in_key, listed};
use crate::pb::store::{self, CompactionPlanState, ImportStage, Reference, Task, TaskKind};
use crate::state::garbage::{
    COLLECTION_DISCARDED, DISCARDED_INDEXES, DISCARDED_SEGMENTS, GARBAGE, OWNERSHIP, PAUSES, RUNS,
};
use crate::state::import::tables::{IMPORT_INPUTS, IMPORT_JOBS, IMPORT_TASKS, OPEN_IMPORTS};
use crate::state::table::Name;
use crate::state::tables::*;
use crate::state::task::{ASSIGNED, is_compaction, place_of};

pub(super) fn check(checker: &mut Checker<'_>) {
    queue(checker);
    tasks(checker);
    imports(checker);
    garbage(checker);
}

fn inputs(task: &Task) -> Vec<i64> {
    if is_compaction(task.kind()) { task.inputs.clone() } else { vec![task.segment_id] }
}

fn queue(checker: &mut Checker<'_>) {
    let place = |id: &i64, task: Task| [listed((if task.node == 0 { place_of(task.kind()) } else { ASSIGNED }, *id))];
    checker.index((&TASKS, &TASK_QUEUE), place, |(_, id), _| *id);
    let by_segment = |&id: &i64, task: Task| {
        inputs(&task).into_iter().map(move |input| ((input, in_key(task.kind), task.index_id), Reference { id }))
    };
    checker.index((&TASKS, &SEGMENT_TASKS), by_segment, |_, task| task.id);
    let by_channel = |id: &i64, task: Task| {
        let is_listed = is_compaction(task.kind()) || (task.kind() == TaskKind::Sort && task.node != 0);
        is_listed.then(|| ((Name::from(task.vchannel), (in_key(task.kind), *id)), Reference { id: task.partition_id }))
    };
    checker.index((&TASKS, &CHANNEL_COMPACTIONS), by_channel, |(_, (_, id)), _| *id);
}

fn tasks(checker: &mut Checker<'_>) {
    checker.each(&TASKS, |row, id, task| {
        row.require(task.id == *id, "its id differs from its key");
        if task.kind() == TaskKind::Index {
            row.needs(&SEGMENT_INDEXES, &(task.segment_id, task.index_id))?;
        }
        inputs(&task).iter().try_for_each(|input| row.needs(&SEGMENTS, input))
    });
    checker.each(&COMPACTIONS, |row, _, compaction| {
        let mut running = compaction.plans.iter().filter(|plan| plan.state() == CompactionPlanState::Executing);
        running.try_for_each(|plan| row.needs(&TASKS, &plan.task_id))
    });
    checker.each(&TASK_FAILURES, |row, (_, _, (segment, _)), _| row.needs(&SEGMENTS, segment));
    checker.count(&INDEX_STARTS);
    checker.count(&TASK_RULES);
    checker.count(&CLUSTERINGS);
    checker.count(&PARTITION_STATS);
}

fn imports(checker: &mut Checker<'_>) {
    checker.each(&IMPORT_JOBS, |row, id, job| {
        if !job.has_ended() {
            row.needs(&OPEN_IMPORTS, id)?;
        }
        if matches!(job.stage(), ImportStage::Scanning | ImportStage::Writing) {
            let (writes, mut left) = (job.stage() == ImportStage::Writing, 0);
            IMPORT_TASKS.for_each(row.read, id, |_, task| left += u64::from(task.writes == writes && !task.done))?;
            row.counts("unfinished tasks", job.tasks_left, left);
        }
        row.needs(&IMPORT_INPUTS, id)
    });
    checker.each(&OPEN_IMPORTS, |row, id, _| {
        let job = row.refers(&IMPORT_JOBS, id)?;
        row.require(job.is_none_or(|job| job.stage() != ImportStage::Completed), "its job is completed");
        Ok(())
    });
    checker.each(&IMPORT_INPUTS, |row, job, _| row.needs(&IMPORT_JOBS, job));
    checker.each(&IMPORT_TASKS, |row, (job, _), _| row.needs(&IMPORT_JOBS, job));
}

fn garbage(checker: &mut Checker<'_>) {
    let mut open = BTreeSet::<i64>::new();
    checker.only(&GARBAGE, |row, garbage| {
        open.extend(&garbage.open);
        garbage.open.iter().try_for_each(|run| row.needs(&RUNS, run))
    });
    checker.each(&RUNS, |row, id, run| {
        row.require(open.contains(id) == (run.ended_ms == 0), "its end disagrees with the list of open runs");
        Ok(())
    });
    let by_collection = |id: &i64, row: store::DiscardedSegment| {
        row.segment.map(|segment| listed((segment.collection_id, segment.partition_id, *id)))
    };
    checker.index((&DISCARDED_SEGMENTS, &COLLECTION_DISCARDED), by_collection, |(_, _, id), _| *id);
    checker.count(&DISCARDED_INDEXES);
    checker.count(&PAUSES);
    checker.count(&OWNERSHIP);
}
