//! Backup retention. The replicated state lists the retained backups, and `backup.url` is cleaned up to match.
//!
//! A cluster deletes only its own backups and those of its ancestors, the clusters it was restored from. The original
//! may still be running, so inherited backups stay while GC is on hold or an older cluster is alive.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use prost::Message;
use roost_cluster::backup_store::{BackupStore, backup_name, manifest_file};
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::store::{Backup, BackupBook};
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::backup::{self, KeepBackup, RemoveBackup, parse_name};
use roost_state_machine::state::data::garbage::GarbageView;

use super::BackupContext;
use super::owner::has_live_predecessor;
use super::task::BackupError;

const READ_BARRIER_TIMEOUT: Duration = Duration::from_secs(10);

/// A consistent snapshot of the replicated backup state.
#[derive(Default)]
pub(super) struct BackupCatalog {
    pub state: BackupBook,
    /// Sorted newest first.
    pub retained: Vec<Backup>,
    pub is_gc_held: bool,
    /// An older cluster may still use the inherited backups.
    pub has_predecessor: bool,
    /// Whether a running copy of this cluster uses the same series (the random ID in backup names).
    pub has_clone: bool,
}

/// Whether garbage collection is on hold, in which case inherited backups must stay.
pub(super) fn is_gc_held(read: &dyn Read) -> io::Result<bool> {
    Ok(!GarbageView::new(read).status()?.held.is_empty())
}

impl BackupCatalog {
    pub(super) fn read(read: &dyn Read) -> io::Result<Self> {
        let state = backup::registry(read)?;
        let retained = backup::list_retained(read)?;
        let has_clone = GarbageView::new(read).has_clone()?;
        Ok(BackupCatalog { state, retained, is_gc_held: is_gc_held(read)?, has_predecessor: false, has_clone })
    }

    pub(super) fn is_own(&self, name: &str) -> bool {
        parse_name(name).is_some_and(|(series, _)| series == self.state.series)
    }

    /// Whether this cluster has taken over the inherited backups.
    fn has_taken_over(&self) -> bool {
        !self.is_gc_held && !self.has_predecessor
    }

    /// Returns the backups to remove, oldest first. Inherited backups count as the oldest, regardless of timestamps.
    /// Incomplete and damaged backups never displace the newest sound one.
    pub(super) fn excess(&self, keep: usize) -> Vec<&str> {
        let names = || self.retained.iter().map(|backup| backup.name.as_str()).filter(|_| !self.has_clone);
        let inherited =
            names().filter(|name| !self.is_own(name) && self.has_taken_over() && self.state.success_ms != 0);
        let mut excess: Vec<&str> = names().filter(|name| self.is_own(name)).chain(inherited).skip(keep).collect();
        let is_sound = |backup: &&Backup| backup.unflushed.is_empty() && backup.fault.is_empty();
        let (own, inherited): (Vec<_>, Vec<_>) =
            self.retained.iter().filter(is_sound).partition(|backup| self.is_own(&backup.name));
        let newest_sound = own.first().or(inherited.first()).map(|backup| backup.name.as_str());
        excess.retain(|name| Some(*name) != newest_sound);
        excess.reverse();
        excess
    }

    /// Returns the files of removed or aborted backups, manifests first. `files` must have been listed before this
    /// catalog was read.
    pub(super) fn orphan_files<'f>(&self, files: &'f BTreeSet<String>) -> Vec<&'f String> {
        let mut live: BTreeSet<&str> = self.retained.iter().map(|backup| backup.name.as_str()).collect();
        live.insert(&self.state.writing);
        let is_discarded = |name: &str| {
            let Some((series, number)) = parse_name(name) else { return false };
            let is_obsolete = |max_removed: &u64| number <= *max_removed || !files.contains(&manifest_file(name));
            // A backup is recorded before its files are written, so a higher number means that our state is outdated.
            (series == self.state.series && number <= self.state.number && !self.has_clone)
                || (self.has_taken_over() && self.state.ancestors.get(series).is_some_and(is_obsolete))
        };
        let is_orphan =
            |file: &&String| backup_name(file).is_some_and(|name| !live.contains(name) && is_discarded(name));
        let mut orphans: Vec<&String> = files.iter().filter(is_orphan).collect();
        orphans.sort_by_key(|file| !file.ends_with(".json"));
        orphans
    }

    /// Returns the record to store for an ancestor's backup that the restored state lacks or records as unfinished.
    /// `Backup::later` marks a backup that was taken after the restored one.
    pub(super) fn record_to_adopt(&self, stored: Backup) -> Option<Backup> {
        let (series, number) = parse_name(&stored.name)?;
        let Some(max_removed) = self.state.ancestors.get(series).copied() else {
            // An unknown series may come from a restore or recovery that happened after our backup was taken.
            let restored_ms = self.retained.iter().filter(|row| !row.later).map(|row| row.begun_ms).max()?;
            let is_same_family =
                !stored.family.is_empty() && stored.family == self.state.family && series != self.state.series;
            return (is_same_family && stored.begun_ms > restored_ms).then_some(Backup { later: true, ..stored });
        };
        match self.retained.iter().find(|row| row.name == stored.name) {
            // This is the restored backup itself, which its own snapshot records as unfinished.
            Some(row) => (row.pieces == 0).then_some(stored),
            None => {
                let numbers = self.retained.iter().filter_map(|row| parse_name(&row.name));
                let last = numbers.filter(|(other, _)| *other == series).map(|(_, number)| number).max();
                (number > last.unwrap_or(0).max(max_removed)).then_some(Backup { later: true, ..stored })
            }
        }
    }
}

