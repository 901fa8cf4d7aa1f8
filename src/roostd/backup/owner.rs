//! Tells the clusters that share a `backup.url` which of them are alive.
//!
//! A restored cluster may be a copy beside its original, with its own bucket. So the release of its garbage collection
//! says nothing about the URL. It takes over inherited backups only if no older cluster of its family has shown a sign
//! of life there since it began its own, and no other restored one is running.

use std::time::Duration;

use roost_core::cluster::leader::Leader;
use roost_core::pb::store::{Backup, BackupBook};
use roost_core::state::backup::{self, parse_name};
use roost_core::vault::Vault;
use serde::{Deserialize, Serialize};

use super::Shared;
use super::task::Halt;
use roost_datacoord::{Heartbeat, TwinWatch};

/// A marker is named after the cluster's series. A restored cluster has a second one, named after its epoch, because
/// it inherits backups before it has a series.
const EXTENSION: &str = roost_core::vault::OWNER_EXTENSION;

/// The content of a marker, as JSON.
#[derive(Serialize, Deserialize)]
struct OwnerMarker {
    family: String,
    /// When the cluster began its first backup. 0 in the marker of an epoch.
    first_ms: u64,
    #[serde(flatten)]
    heartbeat: Heartbeat,
}

impl Shared {
    /// Renews the marker of this cluster's series while this node leads.
    pub(super) async fn keep_marking(&self, leader: &Leader) {
        loop {
            if let Err(halt) = self.mark(leader).await {
                tracing::debug!(%halt, "could not renew the marker at backup.url");
            }
            tokio::time::sleep(Duration::from_millis(self.live.get().object_storage.gc_heartbeat_ms)).await;
        }
    }

    pub(super) async fn mark(&self, leader: &Leader) -> Result<(), Halt> {
        let BackupBook { series, family, first_ms, .. } = self.read(backup::book)?;
        if family.is_empty() || self.config.backup.url().is_none() {
            return Ok(());
        }
        let mut marking = self.marking.lock().await;
        let twins = match &mut *marking {
            Some(twins) => twins,
            none => none.insert(TwinWatch::begin(leader).await?),
        };
        let vault = self.vault_for_writes().await?;
        if !series.is_empty() {
            // A twin may have a bucket of its own.
            twins.notice(leader, &vault.read(&format!("{series}{EXTENSION}")).await?.unwrap_or_default()).await?;
        }
        for (name, first_ms) in [(series, first_ms), (self.epoch_name(), 0)] {
            if name.is_empty() {
                continue;
            }
            let mut heartbeat = Heartbeat::now(leader.replica().cluster_id(), &self.live.get().object_storage);
            heartbeat.writer = twins.writer(leader).await;
            let marker = OwnerMarker { family: family.clone(), first_ms, heartbeat };
            let content = serde_json::to_vec(&marker).map_err(|why| why.to_string())?;
            vault.write(&format!("{name}{EXTENSION}"), content).await?;
        }
        Ok(())
    }

    /// Empty unless this cluster was restored.
    pub(super) fn epoch_name(&self) -> String {
        self.replica.restore_epoch().map(|epoch| format!("{epoch:016x}")).unwrap_or_default()
    }
}

/// Whether an older cluster of the family may still use the backups that this one has inherited.
pub(super) async fn has_living_elder(vault: &Vault, book: &BackupBook, epoch_name: &str) -> Result<bool, String> {
    if book.ancestors.is_empty() {
        return Ok(false);
    }
    // Before its first backup, a cluster has only the markers' own ends to go by.
    let since_ms = if book.first_ms == 0 { u64::MAX } else { book.first_ms };
    for file in vault.files().await? {
        let is_foreign = |name: &&str| *name != book.series && *name != epoch_name;
        let Some(series) = file.strip_suffix(EXTENSION).filter(is_foreign) else { continue };
        let Some(content) = vault.read(&file).await? else { continue };
        let is_living_elder = |marker: OwnerMarker| {
            let is_alive =
                marker.heartbeat.is_fresh() || (marker.first_ms != 0 && marker.heartbeat.written_ms > since_ms);
            is_alive && marker.family == book.family && marker.first_ms < since_ms
        };
        if serde_json::from_slice(&content).map_or_else(|_| book.ancestors.contains_key(series), is_living_elder) {
            return Ok(true);
        }
    }
    // Older versions write no marker.
    let is_of_ancestor =
        |found: &Backup| parse_name(&found.name).is_some_and(|(of, _)| book.ancestors.contains_key(of));
    Ok(vault.backups().await?.0.iter().any(|found| found.begun_ms > since_ms && is_of_ancestor(found)))
}
