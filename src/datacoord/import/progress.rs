//! What users see of a job. The numbers follow Milvus: each stage has its part of the whole.

use std::io;

use chrono::DateTime;
use roost_core::pb::common;
use roost_core::pb::internal::{GetImportProgressResponse, ImportJobState, ImportTaskProgress};
use roost_core::pb::store::{self, ImportStage};
use roost_core::state::import::ImportView;

const WHOLE: i64 = 100;

/// The state of a job with its progress in percent.
pub(super) fn outline(view: &ImportView<'_>, job: &store::ImportJob) -> io::Result<(ImportJobState, i64)> {
    let importing = |percent: i64| (ImportJobState::Importing, percent);
    Ok(match job.stage() {
        ImportStage::Unspecified | ImportStage::Announced => (ImportJobState::Pending, 0),
        ImportStage::Scanning => {
            let tasks = view.tasks(job.id)?;
            importing(10 + part(30, count(tasks.iter().filter(|task| task.done)), count(tasks.iter())))
        }
        ImportStage::Writing => {
            let (written, all) = rows(&view.tasks(job.id)?);
            importing(40 + part(30, written, all))
        }
        ImportStage::Building => {
            let standing = view.standing(job)?;
            let all = standing.live.len();
            importing(match standing.sorted < all {
                true => 70 + part(10, number(standing.sorted), number(all)),
                false => 80 + part(10, number(standing.indexed), number(all)),
            })
        }
        ImportStage::Uncommitted => (ImportJobState::Uncommitted, WHOLE - 1),
        ImportStage::Committing => (ImportJobState::Committing, WHOLE - 1),
        ImportStage::Completed => (ImportJobState::Completed, WHOLE),
        ImportStage::Failed => (ImportJobState::Failed, 0),
    })
}

/// Returns why a job has failed, or why its tasks are tried again. Empty if neither is the case.
pub(crate) fn reason(job: &store::ImportJob) -> String {
    match job.failures {
        count @ 1.. if !job.has_ended() => {
            format!("tasks are tried again after {count} failures, last: {}", job.failure)
        }
        _ => job.reason.clone(),
    }
}

pub(super) fn response(view: &ImportView<'_>, job: &store::ImportJob) -> io::Result<GetImportProgressResponse> {
    let (state, progress) = outline(view, job)?;
    let (input, mut tasks) = (view.input(job.id)?, view.tasks(job.id)?);
    tasks.retain(|task| task.writes);
    let (imported_rows, total_rows) = if state == ImportJobState::Failed { (0, 0) } else { rows(&tasks) };
    Ok(GetImportProgressResponse {
        status: Some(common::Status::default()),
        state: state.into(),
        reason: reason(job),
        progress,
        collection_name: job.collection_name.clone(),
        complete_time: if state == ImportJobState::Completed { time(job.ended_ms) } else { String::new() },
        task_progresses: tasks.iter().flat_map(|task| lines(job, &input, task)).collect(),
        imported_rows,
        total_rows,
        create_time: time(job.created_ms),
    })
}

/// Returns one line for each file of a task.
fn lines(job: &store::ImportJob, input: &store::ImportInput, task: &store::ImportTask) -> Vec<ImportTaskProgress> {
    let all = task.scanned_rows();
    let progress = if task.done { WHOLE } else { part(WHOLE, task.rows, all) };
    let (state, reason) = match (task.done, job.stage()) {
        (true, _) => ("Completed", ""),
        (false, ImportStage::Failed) => ("Failed", job.reason.as_str()),
        (false, _) if task.node == 0 => ("Pending", ""),
        (false, _) => ("InProgress", ""),
    };
    let line = |file: &store::ImportedFile| ImportTaskProgress {
        // Go's format of a list.
        file_name: match input.files.get(file.position as usize) {
            Some(file) => format!("[{}]", file.paths.join(" ")),
            None => String::new(),
        },
        file_size: file.disk_bytes,
        reason: reason.to_owned(),
        progress,
        complete_time: if task.done { time(task.done_ms) } else { String::new() },
        state: state.to_owned(),
        // Nodes do not tell from which file a row is.
        imported_rows: part(task.rows, file.rows, all),
        total_rows: file.rows,
    };
    task.files.iter().map(line).collect()
}

/// Returns the written rows and all rows.
fn rows(tasks: &[store::ImportTask]) -> (i64, i64) {
    let writing = tasks.iter().filter(|task| task.writes);
    writing.fold((0, 0), |(written, all): (i64, i64), task| {
        (written.saturating_add(task.rows), all.saturating_add(task.scanned_rows()))
    })
}

/// Returns the same share of `whole` as `done` is of `all`.
fn part(whole: i64, done: i64, all: i64) -> i64 {
    let share = i128::from(whole) * i128::from(done.clamp(0, all.max(0))) / i128::from(all.max(1));
    i64::try_from(share).unwrap_or(whole)
}

fn count<T>(items: impl Iterator<Item = T>) -> i64 {
    number(items.count())
}

fn number(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Formats milliseconds since 1970 as `2026-12-18T03:25:15Z`.
fn time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    time.format("%Y-%m-%dT%H:%M:%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_those_of_milvus() {
        assert_eq!(time(1_797_564_315_999), "2026-12-18T03:25:15Z");
        assert_eq!(time(0), "1970-01-01T00:00:00Z");
    }

    #[test]
    fn shares_stay_within_the_whole() {
        assert_eq!([part(30, 1, 3), part(30, 5, 3), part(30, 0, 0), part(10, -1, 3)], [10, 30, 0, 0]);
        assert_eq!(part(i64::MAX, i64::MAX, i64::MAX), i64::MAX);
    }
}
