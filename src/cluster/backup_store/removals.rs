//! The files of the removals of users, roles, grants, passwords and operators (`state/cluster/backup/removals.rs`).

use prost::Message;
use roost_state_machine::pb::store::{AccessRemoval, AccessRemovalPage, Backup};

use super::{BackupStore, series};

const EXTENSION: &str = ".removals";

/// `writer` identifies the cluster.
pub fn removals_file(writer: &str, page: u64) -> String {
    format!("{writer}.{page:06}{EXTENSION}")
}

impl BackupStore {
    /// Returns the removals that came after the backup, oldest first: those of its own cluster, and those of the
    /// clusters that were restored to succeed it. A copy that ran beside its cluster is a rehearsal, and is ignored.
    pub async fn removals_after(&self, backup: &Backup) -> Result<Vec<AccessRemoval>, String> {
        let stopped_ms = self.last_running_ms(backup).await?.unwrap_or(backup.ended_ms);
        let mut own: Vec<AccessRemoval> = Vec::new();
        let mut successors: Vec<AccessRemoval> = Vec::new();
        for (_, page) in self.removal_pages(&backup.family).await? {
            if page.series == series(backup) {
                own.extend(page.removals.into_iter().filter(|removal| removal.index > backup.index));
            } else {
                successors.extend(page.removals.into_iter().filter(|removal| removal.at_ms > stopped_ms));
            }
        }
        successors.sort_by_key(|removal| removal.at_ms);
        Ok([own, successors].concat())
    }

    /// Deletes the family's files whose removals are all older than `oldest_ms`, and than its backups at this URL.
    pub async fn delete_old_removals(&self, family: &str, oldest_ms: u64) -> Result<(), String> {
        let (backups, _) = self.backups().await?;
        let begun = backups.iter().filter(|backup| backup.family == family).map(|backup| backup.begun_ms);
        let oldest_ms = begun.fold(oldest_ms, u64::min);
        for (file, page) in self.removal_pages(family).await? {
            if page.removals.iter().all(|removal| removal.at_ms < oldest_ms) {
                self.delete(&file).await?;
            }
        }
        Ok(())
    }

    /// Returns the pages in the order of their names.
    async fn removal_pages(&self, family: &str) -> Result<Vec<(String, AccessRemovalPage)>, String> {
        let mut files = self.files().await?;
        files.retain(|file| file.ends_with(EXTENSION));
        files.sort_unstable();
        let mut pages = Vec::new();
        for file in files {
            let Some(content) = self.read(&file).await? else { continue };
            let page = AccessRemovalPage::decode(content.as_slice());
            let page = page.map_err(|error| self.format_error("use", &file, &error))?;
            if page.family == family {
                pages.push((file, page));
            }
        }
        Ok(pages)
    }
}
