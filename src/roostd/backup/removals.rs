//! Copies the removals of access (`state/cluster/backup/removals.rs`) to `backup.url`, where a restore finds them.

use std::time::Duration;

use prost::Message;
use roost_cluster::backup_store::removals_file;
use roost_state_machine::pb::store::{AccessRemovalPage, BackupBook};
use roost_state_machine::state::cluster::backup;
use roost_state_machine::state::cluster::backup::removals::REMOVALS;

use super::BackupContext;
use super::task::BackupError;

/// For removals that no call waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A new removal rewrites only the last file.
const PAGE_SIZE: u64 = 256;

impl BackupContext {
    /// A new leader writes all files, because its predecessor may have missed some, or have had its own directory.
    pub(super) async fn run_removals_loop(&self) {
        if self.config.backup.url().is_none() {
            return;
        }
        let mut written = 0;
        loop {
            let error = self.write_removals(&mut written).await.err().map(|error| error.to_string());
            let has_failed = error.is_some();
            self.status.lock().removals_error = error;
            if has_failed {
                tokio::time::sleep(RETRY_DELAY).await;
            } else {
                let _ = tokio::time::timeout(POLL_INTERVAL, self.removal_record.awaited()).await;
            }
        }
    }

    /// `written` is the number of the first removal that is in no file yet.
    async fn write_removals(&self, written: &mut u64) -> Result<(), BackupError> {
        let BackupBook { family, series, removals, .. } = self.read(backup::registry)?;
        if series.is_empty() && self.raft.is_epoch_pending() {
            return Ok(());
        }
        // A cluster that has met its clone has neither a series nor an epoch until its next backup.
        let writer = [series.clone(), self.epoch_name()].into_iter().find(|name| !name.is_empty());
        let writer = writer.unwrap_or_else(|| format!("{family}-cloned"));
        while *written < removals {
            let next = self.read(|read| REMOVALS.keys(read, written, &removals, 1))?;
            let Some(page) = next.first().map(|number| number / PAGE_SIZE) else { break };
            let before = (page * PAGE_SIZE).checked_sub(1);
            let mut rows = self.read(|read| REMOVALS.page(read, &(), before.as_ref(), PAGE_SIZE as usize))?;
            rows.retain(|(number, _)| number / PAGE_SIZE == page);
            let end = rows.last().map_or(removals, |(number, _)| number + 1);
            let removals = rows.into_iter().map(|(_, removal)| removal).collect();
            let content = AccessRemovalPage { family: family.clone(), series: series.clone(), removals };
            self.writable_store().await?.write(&removals_file(&writer, page), content.encode_to_vec()).await?;
            *written = end;
        }
        self.removal_record.set_count(removals);
        Ok(())
    }
}
