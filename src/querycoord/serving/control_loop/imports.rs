//! Notices completed imports. Their rows are not in the WAL, so a delegator on an older target silently misses them.

use std::time::Duration;
use std::{io, mem};

use roost_state_machine::pb::store::{ImportJob, ImportStage};

use super::ControlLoop;
use super::state::CollectionState;

impl ControlLoop<'_> {
    pub(super) fn read_imports(&mut self) -> io::Result<()> {
        if mem::take(&mut self.must_scan_imports) {
            // Target versions are times too. Delegators that have switched since the job's end already have its rows.
            for job in self.leader.view()?.imports().jobs(None, usize::MAX)? {
                let ended_ns = Duration::from_millis(job.ended_ms).as_nanos();
                self.await_import(&job, i64::try_from(ended_ns).unwrap_or(i64::MAX))?;
            }
        }
        while let Some(id) = self.changed_imports.pop_first() {
            if let Some(job) = self.leader.view()?.imports().job(id)? {
                self.await_import(&job, i64::MAX)?;
            }
        }
        Ok(())
    }

    /// Records that targets older than `version` lack the job's rows, if it has completed in a loaded partition.
    fn await_import(&mut self, job: &ImportJob, version: i64) -> io::Result<()> {
        let Some(load) = self.leader.view()?.load(job.collection_id)? else { return Ok(()) };
        if job.stage() == ImportStage::Completed && load.includes_any(&job.partitions) {
            let state = self.state.entry(job.collection_id).or_insert_with(CollectionState::new);
            state.imports.insert(job.id, version);
            self.invalidate_target(job.collection_id);
        }
        Ok(())
    }
}
