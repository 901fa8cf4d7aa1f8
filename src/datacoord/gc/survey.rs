//! Compares the records with the object store before a scan deletes anything. Missing files mean that the records are
//! outdated, so files without records may be the only copy of rows. Foreign files mean that the store is shared.

use std::io;

use futures::{StreamExt, TryStreamExt};
use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::objects::OddKeys;
use roost_core::state::GarbageCommand;
use roost_core::state::garbage::{Findings, GarbageView};
use roost_raft::kv::Read;

use super::collector::{Collector, FILES_AT_ONCE, Halt};
use super::marker::{self, Markers};
use super::matcher::FOLDERS;
use super::missing::Expected;

impl Collector {
    /// Ends the run if the findings hold deletions back, unless it is a dry one.
    pub(super) async fn survey(&mut self) -> Result<(), Halt> {
        let findings = self.compare().await?;
        self.report_odd_keys().await?;
        if findings.missing_files > 0 || findings.foreign_files > 0 {
            tracing::warn!(?findings, "the records and the object store differ");
        }
        match self.propose(GarbageCommand::Found(findings.clone())).await {
            Ok(_) => {}
            // During an upgrade only a failed dry run prevents a release. Foreign files are kept in any case.
            Err(CallError::Rejected(Rejection::NotSupported { .. })) => {
                if let Some(loss) = findings.loss() {
                    return Err(self.hold(loss).await);
                }
            }
            Err(error) => return Err(error.into()),
        }
        let held = self.read(|read| Ok(GarbageView::new(read).status()?.held)).await?;
        if held.is_empty() || self.run.dry { Ok(()) } else { Err(Halt::Failed(held)) }
    }

    async fn compare(&self) -> Result<Findings, Halt> {
        let scratch = self.scratch.clone();
        let mut expected = self.check_off(move |read| Expected::read(read, scratch)).await?;
        let mut findings = Findings { run: self.run.id, ..Findings::default() };
        let (began_ms, mut newest_ms) = (marker::now_ms(), 0);
        for folder in FOLDERS {
            let mut listing = self.store.scan(folder).try_chunks(FILES_AT_ONCE);
            while let Some(files) = listing.next().await {
                let files = files.map_err(|error| self.cannot_list(folder, &error.1))?;
                let names = files.iter().filter_map(|file| self.store.name(&file.location));
                let names: Vec<String> = names.map(str::to_owned).collect();
                expected = self.check_off(move |_| expected.without(&names)).await?;
                newest_ms = files.iter().map(marker::written_ms).fold(newest_ms, u64::max);
                for file in self.orphans(files).await?.foreign {
                    findings.add_foreign(file.location.as_ref(), file.size, marker::written_ms(&file));
                }
            }
        }
        // A cluster without a marker shows that it runs only by its files.
        let quiet_from_ms = findings.foreign_written_ms.saturating_add(marker::fresh_ms(&self.settings));
        findings.foreign_active = findings.foreign_files > 0 && quiet_from_ms > began_ms;
        // An own file with a wrong time must not make a release cover the foreign files of the future.
        findings.listed_until_ms = newest_ms.min(began_ms).max(findings.foreign_written_ms);
        self.check_off(move |read| expected.report(read, &mut findings).map(|()| findings)).await
    }

    /// Works on the expected files. A failure of their temporary file ends the run, so that operators see it.
    async fn check_off<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Read) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Halt> {
        let done = self.read(move |read| Ok(work(read))).await?;
        done.map_err(|error| Halt::Failed(format!("cannot compare the files in {}: {error}", self.scratch.display())))
    }

    async fn report_odd_keys(&self) -> Result<(), CallError> {
        let OddKeys { count: keys, examples } = self.store.take_odd_keys();
        if keys == 0 {
            return Ok(());
        }
        tracing::warn!(keys, ?examples, "keys that are no file names are left alone");
        match self.propose(GarbageCommand::Skipped { run: self.run.id, keys, examples }).await {
            // During an upgrade, only the log has them.
            Ok(_) | Err(CallError::Rejected(Rejection::NotSupported { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Ends the run and holds deletions back if another cluster has a marker.
    pub(super) async fn check_markers(&self) -> Result<(), Halt> {
        let markers = Markers::new(&self.store, self.leader.replica().as_ref(), &self.settings)?;
        match markers.neighbour().await {
            Ok(None) => Ok(()),
            Ok(Some(reason)) => Err(self.hold(reason).await),
            Err(why) => Err(Halt::Failed(format!("cannot list {}: {why}", marker::FOLDER))),
        }
    }

    async fn hold(&self, reason: String) -> Halt {
        match self.propose(GarbageCommand::Hold { reason: reason.clone() }).await {
            Ok(_) => Halt::Failed(reason),
            Err(error) => error.into(),
        }
    }
}
