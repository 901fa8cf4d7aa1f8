//! Tells the clusters that share a `backup.url` whether the writer of a series is alive.
//!
//! A restored cluster may be a copy beside its original, with its own bucket. So the release of its garbage collection
//! says nothing about the URL. It takes over an ancestor's backups only if that has shown no sign of life there since
//! the copy began its own.

use std::collections::BTreeSet;
use std::time::Duration;

use roost_core::cluster::leader::Leader;
use roost_core::pb::store::BackupBook;
use roost_core::state::backup::{self, parse_name};
use roost_core::vault::Vault;

use super::Shared;
use super::task::Halt;
use crate::gc::Heartbeat;

fn marker_file(series: &str) -> String {
    format!("{series}.owner")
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
        let series = self.read(backup::book)?.series;
        if series.is_empty() || self.config.backup.url().is_none() {
            return Ok(());
        }
        let heartbeat = Heartbeat::now(leader.replica().cluster_id(), &self.live.get().object_storage);
        Ok(Vault::open(&self.config).await?.write(&marker_file(&series), heartbeat.encode()?).await?)
    }
}

/// Returns the series of the ancestors that may still use their backups.
pub(super) async fn living_ancestors(vault: &Vault, book: &BackupBook) -> Result<BTreeSet<String>, String> {
    let mut living = BTreeSet::new();
    if book.ancestors.is_empty() {
        return Ok(living);
    }
    // Before its first backup, a cluster has only the markers' own ends to go by.
    let since_ms = if book.first_ms == 0 { u64::MAX } else { book.first_ms };
    // Older versions write no marker.
    let (found, _) = vault.backups().await?;
    for backup in found.iter().filter(|backup| backup.begun_ms > since_ms) {
        living.extend(parse_name(&backup.name).map(|(series, _)| series.to_owned()));
    }
    for series in book.ancestors.keys() {
        let Some(content) = vault.read(&marker_file(series)).await? else { continue };
        if Heartbeat::decode(&content).is_none_or(|sign| sign.is_fresh() || sign.written_ms > since_ms) {
            living.insert(series.clone());
        }
    }
    Ok(living)
}
