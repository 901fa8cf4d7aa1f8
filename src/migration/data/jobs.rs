//! Migrates Milvus' bulk import jobs to Roost, keeping their ids. An unfinished job restarts (in stage `Announced`),
//! unless Milvus has already started to make its segments visible, which it does one at a time.

use std::collections::BTreeMap;

use chrono::DateTime;
use prost::Message;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::data::{ImportFileStats, ImportJob, ImportTaskV2};
use roost_state_machine::pb::internal::ImportJobState;
use roost_state_machine::pb::migration::BulkImport;
use roost_state_machine::pb::migration::data_record::Kind;
use roost_state_machine::pb::store::{self, ImportStage};
use roost_state_machine::state::data::import::{MAX_IMPORT_FILES, MAX_IMPORT_TASKS, MAX_IMPORTS};
use roost_state_machine::state::physical_ms;

use super::import::add;
use super::lineage::Lineage;
use super::{BULK_IMPORTS, path};
use crate::catalog::Catalog;
use crate::{MetaKv, MigrationReport, RecordSink, Result, cluster};

/// The timestamp that Milvus uses for "never".
pub(super) const NEVER: u64 = u64::MAX;
/// The option that marks a job whose files contain deletes.
const L0_IMPORT: &str = "l0_import";
const AUTO_COMMIT: &str = "auto_commit";

