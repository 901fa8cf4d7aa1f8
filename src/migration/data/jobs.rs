//! Takes over bulk imports. A job keeps its id. An unfinished one begins anew with the same time for its rows, unless
//! Milvus has begun to show its segments, which it does one by one.

use std::collections::BTreeMap;

use chrono::DateTime;
use prost::Message;
use roost_core::pb::common::KeyValuePair;
use roost_core::pb::data::{ImportFileStats, ImportJob, ImportTaskV2};
use roost_core::pb::internal::ImportJobState;
use roost_core::pb::migration::BulkImport;
use roost_core::pb::migration::data_record::Kind;
use roost_core::pb::store::{self, ImportStage};
use roost_core::state::import::{MAX_IMPORT_FILES, MAX_IMPORT_TASKS, MAX_IMPORTS};
use roost_core::state::physical_ms;

use super::import::add;
use super::lineage::Lineage;
use super::{BULK_IMPORTS, path};
use crate::catalogue::Catalogue;
use crate::{Meta, Records, Report, Result, cluster};

/// Milvus' timestamp for what never happens.
pub(super) const NEVER: u64 = u64::MAX;
/// The option of a job whose files contain deletes.
const OF_DELETES: &str = "l0_import";
const AUTO_COMMIT: &str = "auto_commit";

pub(super) fn import(
    meta: &Meta<'_>,
    catalogue: &Catalogue,
    lineage: &mut Lineage,
    records: &mut dyn Records,
    report: &mut Report,
) -> Result<()> {
    let mut tasks = read_tasks(meta)?;
    let is_of_3 = cluster::is_of_3(meta)?;
    let mut open = 0;
    for entry in meta.scan(path::IMPORT_JOBS) {
        let old: ImportJob = entry?.decode()?;
        let own = tasks.remove(&old.job_id).unwrap_or_default();
        let mut job = row(&old);
        if is_of_3 {
            follow_commits(&mut job, &old, report);
        }
        if !job.has_ended() {
            decide(&mut job, &old, has_shown(&old, &own, lineage), catalogue, report);
        }
        match job.stage() {
            ImportStage::Completed => segments(&own).for_each(|id| lineage.reveal(id)),
            _ => segments(&own).for_each(|id| lineage.drop_segment(id)),
        }
        open += usize::from(!job.has_ended());
        let tasks = if job.stage() == ImportStage::Completed { results(&old, &own, report) } else { Vec::new() };
        add(records, Kind::BulkImport(BulkImport { job: Some(job), input: Some(input(old)), tasks }))?;
        report.count(BULK_IMPORTS);
    }
    tasks.values().flatten().for_each(|_| report.leave("tasks of bulk imports without a job"));
    if open > MAX_IMPORTS {
        let line = format!("{open} bulk imports are unfinished, and Roost holds {MAX_IMPORTS}: let Milvus end some.");
        report.refusals.add(line);
    }
    Ok(())
}

/// Whether its user must commit a job of Milvus 3.0. Those from before an upgrade lack the field that tells.
pub(crate) fn has_two_phases(job: &ImportJob) -> bool {
    job.options.iter().any(|option| option.key == AUTO_COMMIT && option.value.eq_ignore_ascii_case("false"))
}

/// Milvus 3.0 shows all rows by a commit. It has not kept the earlier deletes, and none of them may affect the rows.
fn follow_commits(job: &mut store::ImportJob, old: &ImportJob, report: &mut Report) {
    job.has_two_phases = has_two_phases(old);
    if !job.has_ended() {
        job.data_ts = 0;
    }
    if old.state() == ImportJobState::Committing {
        let (id, name) = (job.id, &job.collection_name);
        report.refusals.add(format!("The bulk import {id} into {name} is being committed: let Milvus finish it."));
    }
}

/// Returns the tasks that write rows, by job.
fn read_tasks(meta: &Meta<'_>) -> Result<BTreeMap<i64, Vec<ImportTaskV2>>> {
    let mut tasks = BTreeMap::<i64, Vec<ImportTaskV2>>::new();
    for entry in meta.scan(path::IMPORT_TASKS) {
        let mut task: ImportTaskV2 = entry?.decode()?;
        // These grow with the number of partitions.
        task.file_stats.iter_mut().for_each(|stats| stats.hashed_stats.clear());
        tasks.entry(task.job_id).or_default().push(task);
    }
    Ok(tasks)
}

fn segments(tasks: &[ImportTaskV2]) -> impl Iterator<Item = i64> {
    tasks.iter().flat_map(|task| task.segment_i_ds.iter().chain(&task.sorted_segment_i_ds)).copied()
}

