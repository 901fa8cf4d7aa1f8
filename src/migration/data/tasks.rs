//! Handles unfinished compaction and stats tasks. None is imported, because the data nodes have stopped and Roost plans
//! its own. The tasks do show, however, which writes of the old coordinator may be incomplete.

use roost_state_machine::pb::data::{CompactionTask, CompactionTaskState as State, CompactionType, SegmentInfo};
use roost_state_machine::pb::index::{JobState, StatsTask};

use super::lineage::Lineage;
use super::path;
use crate::{MetaKv, MigrationReport, Result};

/// Returns the compactions that Milvus has not cleaned up.
pub(super) fn pending_compactions(meta: &MetaKv<'_>, report: &mut MigrationReport) -> Result<Vec<CompactionTask>> {
    let mut pending = Vec::new();
    for entry in meta.scan(path::COMPACTIONS) {
        let task: CompactionTask = entry?.decode()?;
        if task.state() == State::Cleaned {
            report.skip("records of ended compactions");
        } else {
            pending.push(CompactionTask { schema: None, ..task });
        }
    }
    Ok(pending)
}

/// Corrects which segments are live in `lineage` (the compaction graph), where only the task reveals a torn write.
pub(super) fn repair(meta: &MetaKv<'_>, task: &CompactionTask, lineage: &mut Lineage) -> Result<()> {
    // L0 and sort compactions save results and drop inputs in one update, which Milvus splits up in arbitrary order.
    let may_be_torn = matches!(task.state(), State::Executing | State::Pipelining);
    match task.r#type() {
        // Revive the L0 inputs in any case, because applying their deletes twice is harmless.
        CompactionType::Level0DeleteCompaction if may_be_torn => {
            for input in &task.input_segments {
                lineage.revive(*input);
            }
        }
        CompactionType::SortCompaction if may_be_torn => {
            for input in &task.input_segments {
                if is_result_unchanged(meta, task, *input, lineage)? {
                    lineage.revive(*input);
                }
            }
        }
        CompactionType::ClusteringCompaction => repair_clustering(task, lineage),
        _ => {}
    }
    Ok(())
}

/// Whether a sort's result is still live and has no deletes, so that it has the same rows as its input.
fn is_result_unchanged(meta: &MetaKv<'_>, task: &CompactionTask, input: i64, lineage: &Lineage) -> Result<bool> {
    for result in lineage.results(input) {
        let ids = format!("{}/{}/{result}", task.collection_id, task.partition_id);
        if !lineage.is_live(result) || has_deletes(meta, &ids)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// `ids` is the `collection/partition/segment` part of a segment's keys.
fn has_deletes(meta: &MetaKv<'_>, ids: &str) -> Result<bool> {
    let info: Option<SegmentInfo> =
        meta.get(&format!("{}{ids}", path::SEGMENTS))?.map(|key| key.decode()).transpose()?;
    // A Storage V3 segment may have only totals.
    let has_total = info.and_then(|info| info.stats).is_some_and(|stats| stats.delete_num_rows > 0);
    Ok(has_total || meta.scan(&format!("{}{ids}/", path::DELTALOGS)).next().transpose()?.is_some())
}

/// A clustering compaction makes its results visible before it completes, and drops its inputs afterwards. The
/// intermediate unsorted segments that link inputs to results may already be deleted.
fn repair_clustering(task: &CompactionTask, lineage: &mut Lineage) {
    if task.state() == State::Completed {
        for input in &task.input_segments {
            lineage.mark_compacted(*input);
        }
    } else if is_abandoned(task, lineage) {
        for result in &task.result_segments {
            lineage.drop_segment(*result);
        }
    }
}

pub(super) fn is_abandoned(task: &CompactionTask, lineage: &Lineage) -> bool {
    task.input_segments.iter().all(|input| lineage.is_live(*input))
}

/// Reports the outcome of a compaction. The lineage must already be resolved.
pub(super) fn report_compaction(task: &CompactionTask, lineage: &Lineage, report: &mut MigrationReport) {
    let outcome = if task.input_segments.iter().any(|input| lineage.is_live(*input)) {
        "its inputs stay, and Roost plans anew"
    } else {
        "its inputs are dropped, and nothing is left to do"
    };
    let CompactionTask { plan_id, collection_id, .. } = task;
    let kind = task.r#type().as_str_name();
    let state = task.state().as_str_name();
    report.unfinished.add(format!("The {kind} {plan_id} of collection {collection_id} is {state}: {outcome}."));
}

pub(super) fn report_stats_tasks(meta: &MetaKv<'_>, report: &mut MigrationReport) -> Result<()> {
    let mut pending = 0_u64;
    for entry in meta.scan(path::STATS_TASKS) {
        match entry?.decode::<StatsTask>()?.state() {
            JobState::Finished | JobState::Failed => report.skip("records of ended statistics tasks"),
            JobState::None | JobState::Init | JobState::InProgress | JobState::Retry => pending += 1,
        }
    }
    if pending > 0 {
        report.unfinished.add(format!("Statistics tasks are unfinished: {pending}. Roost builds what segments lack."));
    }
    Ok(())
}
