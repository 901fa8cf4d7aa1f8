//! Writes the keys of bulk imports. A job whose rows are all written is completed, and any other one begins anew.

use std::collections::BTreeSet;

use chrono::{DateTime, SecondsFormat};
use prost::Message;
use roost_core::pb::data::{ImportFileStats, ImportJob, ImportTaskStateV2, ImportTaskV2};
use roost_core::pb::internal::ImportJobState;
use roost_core::pb::schema::CollectionSchema;
use roost_core::pb::store::{self, ImportStage};
use roost_core::state::{LOGICAL_BITS, View, pairs};

use super::jobs::NEVER;
use super::{BULK_IMPORTS, path};
use crate::{Error, Report, Result, Target};

/// Jobs that are read at once.
const PAGE: usize = 256;
/// How long Milvus keeps an ended job by default.
const RETENTION_MS: u64 = 3 * 60 * 60 * 1000;
/// Milvus removes only the tasks that no node has.
const NO_NODE: i64 = -1;

/// Returns the hidden segments that queries may see from now on.
pub(super) fn export(view: &View<'_>, target: &mut Target<'_>, report: &mut Report) -> Result<BTreeSet<i64>> {
    let mut revealed = BTreeSet::new();
    let mut after = None;
    loop {
        let page = view.imports().jobs(after, PAGE)?;
        let Some(last) = page.last() else { return Ok(revealed) };
        after = Some(last.id);
        for mut job in page {
            if job.stage() == ImportStage::Committing {
                let (id, name) = (job.id, &job.collection_name);
                let cure = "start the streaming nodes under Roost until it is completed";
                report.refusals.add(format!("The bulk import {id} into {name} is being committed: {cure}."));
            } else if !job.has_ended() {
                let fate = decide(view, &mut job, &mut revealed)?;
                report.unfinished.add(format!("The bulk import {} into {} {fate}.", job.id, job.collection_name));
            }
            put(view, &job, target)?;
            report.count(BULK_IMPORTS);
        }
    }
}

/// Decides what becomes of an unfinished job, and says so.
fn decide(view: &View<'_>, job: &mut store::ImportJob, revealed: &mut BTreeSet<i64>) -> Result<String> {
    let standing = view.imports().standing(job)?;
    let lost = standing.lost.then(|| "segments of the import were dropped".to_owned());
    if let Some(reason) = view.imports().dropped(job)?.or(lost) {
        job.set_stage(ImportStage::Failed);
        job.reason = reason;
        job.ended_ms = last_step_ms(view, job)?;
        return Ok(format!("fails ({})", job.reason));
    }
    if job.has_two_phases {
        return Ok("begins anew under its id, so keep its files. It then waits for its commit".to_owned());
    }
    if job.stage() != ImportStage::Building {
        return Ok(
            "begins anew under its id, so keep its files. Under Milvus, deletes may miss its rows until it ends"
                .to_owned(),
        );
    }
    // Roost has kept the later deletes for these rows. Milvus would not keep them for hidden segments.
    revealed.extend(standing.live.iter().chain(&standing.replaced).map(|row| row.id));
    job.set_stage(ImportStage::Completed);
    job.ended_ms = last_step_ms(view, job)?;
    Ok("has written its rows, so it is completed. Milvus builds their missing indexes".to_owned())
}

/// Returns the latest time in a job's rows. The clock would make each export differ from the last.
fn last_step_ms(view: &View<'_>, job: &store::ImportJob) -> Result<u64> {
    Ok(view.imports().tasks(job.id)?.iter().map(|task| task.done_ms).fold(job.created_ms, u64::max))
}

fn put(view: &View<'_>, job: &store::ImportJob, target: &mut Target<'_>) -> Result<()> {
    let input = view.imports().input(job.id)?;
    let key = format!("{}{}", path::IMPORT_JOBS, job.id);
    let schema = CollectionSchema::decode(input.schema.as_slice()).map_err(|error| Error::damaged(&key, error))?;
    let state = match job.stage() {
        ImportStage::Completed => ImportJobState::Completed,
        ImportStage::Failed => ImportJobState::Failed,
        _ => ImportJobState::Pending,
    };
    let is_completed = state == ImportJobState::Completed;
    let message = ImportJob {
        job_id: job.id,
        collection_id: job.collection_id,
        collection_name: job.collection_name.clone(),
        partition_i_ds: job.partitions.clone(),
        vchannels: job.vchannels.clone(),
        schema: Some(schema),
        timeout_ts: if job.deadline_ms == 0 { NEVER } else { timestamp(job.deadline_ms) },
        cleanup_ts: if job.has_ended() { timestamp(job.ended_ms.saturating_add(RETENTION_MS)) } else { NEVER },
        state: state.into(),
        reason: job.reason.clone(),
        complete_time: if is_completed { time(job.ended_ms) } else { String::new() },
        files: input.files.clone(),
        options: pairs(&input.options),
        create_time: time(job.created_ms),
        // Milvus waits for the others. Without a `data_ts` it chooses the time of the rows itself.
        ready_vchannels: job.vchannels.clone(),
        data_ts: job.data_ts,
        auto_commit: !job.has_two_phases,
        ..ImportJob::default()
    };
    target.put(&key, message.encode_to_vec())?;
    for task in view.imports().tasks(job.id)?.iter().filter(|task| is_completed && task.writes) {
        target.put(&format!("{}{}", path::IMPORT_TASKS, task.id), result(job, &input, task).encode_to_vec())?;
    }
    Ok(())
}

/// Returns a task of a completed job, from which its client learns the number of rows.
fn result(job: &store::ImportJob, input: &store::ImportInput, task: &store::ImportTask) -> ImportTaskV2 {
    let stats = |file: &store::ImportedFile| ImportFileStats {
        import_file: input.files.get(file.position as usize).cloned(),
        file_size: file.disk_bytes,
        total_rows: file.rows,
        total_memory_size: file.memory_bytes,
        ..ImportFileStats::default()
    };
    ImportTaskV2 {
        job_id: job.id,
        task_id: task.id,
        collection_id: job.collection_id,
        segment_i_ds: (task.first_segment..).take(task.places.len()).collect(),
        node_id: NO_NODE,
        state: ImportTaskStateV2::Completed.into(),
        complete_time: time(task.done_ms),
        file_stats: task.files.iter().map(stats).collect(),
        ..ImportTaskV2::default()
    }
}

fn timestamp(unix_ms: u64) -> u64 {
    unix_ms.saturating_mul(1 << LOGICAL_BITS)
}

fn time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Secs, true)
}
