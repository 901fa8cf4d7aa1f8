//! Reports the progress of an import job. As in Milvus, each stage covers a fixed percentage range.

use std::io;

use chrono::DateTime;
use roost_state_machine::pb::common;
use roost_state_machine::pb::internal::{GetImportProgressResponse, ImportJobState, ImportTaskProgress};
use roost_state_machine::pb::store::{self, ImportStage};
use roost_state_machine::state::data::import::ImportView;

const PERCENT_DONE: i64 = 100;

pub(super) fn state_and_percent(view: &ImportView<'_>, job: &store::ImportJob) -> io::Result<(ImportJobState, i64)> {
    let importing = |percent: i64| (ImportJobState::Importing, percent);
    Ok(match job.stage() {
        ImportStage::Unspecified | ImportStage::Announced => (ImportJobState::Pending, 0),
        ImportStage::Scanning => {
            let tasks = view.tasks(job.id)?;
            let done = tasks.iter().filter(|task| task.done).count();
            importing(10 + prorate(30, to_i64(done), to_i64(tasks.len())))
        }
        ImportStage::Writing => {
            let (written, total) = row_counts(&view.tasks(job.id)?);
            importing(40 + prorate(30, written, total))
        }
        ImportStage::Building => {
            let status = view.segments(job)?;
            let total = status.live.len();
            importing(if status.sorted < total {
                70 + prorate(10, to_i64(status.sorted), to_i64(total))
            } else {
                80 + prorate(10, to_i64(status.indexed), to_i64(total))
            })
        }
        ImportStage::Uncommitted => (ImportJobState::Uncommitted, PERCENT_DONE - 1),
        ImportStage::Committing => (ImportJobState::Committing, PERCENT_DONE - 1),
        ImportStage::Completed if view.is_loading(job)? => {
            let state = if job.has_two_phases { ImportJobState::Committing } else { ImportJobState::Importing };
            (state, PERCENT_DONE - 1)
        }
        ImportStage::Completed => (ImportJobState::Completed, PERCENT_DONE),
        ImportStage::Failed => (ImportJobState::Failed, 0),
    })
}

/// Returns why a job has failed, or why its tasks are being retried. Empty otherwise.
pub(crate) fn failure_reason(job: &store::ImportJob) -> String {
    match job.failures {
        count @ 1.. if !job.has_ended() => {
            format!("tasks are tried again after {count} failures, last: {}", job.failure)
        }
        _ => job.reason.clone(),
    }
}

pub(super) fn build_response(view: &ImportView<'_>, job: &store::ImportJob) -> io::Result<GetImportProgressResponse> {
    let (state, progress) = state_and_percent(view, job)?;
    let input = view.input(job.id)?;
    let mut tasks = view.tasks(job.id)?;
    tasks.retain(|task| task.writes);
    let (imported_rows, total_rows) = if state == ImportJobState::Failed { (0, 0) } else { row_counts(&tasks) };
    Ok(GetImportProgressResponse {
        status: Some(common::Status::default()),
        state: state.into(),
        reason: failure_reason(job),
        progress,
        collection_name: job.collection_name.clone(),
        complete_time: if state == ImportJobState::Completed { format_time(job.ended_ms) } else { String::new() },
        task_progresses: tasks.iter().flat_map(|task| file_progress(job, &input, task)).collect(),
        imported_rows,
        total_rows,
        create_time: format_time(job.created_ms),
        collection_id: job.collection_id,
    })
}

/// Returns one progress entry for each file of a task.
fn file_progress(
    job: &store::ImportJob,
    input: &store::ImportInput,
    task: &store::ImportTask,
) -> Vec<ImportTaskProgress> {
    let total = task.scanned_rows();
    let progress = if task.done { PERCENT_DONE } else { prorate(PERCENT_DONE, task.rows, total) };
    let (state, reason) = if task.done {
        ("Completed", "")
    } else if job.stage() == ImportStage::Failed {
        ("Failed", job.reason.as_str())
    } else if task.node == 0 {
        ("Pending", "")
    } else {
        ("InProgress", "")
    };
    let entry = |file: &store::ImportedFile| ImportTaskProgress {
        // Formatted like a Go slice.
        file_name: match input.files.get(file.position as usize) {
            Some(file) => format!("[{}]", file.paths.join(" ")),
            None => String::new(),
        },
        file_size: file.disk_bytes,
        reason: reason.to_owned(),
        progress,
        complete_time: if task.done { format_time(task.done_ms) } else { String::new() },
        state: state.to_owned(),
        // Nodes do not report rows per file, so prorate the task's count.
        imported_rows: prorate(task.rows, file.rows, total),
        total_rows: file.rows,
    };
    task.files.iter().map(entry).collect()
}

/// Returns (written rows, total rows) of the write tasks. Tasks without `writes` are pre-imports, which only count.
fn row_counts(tasks: &[store::ImportTask]) -> (i64, i64) {
    let writing = tasks.iter().filter(|task| task.writes);
    writing.fold((0, 0), |(written, total): (i64, i64), task| {
        (written.saturating_add(task.rows), total.saturating_add(task.scanned_rows()))
    })
}

/// Returns `amount * done / total`, with `done` clamped to `0..=total`.
fn prorate(amount: i64, done: i64, total: i64) -> i64 {
    let share = i128::from(amount) * i128::from(done.clamp(0, total.max(0))) / i128::from(total.max(1));
    i64::try_from(share).unwrap_or(amount)
}

fn to_i64(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Formats milliseconds since 1970 as `2026-12-18T03:25:15Z`.
fn format_time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    time.format("%Y-%m-%dT%H:%M:%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_use_the_milvus_format() {
        assert_eq!(format_time(1_797_564_315_999), "2026-12-18T03:25:15Z");
        assert_eq!(format_time(0), "1970-01-01T00:00:00Z");
    }

    #[test]
    fn shares_stay_within_the_whole() {
        assert_eq!([prorate(30, 1, 3), prorate(30, 5, 3), prorate(30, 0, 0), prorate(10, -1, 3)], [10, 30, 0, 0]);
        assert_eq!(prorate(i64::MAX, i64::MAX, i64::MAX), i64::MAX);
    }
}
