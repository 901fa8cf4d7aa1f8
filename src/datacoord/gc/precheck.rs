//! Compares the metadata with the object store before the orphan scan deletes anything. Missing files mean that the
//! metadata is stale, so orphans may be the only copy of some data. Foreign files mean that another cluster shares the
//! store. The findings can put GC on hold, which suspends deletions until an operator releases it.

use std::io;

use futures::{StreamExt, TryStreamExt};
use roost_cluster::call_error::CallError;
use roost_platform::objects::InvalidKeys;
use roost_raft::kv::Read;
use roost_state_machine::state::data::garbage::{GarbageView, HoldGc, RecordSkippedKeys, ScanFindings};

use super::collector::{Collector, FILES_PER_STEP, GcError};
use super::marker::{self, Markers};
use super::matcher::SCAN_PREFIXES;
use super::missing::ExpectedFiles;

impl Collector {
    /// Aborts the run if the findings put GC on hold, unless it is a dry run.
    pub(super) async fn precheck(&mut self) -> Result<(), GcError> {
        let mut findings = self.compare().await?;
        self.check_manifests(&mut findings).await?;
        self.report_invalid_keys().await?;
        if findings.missing_files > 0 || findings.foreign_files > 0 {
            tracing::warn!(?findings, "the records and the object store differ");
        }
        self.leader.propose(findings).await?;
        let hold_reason = self.read(|read| Ok(GarbageView::new(read).status()?.held)).await?;
        if hold_reason.is_empty() || self.run.dry { Ok(()) } else { Err(GcError::Failed(hold_reason)) }
    }

    async fn compare(&self) -> Result<ScanFindings, GcError> {
        let temp_dir = self.temp_dir.clone();
        let mut expected = self.with_checklist(move |read| ExpectedFiles::read(read, temp_dir)).await?;
        let mut findings = ScanFindings { run: self.run.id, ..ScanFindings::default() };
        let started_ms = marker::now_ms();
        let mut newest_ms = 0;
        for prefix in SCAN_PREFIXES {
            let mut listing = self.store.scan(prefix).try_chunks(FILES_PER_STEP);
            while let Some(files) = listing.next().await {
                let files = files.map_err(|error| self.list_error(prefix, &error.1))?;
                let names = files.iter().filter_map(|file| self.store.relative_path(&file.location));
                let names: Vec<String> = names.map(str::to_owned).collect();
                expected = self.with_checklist(move |_| expected.mark_listed(&names)).await?;
                newest_ms = files.iter().map(marker::modified_ms).fold(newest_ms, u64::max);
                for file in self.find_orphans(files).await?.foreign {
                    findings.add_foreign(file.location.as_ref(), file.size, marker::modified_ms(&file));
                }
            }
        }
        // If the other cluster writes no marker (heartbeat file), only recent files show that it is running.
        let active_until_ms = findings.foreign_written_ms.saturating_add(marker::marker_ttl_ms(&self.settings));
        findings.foreign_active = findings.foreign_files > 0 && active_until_ms > started_ms;
        // A release applies to files written up to this time, so our own future-dated files must not raise it.
        findings.listed_until_ms = newest_ms.min(started_ms).max(findings.foreign_written_ms);
        self.with_checklist(move |read| expected.report(read, &mut findings).map(|()| findings)).await
    }

    /// Runs `work` on the expected files. An I/O error on their temporary file fails the run, so operators see it.
    async fn with_checklist<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Read) -> io::Result<T> + Send + 'static,
    ) -> Result<T, GcError> {
        let result = self.read(move |read| Ok(work(read))).await?;
        result.map_err(|error| {
            GcError::Failed(format!("cannot compare the files in {}: {error}", self.temp_dir.display()))
        })
    }

    async fn report_invalid_keys(&self) -> Result<(), CallError> {
        let InvalidKeys { count: keys, examples } = self.store.take_invalid_keys();
        if keys == 0 {
            return Ok(());
        }
        tracing::warn!(keys, ?examples, "skipping object keys that are not valid file names");
        self.leader.propose(RecordSkippedKeys { run: self.run.id, keys, examples }).await?;
        Ok(())
    }

    /// Aborts the run and puts GC on hold if another cluster has a marker.
    pub(super) async fn check_markers(&self) -> Result<(), GcError> {
        let markers = Markers::new(&self.store, self.leader.raft().as_ref(), &self.settings)?;
        match markers.hold_reason().await {
            Ok(None) => Ok(()),
            Ok(Some(reason)) => Err(self.hold(reason).await),
            Err(reason) => Err(GcError::Failed(format!("cannot list {}: {reason}", marker::MARKER_PREFIX))),
        }
    }

    async fn hold(&self, reason: String) -> GcError {
        match self.leader.propose(HoldGc { reason: reason.clone() }).await {
            Ok(_) => GcError::Failed(reason),
            Err(error) => error.into(),
        }
    }
}
