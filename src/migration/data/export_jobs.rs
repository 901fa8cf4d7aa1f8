//! Exports bulk import jobs. An unfinished job is completed if all its rows are written, and restarts otherwise.

use std::collections::BTreeSet;

use chrono::{DateTime, SecondsFormat};
use prost::Message;
use roost_state_machine::pb::data::{ImportFileStats, ImportJob, ImportTaskStateV2, ImportTaskV2};
use roost_state_machine::pb::internal::ImportJobState;
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::store::{self, ImportStage};
use roost_state_machine::state::{LOGICAL_BITS, View, to_pairs};

use super::jobs::NEVER;
use super::{BULK_IMPORTS, path};
use crate::{KvSink, MigrationError, MigrationReport, Result};

const PAGE_SIZE: usize = 256;
/// How long Milvus retains a finished job by default.
const RETENTION_MS: u64 = 3 * 60 * 60 * 1000;
/// The node id of an unassigned task. Milvus cleans up only unassigned tasks.
const NO_NODE: i64 = -1;

/// Returns the ids of the segments that become visible because the export completes their job.
pub(super) fn export(view: &View<'_>, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<BTreeSet<i64>> {
    let mut committed = BTreeSet::new();
    let mut after = None;
    loop {
        let page = view.imports().jobs(after, PAGE_SIZE)?;
        let Some(last) = page.last() else { return Ok(committed) };
        after = Some(last.id);
        for mut job in page {
            if job.stage() == ImportStage::Committing {
                let id = job.id;
                let name = &job.collection_name;
                let advice = "start the streaming nodes under Roost until it is completed";
                report.refusals.add(format!("The bulk import {id} into {name} is being committed: {advice}."));
            } else if !job.has_ended() {
                let outcome = resolve(view, &mut job, &mut committed)?;
                report.unfinished.add(format!("The bulk import {} into {} {outcome}.", job.id, job.collection_name));
            }
            put_job(view, &job, sink)?;
            report.count(BULK_IMPORTS);
        }
    }
}

/// Fails, restarts or completes an unfinished job. Returns the outcome as text for the report.
fn resolve(view: &View<'_>, job: &mut store::ImportJob, committed: &mut BTreeSet<i64>) -> Result<String> {
    let status = view.imports().segments(job)?;
    let lost_reason = status.lost_data.then(|| "segments of the import were dropped".to_owned());
    if let Some(reason) = view.imports().dropped_reason(job)?.or(lost_reason) {
        job.set_stage(ImportStage::Failed);
        job.reason = reason;
        job.ended_ms = last_update_ms(view, job)?;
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
    // The rows are written, and only sorting and indexing remain. Complete the job now: Roost has retained the later
    // deletes for these rows, but Milvus would not retain them for importing segments.
    committed.extend(status.live.iter().chain(&status.replaced).map(|row| row.id));
    job.set_stage(ImportStage::Completed);
    job.ended_ms = last_update_ms(view, job)?;
    Ok("has written its rows, so it is completed. Milvus builds their missing indexes".to_owned())
}

/// Returns the latest time recorded for the job or its tasks. The wall clock would make exports nondeterministic.
fn last_update_ms(view: &View<'_>, job: &store::ImportJob) -> Result<u64> {
    Ok(view.imports().tasks(job.id)?.iter().map(|task| task.done_ms).fold(job.created_ms, u64::max))
}

fn put_job(view: &View<'_>, job: &store::ImportJob, sink: &mut KvSink<'_>) -> Result<()> {
    let input = view.imports().input(job.id)?;
    let key = format!("{}{}", path::IMPORT_JOBS, job.id);
    let schema =
        CollectionSchema::decode(input.schema.as_slice()).map_err(|error| MigrationError::damaged(&key, error))?;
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
        timeout_ts: if job.deadline_ms == 0 { NEVER } else { to_hybrid_ts(job.deadline_ms) },
        cleanup_ts: if job.has_ended() { to_hybrid_ts(job.ended_ms.saturating_add(RETENTION_MS)) } else { NEVER },
        state: state.into(),
        reason: job.reason.clone(),
        complete_time: if is_completed { format_time(job.ended_ms) } else { String::new() },
        files: input.files.clone(),
        options: to_pairs(&input.options),
        create_time: format_time(job.created_ms),
        // Milvus waits until all vchannels are ready. If `data_ts` is 0, it picks the row timestamp itself.
        ready_vchannels: job.vchannels.clone(),
        data_ts: job.data_ts,
        auto_commit: !job.has_two_phases,
        ..ImportJob::default()
    };
    sink.put(&key, message.encode_to_vec())?;
    for task in view.imports().tasks(job.id)?.iter().filter(|task| is_completed && task.writes) {
        sink.put(&format!("{}{}", path::IMPORT_TASKS, task.id), to_milvus_task(job, &input, task).encode_to_vec())?;
    }
    Ok(())
}

/// Converts a completed job's task that `writes` rows, one segment per entry in `places`. Clients read its row counts.
fn to_milvus_task(job: &store::ImportJob, input: &store::ImportInput, task: &store::ImportTask) -> ImportTaskV2 {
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
        complete_time: format_time(task.done_ms),
        file_stats: task.files.iter().map(stats).collect(),
        ..ImportTaskV2::default()
    }
}

fn to_hybrid_ts(unix_ms: u64) -> u64 {
    unix_ms.saturating_mul(1 << LOGICAL_BITS)
}

fn format_time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Secs, true)
}