impl BackupContext {
    /// Records the backups that the old cluster made after the restored one, so that their files are kept too.
    pub(super) async fn adopt_backups(&self, leader: &Leader, store: &BackupStore) -> Result<(), BackupError> {
        let catalog = self.read(BackupCatalog::read)?;
        if catalog.state.ancestors.is_empty() || catalog.state.success_ms != 0 {
            return Ok(());
        }
        let (stored, _) = store.backups().await?;
        // Adopt the oldest first: after a failover, the next leader would skip backups older than an adopted one.
        for backup in stored.into_iter().rev() {
            if let Some(row) = catalog.record_to_adopt(backup) {
                match self.propose(leader, KeepBackup { backup: row.encode_to_vec() }).await {
                    // A manifest that is no valid record must not block this cluster's own backups.
                    Ok(_) | Err(BackupError::Raft(CallError::Rejected(Rejection::ParameterInvalid { .. }))) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Removes the backups beyond `backup.keep`.
    pub(super) async fn remove_excess(&self, leader: &Leader, store: &BackupStore) -> Result<(), BackupError> {
        let has_predecessor = has_live_predecessor(store, &self.read(backup::registry)?, &self.epoch_name()).await?;
        let mut catalog = BackupCatalog { has_predecessor, ..self.read(BackupCatalog::read)? };
        let keep = self.config.backup.keep as usize;
        // Without that rule, only the manifest says that a backup is incomplete.
        if !self.read(|read| View::new(read).rules())?.backups_record_cuts() && !catalog.excess(keep).is_empty() {
            for row in &mut catalog.retained {
                if let Ok(manifest) = store.backup(&row.name).await {
                    row.unflushed = manifest.unflushed;
                }
            }
        }
        let excess = catalog.excess(keep);
        if !excess.is_empty() {
            let kept = catalog.retained.iter().filter(|backup| !excess.contains(&backup.name.as_str()));
            let oldest_ms = kept.map(|backup| backup.begun_ms).min().unwrap_or_default();
            store.delete_old_removals(&catalog.state.family, oldest_ms).await?;
        }
        for name in excess {
            // Delete the manifest first, so that nobody restores a backup whose data files GC may delete.
            store.delete(&manifest_file(name)).await?;
            self.propose(leader, RemoveBackup { name: name.to_owned() }).await?;
            tracing::info!(name, "a backup is removed");
        }
        Ok(())
    }

    /// Deletes orphaned backup files. Returns the retained backups that this node cannot find.
    pub(super) async fn sweep(&self, store: &BackupStore) -> Result<BTreeSet<String>, BackupError> {
        let expected = self.read(backup::list_retained)?;
        let files: BTreeSet<String> = store.files().await?.into_iter().collect();
        let has_predecessor = has_live_predecessor(store, &self.read(backup::registry)?, &self.epoch_name()).await?;
        self.raft.read_barrier(Instant::now() + READ_BARRIER_TIMEOUT).await.map_err(CallError::from)?;
        let catalog = BackupCatalog { has_predecessor, ..self.read(BackupCatalog::read)? };
        for file in catalog.orphan_files(&files) {
            store.delete(file).await?;
        }
        let names = expected.into_iter().map(|backup| backup.name);
        Ok(names.filter(|name| !files.contains(&manifest_file(name))).collect())
    }
}