pub(super) fn import(
    meta: &MetaKv<'_>,
    catalog: &Catalog,
    lineage: &mut Lineage,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<()> {
    let mut tasks = read_tasks(meta)?;
    let is_milvus3 = cluster::has_milvus3_version(meta)?;
    let mut unfinished = 0;
    for entry in meta.scan(path::IMPORT_JOBS) {
        let old: ImportJob = entry?.decode()?;
        let job_tasks = tasks.remove(&old.job_id).unwrap_or_default();
        let mut job = to_job(&old);
        if is_milvus3 {
            apply_commit_rules(&mut job, &old, report);
        }
        if !job.has_ended() {
            resolve(&mut job, &old, is_visible(&old, &job_tasks, lineage), catalog, report);
        }
        for id in segment_ids(&job_tasks) {
            match job.stage() {
                ImportStage::Completed => lineage.make_visible(id),
                _ => lineage.drop_segment(id),
            }
        }
        unfinished += usize::from(!job.has_ended());
        let tasks = if job.stage() == ImportStage::Completed { to_tasks(&old, &job_tasks, report) } else { Vec::new() };
        add(records, Kind::BulkImport(BulkImport { job: Some(job), input: Some(to_input(old)), tasks }))?;
        report.count(BULK_IMPORTS);
    }
    for _ in tasks.values().flatten() {
        report.skip("tasks of bulk imports without a job");
    }
    if unfinished > MAX_IMPORTS {
        let line =
            format!("{unfinished} bulk imports are unfinished, and Roost holds {MAX_IMPORTS}: let Milvus end some.");
        report.refusals.add(line);
    }
    Ok(())
}

/// Whether the user must commit this Milvus 3.0 job. Reads the option, because pre-upgrade jobs lack the proto field.
pub(crate) fn is_two_phase(job: &ImportJob) -> bool {
    job.options.iter().any(|option| option.key == AUTO_COMMIT && option.value.eq_ignore_ascii_case("false"))
}

/// Clears an unfinished job's row timestamp, which a 2.6 job keeps. In Milvus 3.0, rows appear only at the commit, so
/// earlier deletes are not retained and must not affect them.
fn apply_commit_rules(job: &mut store::ImportJob, old: &ImportJob, report: &mut MigrationReport) {
    job.has_two_phases = is_two_phase(old);
    if !job.has_ended() {
        job.data_ts = 0;
    }
    if old.state() == ImportJobState::Committing {
        let id = job.id;
        let name = &job.collection_name;
        report.refusals.add(format!("The bulk import {id} into {name} is being committed: let Milvus finish it."));
    }
}

/// Returns the tasks that write rows, by job.
fn read_tasks(meta: &MetaKv<'_>) -> Result<BTreeMap<i64, Vec<ImportTaskV2>>> {
    let mut tasks = BTreeMap::<i64, Vec<ImportTaskV2>>::new();
    for entry in meta.scan(path::IMPORT_TASKS) {
        let mut task: ImportTaskV2 = entry?.decode()?;
        // Drop the hashed stats to save memory: they grow with the number of partitions.
        for stats in &mut task.file_stats {
            stats.hashed_stats.clear();
        }
        tasks.entry(task.job_id).or_default().push(task);
    }
    Ok(tasks)
}

fn segment_ids(tasks: &[ImportTaskV2]) -> impl Iterator<Item = i64> {
    tasks.iter().flat_map(|task| task.segment_i_ds.iter().chain(&task.sorted_segment_i_ds)).copied()
}

/// Returns the ids of the jobs that have neither completed nor failed.
pub(crate) fn running_imports(meta: &MetaKv<'_>) -> Result<Vec<i64>> {
    let mut ids = Vec::new();
    for entry in meta.scan(path::IMPORT_JOBS) {
        let job = to_job(&entry?.decode()?);
        ids.extend((!job.has_ended()).then_some(job.id));
    }
    Ok(ids)
}

/// Returns the segments of all jobs but the completed ones.
pub(super) fn unfinished_segments(meta: &MetaKv<'_>) -> Result<Vec<i64>> {
    let mut tasks = read_tasks(meta)?;
    for entry in meta.scan(path::IMPORT_JOBS) {
        let job: ImportJob = entry?.decode()?;
        if job.state() == ImportJobState::Completed {
            tasks.remove(&job.job_id);
        }
    }
    Ok(tasks.values().flat_map(|tasks| segment_ids(tasks)).collect())
}

/// Whether Milvus has made any segment visible. That is a job's last step, after all segments are sorted and indexed.
fn is_visible(old: &ImportJob, tasks: &[ImportTaskV2], lineage: &Lineage) -> bool {
    let mut segments = segment_ids(tasks).filter_map(|id| lineage.get(id));
    old.state() == ImportJobState::IndexBuilding && segments.any(|segment| !segment.is_importing)
}

/// Fails, completes or restarts an unfinished job, and reports the outcome.
fn resolve(
    job: &mut store::ImportJob,
    old: &ImportJob,
    is_visible: bool,
    catalog: &Catalog,
    report: &mut MigrationReport,
) {
    let outcome = if let Some(reason) = restart_blocker(old, catalog).filter(|_| !is_visible) {
        job.set_stage(ImportStage::Failed);
        job.reason = reason;
        format!("it fails ({})", job.reason)
    } else if is_visible {
        job.set_stage(ImportStage::Completed);
        "its rows are written, so it is completed".to_owned()
    } else {
        "it restarts with the same id, so keep its files".to_owned()
    };
    let state = old.state().as_str_name();
    report.unfinished.add(format!("The bulk import {} into {} is {state}: {outcome}.", job.id, job.collection_name));
}

fn restart_blocker(old: &ImportJob, catalog: &Catalog) -> Option<String> {
    let Some(owner) = catalog.collections.get(&old.collection_id) else {
        return Some(format!("collection {} dropped", old.collection_id));
    };
    if let Some(partition) = old.partition_i_ds.iter().find(|id| **id >= 0 && !owner.partitions.contains(id)) {
        return Some(format!("partition {partition} dropped"));
    }
    let files = old.files.len();
    (!(1..=MAX_IMPORT_FILES).contains(&files))
        .then(|| format!("an import has 1 to {MAX_IMPORT_FILES} files, but this one has {files}"))
}

fn to_job(old: &ImportJob) -> store::ImportJob {
    let stage = match old.state() {
        ImportJobState::Completed => ImportStage::Completed,
        ImportJobState::Failed => ImportStage::Failed,
        _ => ImportStage::Announced,
    };
    let l0_option = old.options.iter().find(|option| option.key == L0_IMPORT);
    store::ImportJob {
        id: old.job_id,
        collection_id: old.collection_id,
        collection_name: old.collection_name.clone(),
        partitions: old.partition_i_ds.clone(),
        vchannels: old.vchannels.clone(),
        stage: stage.into(),
        reason: old.reason.clone(),
        data_ts: old.data_ts,
        created_ms: parse_unix_ms(&old.create_time),
        ended_ms: parse_unix_ms(&old.complete_time),
        deadline_ms: if old.timeout_ts == NEVER { 0 } else { physical_ms(old.timeout_ts) },
        is_l0: l0_option.is_some_and(|option| option.value.eq_ignore_ascii_case("true")),
        ..store::ImportJob::default()
    }
}

fn to_input(old: ImportJob) -> store::ImportInput {
    let property = |KeyValuePair { key, value }: KeyValuePair| store::Property { key, value };
    store::ImportInput {
        schema: old.schema.unwrap_or_default().encode_to_vec(),
        files: old.files,
        options: old.options.into_iter().map(property).collect(),
    }
}

/// Converts the tasks of a completed job. Clients read only their row counts, so `places` (rows per shard) stays empty.
fn to_tasks(old: &ImportJob, tasks: &[ImportTaskV2], report: &mut MigrationReport) -> Vec<store::ImportTask> {
    if tasks.len() > MAX_IMPORT_TASKS {
        let id = old.job_id;
        report.changed.add(format!("The completed bulk import {id} has too many tasks, so it will report no rows."));
        return Vec::new();
    }
    let positions: BTreeMap<i64, u32> = old.files.iter().map(|file| file.id).zip(0..).collect();
    tasks.iter().map(|task| to_task(task, &positions)).collect()
}

fn to_task(task: &ImportTaskV2, positions: &BTreeMap<i64, u32>) -> store::ImportTask {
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
        done_ms: parse_unix_ms(&task.complete_time),
        ..store::ImportTask::default()
    };
    store::ImportTask { rows: row.scanned_rows(), ..row }
}

/// Parses a time such as `2026-12-18T03:25:15+01:00`. Returns 0 if there is none.
fn parse_unix_ms(text: &str) -> u64 {
    DateTime::parse_from_rfc3339(text).ok().and_then(|time| time.timestamp_millis().try_into().ok()).unwrap_or(0)
}
