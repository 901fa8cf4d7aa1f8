//! Owner markers: heartbeat files that show which of the clusters sharing a `backup.url` are alive.
//!
//! A restored cluster may run beside the original with its own bucket, so an operator resuming its GC does not prove
//! that it owns the URL. It takes over inherited backups only if no older cluster of its family (the clusters related
//! by restores) has been active there since its own first backup, and no other restored cluster is running.

use std::time::Duration;

use roost_cluster::backup_store::BackupStore;
use roost_cluster::leader::Leader;
use roost_datacoord::{CloneDetector, MarkerHeartbeat};
use roost_state_machine::pb::store::{Backup, BackupBook};
use roost_state_machine::state::cluster::backup::{self, parse_name};
use serde::{Deserialize, Serialize};

use super::BackupContext;
use super::task::BackupError;

/// A marker is named after the cluster's series, the random ID in its backup names. A restored cluster inherits backups
/// before it has a series, so it also writes a marker named after its restore epoch.
const EXTENSION: &str = roost_cluster::backup_store::OWNER_EXTENSION;

/// The content of a marker, as JSON.
#[derive(Serialize, Deserialize)]
struct OwnerMarker {
    family: String,
    /// When the cluster began its first backup; 0 in an epoch marker.
    first_ms: u64,
    #[serde(flatten)]
    heartbeat: MarkerHeartbeat,
}

impl BackupContext {
    /// Renews the marker of this cluster's series while this node leads.
    pub(super) async fn run_marker_loop(&self, leader: &Leader) {
        loop {
            if let Err(halt) = self.write_markers(leader).await {
                tracing::debug!(%halt, "could not renew the marker at backup.url");
            }
            tokio::time::sleep(Duration::from_millis(self.live_config.get().object_storage.gc_heartbeat_ms)).await;
        }
    }

    pub(super) async fn write_markers(&self, leader: &Leader) -> Result<(), BackupError> {
        let BackupBook { series, family, first_ms, .. } = self.read(backup::registry)?;
        if family.is_empty() || self.config.backup.url().is_none() {
            return Ok(());
        }
        let mut guard = self.clone_detector.lock().await;
        let detector = match &mut *guard {
            Some(detector) => detector,
            none => none.insert(CloneDetector::start(leader).await?),
        };
        let store = self.writable_store().await?;
        if !series.is_empty() {
            // A clone of this cluster may use another bucket, so check for its heartbeat here too.
            detector.detect(leader, &store.read(&format!("{series}{EXTENSION}")).await?.unwrap_or_default()).await?;
        }
        for (name, first_ms) in [(series, first_ms), (self.epoch_name(), 0)] {
            if name.is_empty() {
                continue;
            }
            let mut heartbeat =
                MarkerHeartbeat::now(leader.raft().cluster_id(), &self.live_config.get().object_storage);
            heartbeat.writer = detector.next_writer_identity(leader).await;
            let marker = OwnerMarker { family: family.clone(), first_ms, heartbeat };
            let content = serde_json::to_vec(&marker).map_err(|reason| reason.to_string())?;
            store.write(&format!("{name}{EXTENSION}"), content).await?;
        }
        Ok(())
    }

    /// Returns the restore epoch, which identifies the restore, in hex. Empty unless this cluster was restored.
    pub(super) fn epoch_name(&self) -> String {
        self.raft.restore_epoch().map(|epoch| format!("{epoch:016x}")).unwrap_or_default()
    }
}

/// Whether an older cluster of the family may still use the backups that this one has inherited.
pub(super) async fn has_live_predecessor(
    store: &BackupStore,
    state: &BackupBook,
    epoch_name: &str,
) -> Result<bool, String> {
    if state.ancestors.is_empty() {
        return Ok(false);
    }
    // Before this cluster's first backup, only a marker's expiry shows whether its writer is alive.
    let since_ms = if state.first_ms == 0 { u64::MAX } else { state.first_ms };
    for file in store.files().await? {
        let is_foreign = |name: &&str| *name != state.series && *name != epoch_name;
        let Some(series) = file.strip_suffix(EXTENSION).filter(is_foreign) else { continue };
        let Some(content) = store.read(&file).await? else { continue };
        let is_live_predecessor = |marker: OwnerMarker| {
            let is_alive =
                marker.heartbeat.is_fresh() || (marker.first_ms != 0 && marker.heartbeat.written_ms > since_ms);
            is_alive && marker.family == state.family && marker.first_ms < since_ms
        };
        if serde_json::from_slice(&content).map_or_else(|_| state.ancestors.contains_key(series), is_live_predecessor) {
            return Ok(true);
        }
    }
    // Older versions write no marker.
    let is_from_ancestor =
        |backup: &Backup| parse_name(&backup.name).is_some_and(|(series, _)| state.ancestors.contains_key(series));
    Ok(store.backups().await?.0.iter().any(|backup| backup.begun_ms > since_ms && is_from_ancestor(backup)))
}