/// Whether the job was at its last step, when all its segments are sorted and indexed.
fn has_shown(old: &ImportJob, tasks: &[ImportTaskV2], lineage: &Lineage) -> bool {
    let mut outlines = segments(tasks).filter_map(|id| lineage.get(id));
    old.state() == ImportJobState::IndexBuilding && outlines.any(|outline| !outline.is_importing)
}

/// Decides what becomes of an unfinished job.
fn decide(job: &mut store::ImportJob, old: &ImportJob, has_shown: bool, catalogue: &Catalogue, report: &mut Report) {
    let fate = if let Some(reason) = obstacle(old, catalogue).filter(|_| !has_shown) {
        job.set_stage(ImportStage::Failed);
        job.reason = reason;
        format!("it fails ({})", job.reason)
    } else if has_shown {
        job.set_stage(ImportStage::Completed);
        "its rows are written, so it is completed".to_owned()
    } else {
        "it begins anew under its id, so keep its files".to_owned()
    };
    let state = old.state().as_str_name();
    report.unfinished.add(format!("The bulk import {} into {} is {state}: {fate}.", job.id, job.collection_name));
}

/// Returns why a job cannot begin anew.
fn obstacle(old: &ImportJob, catalogue: &Catalogue) -> Option<String> {
    let Some(known) = catalogue.collections.get(&old.collection_id) else {
        return Some(format!("collection {} dropped", old.collection_id));
    };
    if let Some(partition) = old.partition_i_ds.iter().find(|id| **id >= 0 && !known.partitions.contains(id)) {
        return Some(format!("partition {partition} dropped"));
    }
    let files = old.files.len();
    (!(1..=MAX_IMPORT_FILES).contains(&files))
        .then(|| format!("an import has 1 to {MAX_IMPORT_FILES} files, but this one has {files}"))
}

fn row(old: &ImportJob) -> store::ImportJob {
    let stage = match old.state() {
        ImportJobState::Completed => ImportStage::Completed,
        ImportJobState::Failed => ImportStage::Failed,
        _ => ImportStage::Announced,
    };
    let of_deletes = old.options.iter().find(|option| option.key == OF_DELETES);
    store::ImportJob {
        id: old.job_id,
        collection_id: old.collection_id,
        collection_name: old.collection_name.clone(),
        partitions: old.partition_i_ds.clone(),
        vchannels: old.vchannels.clone(),
        stage: stage.into(),
        reason: old.reason.clone(),
        data_ts: old.data_ts,
        created_ms: unix_ms(&old.create_time),
        ended_ms: unix_ms(&old.complete_time),
        deadline_ms: if old.timeout_ts == NEVER { 0 } else { physical_ms(old.timeout_ts) },
        is_l0: of_deletes.is_some_and(|option| option.value.eq_ignore_ascii_case("true")),
        ..store::ImportJob::default()
    }
}

fn input(old: ImportJob) -> store::ImportInput {
    let property = |KeyValuePair { key, value }: KeyValuePair| store::Property { key, value };
    store::ImportInput {
        schema: old.schema.unwrap_or_default().encode_to_vec(),
        files: old.files,
        options: old.options.into_iter().map(property).collect(),
    }
}

/// Returns the tasks of a completed job, from which its client learns the number of rows.
fn results(old: &ImportJob, tasks: &[ImportTaskV2], report: &mut Report) -> Vec<store::ImportTask> {
    if tasks.len() > MAX_IMPORT_TASKS {
        let id = old.job_id;
        report.changed.add(format!("The completed bulk import {id} has too many tasks, so it will report no rows."));
        return Vec::new();
    }
    let positions: BTreeMap<i64, u32> = old.files.iter().map(|file| file.id).zip(0..).collect();
    tasks.iter().map(|task| result(task, &positions)).collect()
}

fn result(task: &ImportTaskV2, positions: &BTreeMap<i64, u32>) -> store::ImportTask {
    let file = |stats: &ImportFileStats| store::ImportedFile {
        position: stats.import_file.as_ref().and_then(|file| positions.get(&file.id).copied()).unwrap_or(u32::MAX),
        disk_bytes: stats.file_size,
        memory_bytes: stats.total_memory_size,
        rows: stats.total_rows,
        places: Vec::new(),
    };
    let row = store::ImportTask {
        id: task.task_id,
        job_id: task.job_id,
        writes: true,
        files: task.file_stats.iter().map(file).collect(),
        done: true,
        done_ms: unix_ms(&task.complete_time),
        ..store::ImportTask::default()
    };
    store::ImportTask { rows: row.scanned_rows(), ..row }
}

/// Parses a time such as `2026-12-18T03:25:15+01:00`. Returns 0 if there is none.
fn unix_ms(text: &str) -> u64 {
    DateTime::parse_from_rfc3339(text).ok().and_then(|time| time.timestamp_millis().try_into().ok()).unwrap_or(0)
}
