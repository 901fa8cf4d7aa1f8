//! Lists and describes bulk imports.

use std::io;

use roost_core::client::data::{DescribeImportJobResponse, Filter, ImportFile, ImportJob, ListImportJobsResponse};
use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::internal::{GetImportProgressResponse, ImportTaskProgress};
use roost_core::pb::store::{self, ImportStage};
use roost_core::state::View;
use roost_core::state::import::ImportView;
use roost_raft::kv::Read;

use super::page::{self, Cursor};

const STATES: [&str; 8] =
    ["announced", "scanning", "writing", "building", "uncommitted", "committing", "completed", "failed"];

/// Returns one page by id, which is the order of their requests.
pub(super) fn list(read: &dyn Read, filter: &Filter) -> Result<ListImportJobsResponse, CallError> {
    let (view, jobs) = (View::new(read), ImportView::new(read));
    page::check_state(&filter.state, &STATES, "an import")?;
    let (collection, partition) = page::scope(&view, filter)?;
    let keys = |after: Option<Cursor>, most| {
        let page = jobs.jobs(after.map(|(_, id)| id), most)?;
        Ok(page.into_iter().map(|job| (0, job.id)).collect())
    };
    let show = |(_, id): Cursor| {
        let is_meant = |job: &store::ImportJob| {
            collection.is_none_or(|id| id == job.collection_id)
                && partition.is_none_or(|id| job.partitions.contains(&id))
                && (filter.state.is_empty() || filter.state == state(job))
        };
        jobs.job(id)?.filter(is_meant).map(|job| line(&view, job)).transpose()
    };
    let page = page::read(filter, keys, show)?;
    Ok(ListImportJobsResponse { next: page.next(), jobs: page.rows })
}

pub(super) fn job(read: &dyn Read, id: i64) -> Result<ImportJob, CallError> {
    let job = ImportView::new(read).job(id)?.ok_or(Rejection::ImportNotFound { job: id })?;
    Ok(line(&View::new(read), job)?)
}

/// Adds the progress that clients see.
pub(super) fn describe(job: ImportJob, progress: GetImportProgressResponse) -> DescribeImportJobResponse {
    let file = |line: ImportTaskProgress| ImportFile {
        name: line.file_name,
        bytes: line.file_size,
        rows: line.total_rows,
        percent: line.progress,
    };
    DescribeImportJobResponse {
        job: Some(job),
        percent: progress.progress,
        rows: progress.total_rows,
        imported_rows: progress.imported_rows,
        files: progress.task_progresses.into_iter().map(file).collect(),
    }
}

fn state(job: &store::ImportJob) -> &'static str {
    match job.stage() {
        ImportStage::Unspecified | ImportStage::Announced => "announced",
        ImportStage::Scanning => "scanning",
        ImportStage::Writing => "writing",
        ImportStage::Building => "building",
        ImportStage::Uncommitted => "uncommitted",
        ImportStage::Committing => "committing",
        ImportStage::Completed => "completed",
        ImportStage::Failed => "failed",
    }
}

fn line(view: &View<'_>, job: store::ImportJob) -> io::Result<ImportJob> {
    Ok(ImportJob {
        database: page::names(view, job.collection_id)?.0,
        state: state(&job).to_owned(),
        reason: crate::import::reason(&job),
        id: job.id,
        collection_id: job.collection_id,
        collection: job.collection_name,
        created_ms: job.created_ms,
        ended_ms: job.ended_ms,
        tasks_left: job.tasks_left,
    })
}
