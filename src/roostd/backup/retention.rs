//! Decides which backups stay. The log says which ones are kept, and files at `backup.url` follow it.
//!
//! A cluster deletes only files of its own series and of its ancestors'. A restored cluster may be a copy beside
//! the original. So those of ancestors stay while garbage collection is held back, and while an older one lives.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use prost::Message;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::error::Rejection;
use roost_core::pb::store::{Backup, BackupBook};
use roost_core::state::backup::{self, BackupCommand, parse_name};
use roost_core::state::garbage::GarbageView;
use roost_core::vault::{Vault, backup_of, manifest_file};
use roost_raft::kv::Read;

use super::Shared;
use super::owner::has_living_elder;
use super::task::Halt;

/// How long a read may wait for a majority.
const READ_WAIT: Duration = Duration::from_secs(10);

/// What one view says about backups.
#[derive(Default)]
pub(super) struct Catalog {
    pub book: BackupBook,
    /// The newest first.
    pub kept: Vec<Backup>,
    pub is_held: bool,
    /// An older cluster may still use the inherited backups.
    pub has_elder: bool,
    /// A copy of this cluster writes the same series.
    pub has_twin: bool,
}

/// Whether the backups of ancestors must stay.
pub(super) fn is_held(read: &dyn Read) -> io::Result<bool> {
    Ok(!GarbageView::new(read).status()?.held.is_empty())
}

impl Catalog {
    pub(super) fn read(read: &dyn Read) -> io::Result<Self> {
        let (book, kept, has_twin) = (backup::book(read)?, backup::kept(read)?, GarbageView::new(read).has_twin()?);
        Ok(Catalog { book, kept, is_held: is_held(read)?, has_elder: false, has_twin })
    }

    pub(super) fn is_own(&self, name: &str) -> bool {
        parse_name(name).is_some_and(|(series, _)| series == self.book.series)
    }

    /// Whether this cluster has taken over the inherited backups.
    fn has_taken_over(&self) -> bool {
        !self.is_held && !self.has_elder
    }

    /// Returns the backups to remove, the oldest first. Own ones count as the newest, whatever the clocks have done.
    pub(super) fn surplus(&self, keep: usize) -> Vec<&str> {
        let names = || self.kept.iter().map(|backup| backup.name.as_str()).filter(|_| !self.has_twin);
        let inherited = names().filter(|name| !self.is_own(name) && self.has_taken_over() && self.book.success_ms != 0);
        let mut surplus: Vec<&str> = names().filter(|name| self.is_own(name)).chain(inherited).skip(keep).collect();
        surplus.reverse();
        surplus
    }

    /// Returns the files of backups that were removed or given up, manifests first. The files must have been listed
    /// before this view was taken.
    pub(super) fn litter<'f>(&self, files: &'f BTreeSet<String>) -> Vec<&'f String> {
        let mut known: BTreeSet<&str> = self.kept.iter().map(|backup| backup.name.as_str()).collect();
        known.insert(&self.book.writing);
        let is_given_up = |name: &str| {
            let Some((series, number)) = parse_name(name) else { return false };
            let is_over = |removed: &u64| number <= *removed || !files.contains(&manifest_file(name));
            // A row precedes its files, so a higher number shows that this state is an earlier copy.
            (series == self.book.series && number <= self.book.number && !self.has_twin)
                || (self.has_taken_over() && self.book.ancestors.get(series).is_some_and(is_over))
        };
        let is_litter = |file: &&String| backup_of(file).is_some_and(|name| !known.contains(name) && is_given_up(name));
        let mut litter: Vec<&String> = files.iter().filter(is_litter).collect();
        litter.sort_by_key(|file| !file.ends_with(".json"));
        litter
    }

    /// Returns the row for a backup of an ancestor that the restored state does not describe.
    pub(super) fn adopted(&self, found: Backup) -> Option<Backup> {
        let (series, number) = parse_name(&found.name)?;
        let Some(removed) = self.book.ancestors.get(series).copied() else {
            // A restore or a recovery that came after the restored backup has begun a series of its own.
            let restored_ms = self.kept.iter().filter(|kept| !kept.later).map(|kept| kept.begun_ms).max()?;
            let is_relative =
                !found.family.is_empty() && found.family == self.book.family && series != self.book.series;
            return (is_relative && found.begun_ms > restored_ms).then_some(Backup { later: true, ..found });
        };
        match self.kept.iter().find(|kept| kept.name == found.name) {
            // The restored backup itself, which was being written.
            Some(kept) => (kept.pieces == 0).then_some(found),
            None => {
                let numbers = self.kept.iter().filter_map(|kept| parse_name(&kept.name));
                let last = numbers.filter(|(other, _)| *other == series).map(|(_, number)| number).max();
                (number > last.unwrap_or(0).max(removed)).then_some(Backup { later: true, ..found })
            }
        }
    }
}

impl Shared {
    /// Records the backups that the old cluster made after the restored one, so that their files are kept too.
    pub(super) async fn adopt(&self, leader: &Leader, vault: &Vault) -> Result<(), Halt> {
        let catalog = self.read(Catalog::read)?;
        if catalog.book.ancestors.is_empty() || catalog.book.success_ms != 0 {
            return Ok(());
        }
        let (found, _) = vault.backups().await?;
        // The oldest first, because a newer row would hide them from the next leader.
        for backup in found.into_iter().rev() {
            if let Some(row) = catalog.adopted(backup) {
                match self.propose(leader, BackupCommand::Keep(row.encode_to_vec())).await {
                    // Before apply version 11, only the backups of ancestors are taken.
                    Ok(_) | Err(Halt::Log(CallError::Rejected(Rejection::ParameterInvalid { .. }))) => {}
                    Err(halt) => return Err(halt),
                }
            }
        }
        Ok(())
    }

    /// Removes the backups beyond `backup.keep`.
    pub(super) async fn remove_surplus(&self, leader: &Leader, vault: &Vault) -> Result<(), Halt> {
        let has_elder = has_living_elder(vault, &self.read(backup::book)?, &self.epoch_name()).await?;
        let catalog = Catalog { has_elder, ..self.read(Catalog::read)? };
        for name in catalog.surplus(self.config.backup.keep as usize) {
            // A backup must not be found once garbage collection may delete its files.
            vault.delete(&manifest_file(name)).await?;
            self.propose(leader, BackupCommand::Remove { name: name.to_owned() }).await?;
            tracing::info!(name, "a backup is removed");
        }
        Ok(())
    }

    /// Deletes the files of backups that are not kept. Returns the kept backups that this node cannot find.
    pub(super) async fn sweep(&self, vault: &Vault) -> Result<BTreeSet<String>, Halt> {
        let expected = self.read(backup::kept)?;
        let files: BTreeSet<String> = vault.files().await?.into_iter().collect();
        let has_elder = has_living_elder(vault, &self.read(backup::book)?, &self.epoch_name()).await?;
        self.replica.read_barrier(Instant::now() + READ_WAIT).await.map_err(CallError::from)?;
        let catalog = Catalog { has_elder, ..self.read(Catalog::read)? };
        for file in catalog.litter(&files) {
            vault.delete(file).await?;
        }
        let names = expected.into_iter().map(|backup| backup.name);
        Ok(names.filter(|name| !files.contains(&manifest_file(name))).collect())
    }
}
