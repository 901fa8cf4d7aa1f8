//! Lists and describes bulk imports.

use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::client::data::{DescribeImportJobResponse, Filter, ImportFile, ImportJob, ListImportJobsResponse};
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::internal::{GetImportProgressResponse, ImportTaskProgress};
use roost_state_machine::pb::store::{self, ImportStage};
use roost_state_machine::state::View;
use roost_state_machine::state::data::import::ImportView;

use super::page::{self, Cursor};
use crate::collection_snapshot::current_names;

const STATES: [&str; 9] =
    ["announced", "scanning", "writing", "building", "uncommitted", "committing", "loading", "completed", "failed"];

/// Returns one page of jobs in id order, which is their creation order.
pub(super) fn list(read: &dyn Read, filter: &Filter) -> Result<ListImportJobsResponse, CallError> {
    let view = View::new(read);
    let jobs = ImportView::new(read);
    page::check_state(&filter.state, &STATES, "an import")?;
    let (collection, partition) = page::scope(&view, filter)?;
    let keys = |after: Option<Cursor>, limit| {
        let page = jobs.jobs(after.map(|(_, id)| id), limit)?;
        Ok(page.into_iter().map(|job| (0, job.id)).collect())
    };
    let load = |(_, id): Cursor| {
        let is_selected = |job: &store::ImportJob| {
            collection.is_none_or(|id| id == job.collection_id)
                && partition.is_none_or(|id| job.partitions.contains(&id))
        };
        let job = jobs.job(id)?.filter(is_selected).map(|job| to_proto(&view, job)).transpose()?;
        Ok(job.filter(|job| filter.state.is_empty() || filter.state == job.state))
    };
    let page = page::read(filter, keys, load)?;
    Ok(ListImportJobsResponse { next: page.next_token(), jobs: page.rows })
}

pub(super) fn get_job(read: &dyn Read, id: i64) -> Result<ImportJob, CallError> {
    let job = ImportView::new(read).job(id)?.ok_or(Rejection::ImportNotFound { job: id })?;
    Ok(to_proto(&View::new(read), job)?)
}

/// Combines a job with its client-visible progress.
pub(super) fn describe(job: ImportJob, progress: GetImportProgressResponse) -> DescribeImportJobResponse {
    let file = |task: ImportTaskProgress| ImportFile {
        name: task.file_name,
        bytes: task.file_size,
        rows: task.total_rows,
        percent: task.progress,
    };
    DescribeImportJobResponse {
        job: Some(job),
        percent: progress.progress,
        rows: progress.total_rows,
        imported_rows: progress.imported_rows,
        files: progress.task_progresses.into_iter().map(file).collect(),
    }
}

fn state_name(view: &View<'_>, job: &store::ImportJob) -> io::Result<&'static str> {
    Ok(match job.stage() {
        ImportStage::Unspecified | ImportStage::Announced => "announced",
        ImportStage::Scanning => "scanning",
        ImportStage::Writing => "writing",
        ImportStage::Building => "building",
        ImportStage::Uncommitted => "uncommitted",
        ImportStage::Committing => "committing",
        ImportStage::Completed if view.imports().is_loading(job)? => "loading",
        ImportStage::Completed => "completed",
        ImportStage::Failed => "failed",
    })
}

fn to_proto(view: &View<'_>, job: store::ImportJob) -> io::Result<ImportJob> {
    Ok(ImportJob {
        database: current_names(view, job.collection_id, Default::default())?.0,
        state: state_name(view, &job)?.to_owned(),
        reason: crate::import::failure_reason(&job),
        id: job.id,
        collection_id: job.collection_id,
        collection: job.collection_name,
        created_ms: job.created_ms,
        ended_ms: job.ended_ms,
        tasks_left: job.tasks_left,
    })
}
