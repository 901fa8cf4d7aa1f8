//! Unfinished compactions and statistics. None is taken over, because the data nodes have stopped and Roost plans its
//! own. But their records tell which writes of the old coordinator may be incomplete.

use roost_core::pb::data::{CompactionTask, CompactionTaskState as State, CompactionType};
use roost_core::pb::index::{JobState, StatsTask};

use super::lineage::Lineage;
use super::path;
use crate::{Meta, Report, Result};

/// Returns the compactions that Milvus has not cleaned up.
pub(super) fn open_compactions(meta: &Meta<'_>, report: &mut Report) -> Result<Vec<CompactionTask>> {
    let mut open = Vec::new();
    for entry in meta.scan(path::COMPACTIONS) {
        let task: CompactionTask = entry?.decode()?;
        if task.state() == State::Cleaned {
            report.leave("records of ended compactions");
        } else {
            open.push(CompactionTask { schema: None, ..task });
        }
    }
    Ok(open)
}

/// Makes the corrections that do not follow from the segments alone.
pub(super) fn repair(meta: &Meta<'_>, task: &CompactionTask, lineage: &mut Lineage) -> Result<()> {
    // These two kinds save results and drop inputs in one go, which Milvus splits into transactions in any order.
    let may_be_torn = matches!(task.state(), State::Executing | State::Pipelining);
    match task.r#type() {
        // Deletes that are applied twice do no harm.
        CompactionType::Level0DeleteCompaction if may_be_torn => {
            task.input_segments.iter().for_each(|input| lineage.revive(*input));
        }
        CompactionType::SortCompaction if may_be_torn => {
            for input in &task.input_segments {
                if is_still_equal(meta, task, *input, lineage)? {
                    lineage.revive(*input);
                }
            }
        }
        CompactionType::ClusteringCompaction => repair_clustering(task, lineage),
        _ => {}
    }
    Ok(())
}

/// Whether nothing has happened to the result of a sort, so that its input has the same rows.
fn is_still_equal(meta: &Meta<'_>, task: &CompactionTask, input: i64, lineage: &Lineage) -> Result<bool> {
    for result in lineage.results(input) {
        let deletes = format!("{}{}/{}/{result}/", path::DELTALOGS, task.collection_id, task.partition_id);
        if !lineage.is_live(result) || meta.scan(&deletes).next().transpose()?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A clustering shows its results before it is completed, and drops its inputs afterwards. The unsorted segments that
/// link the two may be deleted by then.
fn repair_clustering(task: &CompactionTask, lineage: &mut Lineage) {
    if task.state() == State::Completed {
        task.input_segments.iter().for_each(|input| lineage.replace(*input));
    } else if is_abandoned(task, lineage) {
        task.result_segments.iter().for_each(|result| lineage.drop_segment(*result));
    }
}

pub(super) fn is_abandoned(task: &CompactionTask, lineage: &Lineage) -> bool {
    task.input_segments.iter().all(|input| lineage.is_live(*input))
}

/// Says what has become of a compaction, once the lineage is settled.
pub(super) fn name_compaction(task: &CompactionTask, lineage: &Lineage, report: &mut Report) {
    let fate = if task.input_segments.iter().any(|input| lineage.is_live(*input)) {
        "its inputs stay, and Roost plans anew"
    } else {
        "its inputs are dropped, and nothing is left to do"
    };
    let CompactionTask { plan_id, collection_id, .. } = task;
    let kind = task.r#type().as_str_name();
    let state = task.state().as_str_name();
    report.unfinished.add(format!("The {kind} {plan_id} of collection {collection_id} is {state}: {fate}."));
}

pub(super) fn name_statistics(meta: &Meta<'_>, report: &mut Report) -> Result<()> {
    let mut open = 0_u64;
    for entry in meta.scan(path::STATS_TASKS) {
        match entry?.decode::<StatsTask>()?.state() {
            JobState::Finished | JobState::Failed => report.leave("records of ended statistics tasks"),
            JobState::None | JobState::Init | JobState::InProgress | JobState::Retry => open += 1,
        }
    }
    if open > 0 {
        report.unfinished.add(format!("Statistics tasks are unfinished: {open}. Roost builds what segments lack."));
    }
    Ok(())
}
