//! Queries about bulk imports, for services.

use std::io;

use roost_machine::kv::Read;

use super::keys::IdempotencyKey;
use super::segments::ImportSegments;
use super::tables::{IMPORT_INPUTS, IMPORT_JOBS, IMPORT_TASKS, OPEN_IMPORTS};
use super::{MAX_IMPORTS, end};
use crate::error::Rejection;
use crate::pb::store::{self, ImportStage};
use crate::state::engine::limits::test_scaled;

#[derive(Clone, Copy)]
pub struct ImportView<'a> {
    read: &'a dyn Read,
}

impl<'a> ImportView<'a> {
    pub fn new(read: &'a dyn Read) -> Self {
        ImportView { read }
    }

    /// Whether searches may still miss the rows of a completed job. Clients see it as running until then.
    pub fn is_loading(&self, job: &store::ImportJob) -> io::Result<bool> {
        let serving = crate::state::engine::tables::SERVINGS.get_or_default(self.read, &job.collection_id)?;
        Ok(serving.unserved_imports.contains(&job.id))
    }

    pub fn job(&self, id: i64) -> io::Result<Option<store::ImportJob>> {
        IMPORT_JOBS.get(self.read, &id)
    }

    /// Returns the job that a key has started. It is an error if that job has other files or partitions.
    pub fn job_of_key(&self, collection_id: i64, key: &IdempotencyKey) -> io::Result<Result<Option<i64>, Rejection>> {
        key.find_job(self.read, collection_id)
    }

    /// Returns up to `limit` jobs by id, after the id `after`. Later jobs have higher ids.
    pub fn jobs(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::ImportJob>> {
        IMPORT_JOBS.rows(self.read, &(), after.as_ref(), limit)
    }

    /// Returns the ids of all jobs that have not ended, and of failed jobs whose segments are still to be dropped.
    pub fn open_job_ids(&self) -> io::Result<Vec<i64>> {
        let page = OPEN_IMPORTS.page(self.read, &(), None, test_scaled(MAX_IMPORTS))?;
        Ok(page.into_iter().map(|(id, _)| id).collect())
    }

    pub fn input(&self, job: i64) -> io::Result<store::ImportInput> {
        IMPORT_INPUTS.get_or_default(self.read, &job)
    }

    pub fn task(&self, job: i64, task: i64) -> io::Result<Option<store::ImportTask>> {
        IMPORT_TASKS.get(self.read, &(job, task))
    }

    /// Returns the tasks of a job: first the scan tasks, then the write tasks.
    pub fn tasks(&self, job: i64) -> io::Result<Vec<store::ImportTask>> {
        IMPORT_TASKS.rows(self.read, &job, None, usize::MAX)
    }

    /// Returns the segments of a job, with their sort and index progress.
    pub fn segments(&self, job: &store::ImportJob) -> io::Result<ImportSegments> {
        ImportSegments::read(self.read, job)
    }

    /// Returns a failure reason if the job's collection or partition was dropped or truncated.
    pub fn dropped_reason(&self, job: &store::ImportJob) -> io::Result<Option<String>> {
        end::dropped_reason(self.read, job)
    }

    /// Returns the timestamp from which deletes on this vchannel must stay in L0 segments, because they may apply to
    /// rows that are still being imported. Returns 0 if that timestamp is not known yet.
    pub fn l0_retention_ts(&self, vchannel: &str) -> io::Result<Option<u64>> {
        let mut earliest: Option<u64> = None;
        for id in self.open_job_ids()? {
            let Some(job) = self.job(id)?.filter(|job| !job.has_ended()) else { continue };
            // Deletes before the commit do not affect the rows of a two-phase job.
            if job.has_two_phases && job.stage() != ImportStage::Committing {
                continue;
            }
            if job.vchannels.iter().any(|name| name == vchannel) {
                earliest = Some(earliest.map_or(job.data_ts, |ts| ts.min(job.data_ts)));
            }
        }
        Ok(earliest)
    }
}
