//! Consistency checks for data node tasks, imports and garbage collection.

use std::collections::BTreeSet;

use super::checker::{Checker, enum_key, index_entry};
use crate::pb::store::{self, CompactionPlanState, ImportStage, Reference, Task, TaskKind};
use crate::state::data::garbage::{
    COLLECTION_DISCARDED, DISCARDED_INDEXES, DISCARDED_SEGMENTS, GARBAGE, OWNERSHIP, PAUSES, RUNS,
};
use crate::state::data::import::tables::{IMPORT_INPUTS, IMPORT_JOBS, IMPORT_KEYS, IMPORT_TASKS, OPEN_IMPORTS};
use crate::state::data::task::{RANK_ASSIGNED, is_compaction, kind_rank};
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::*;

pub(super) fn check(checker: &mut Checker<'_>) {
    check_queue(checker);
    check_tasks(checker);
    check_imports(checker);
    check_gc(checker);
}

fn inputs(task: &Task) -> Vec<i64> {
    if is_compaction(task.kind()) { task.inputs.clone() } else { vec![task.segment_id] }
}

fn check_queue(checker: &mut Checker<'_>) {
    let by_queue = |id: &i64, task: Task| {
        [index_entry((if task.node == 0 { kind_rank(task.kind()) } else { RANK_ASSIGNED }, *id))]
    };
    checker.check_index((&TASKS, &TASK_QUEUE), by_queue, |(_, id), _| *id);
    let by_segment = |&id: &i64, task: Task| {
        inputs(&task).into_iter().map(move |input| ((input, enum_key(task.kind), task.index_id), Reference { id }))
    };
    checker.check_index((&TASKS, &SEGMENT_TASKS), by_segment, |_, task| task.id);
    let by_channel = |id: &i64, task: Task| {
        task.excludes_others()
            .then(|| ((KeyName::from(task.vchannel), (enum_key(task.kind), *id)), Reference { id: task.partition_id }))
    };
    checker.check_index((&TASKS, &CHANNEL_COMPACTIONS), by_channel, |(_, (_, id)), _| *id);
}

fn check_tasks(checker: &mut Checker<'_>) {
    checker.for_each(&TASKS, |row, id, task| {
        row.require(task.id == *id, "its id differs from its key");
        if task.kind() == TaskKind::Index {
            row.require_key(&SEGMENT_INDEXES, &(task.segment_id, task.index_id))?;
        }
        inputs(&task).iter().try_for_each(|input| row.require_key(&SEGMENTS, input))
    });
    checker.for_each(&COMPACTIONS, |row, _, compaction| {
        let mut running = compaction.plans.iter().filter(|plan| plan.state() == CompactionPlanState::Executing);
        running.try_for_each(|plan| row.require_key(&TASKS, &plan.task_id))
    });
    checker.for_each(&TASK_FAILURES, |row, (_, _, (segment, _)), _| row.require_key(&SEGMENTS, segment));
    checker.count(&INDEX_BACKFILLS);
    checker.count(&TASK_RULES);
    checker.count(&CLUSTERINGS);
    checker.count(&PARTITION_STATS);
}

fn check_imports(checker: &mut Checker<'_>) {
    checker.for_each(&IMPORT_JOBS, |row, id, job| {
        if !job.has_ended() {
            row.require_key(&OPEN_IMPORTS, id)?;
        }
        if matches!(job.stage(), ImportStage::Scanning | ImportStage::Writing) {
            // `task.writes` distinguishes import tasks from the pre-import tasks that only scan the files.
            let writes = job.stage() == ImportStage::Writing;
            let mut pending = 0;
            IMPORT_TASKS.for_each(row.read, id, |_, task| pending += u64::from(task.writes == writes && !task.done))?;
            row.require_count("unfinished tasks", job.tasks_left, pending);
        }
        if !job.idempotency_key.is_empty() {
            row.require_key(&IMPORT_KEYS, &(job.collection_id, job.idempotency_key.clone()))?;
        }
        row.require_key(&IMPORT_INPUTS, id)
    });
    checker.for_each(&IMPORT_KEYS, |row, _, key| row.require_key(&IMPORT_JOBS, &key.job_id));
    checker.for_each(&OPEN_IMPORTS, |row, id, _| {
        let job = row.require_get(&IMPORT_JOBS, id)?;
        row.require(job.is_none_or(|job| job.stage() != ImportStage::Completed), "its job is completed");
        Ok(())
    });
    checker.for_each(&IMPORT_INPUTS, |row, job, _| row.require_key(&IMPORT_JOBS, job));
    checker.for_each(&IMPORT_TASKS, |row, (job, _), _| row.require_key(&IMPORT_JOBS, job));
}

fn check_gc(checker: &mut Checker<'_>) {
    let mut open_runs = BTreeSet::<i64>::new();
    checker.singleton(&GARBAGE, |row, garbage| {
        open_runs.extend(&garbage.open);
        garbage.open.iter().try_for_each(|run| row.require_key(&RUNS, run))
    });
    checker.for_each(&RUNS, |row, id, run| {
        row.require(open_runs.contains(id) == (run.ended_ms == 0), "its end disagrees with the list of open runs");
        Ok(())
    });
    let by_collection = |id: &i64, row: store::DiscardedSegment| {
        row.segment.map(|segment| index_entry((segment.collection_id, segment.partition_id, *id)))
    };
    checker.check_index((&DISCARDED_SEGMENTS, &COLLECTION_DISCARDED), by_collection, |(_, _, id), _| *id);
    checker.count(&DISCARDED_INDEXES);
    checker.count(&PAUSES);
    checker.count(&OWNERSHIP);
}
