//! Cluster markers: small files by which clusters announce that they use a root path. The leader renews its marker.
//!
//! Another cluster's marker, however old, puts GC on hold, because that cluster may merely be paused. When an operator
//! releases the hold, stale markers are deleted. A cluster that comes back writes a new marker.

use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use futures::TryStreamExt;
use object_store::ObjectMeta;
use roost_core::cluster::raft_node::RaftNode;
use roost_core::config::ObjectStoreConfig;
use roost_core::objects::StorageClient;
use roost_core::state::migration;
use serde::{Deserialize, Serialize};

use super::clone_detector::MarkerWriter;

/// Relative to the root path. Milvus and Woodpecker list and delete only under their own prefixes.
pub(super) const MARKER_PREFIX: &str = "roost_clusters";
/// A marker is stale after this many intervals, so it outlasts an election or a failed request.
const MISSED_HEARTBEATS: u64 = 4;

/// The content of a marker, as JSON. Times are milliseconds since 1970.
#[derive(Serialize, Deserialize)]
pub struct MarkerHeartbeat {
    cluster_id: String,
    pub written_ms: u64,
    fresh_until_ms: u64,
    #[serde(default)]
    pub writer: MarkerWriter,
}

impl MarkerHeartbeat {
    pub fn now(cluster_id: String, settings: &ObjectStoreConfig) -> Self {
        MarkerHeartbeat::with_ttl(cluster_id, marker_ttl_ms(settings))
    }

    fn with_ttl(cluster_id: String, ttl_ms: u64) -> Self {
        let written_ms = now_ms();
        MarkerHeartbeat {
            cluster_id,
            written_ms,
            fresh_until_ms: written_ms.saturating_add(ttl_ms),
            writer: MarkerWriter::default(),
        }
    }

    fn encode(&self) -> Result<Vec<u8>, String> {
        serde_json::to_vec(self).map_err(|error| error.to_string())
    }

    pub(super) fn decode(content: &[u8]) -> Option<Self> {
        serde_json::from_slice(content).ok()
    }

    pub fn is_fresh(&self) -> bool {
        self.fresh_until_ms > now_ms()
    }
}

/// Returns how long a marker stays fresh after it is written.
pub(super) fn marker_ttl_ms(settings: &ObjectStoreConfig) -> u64 {
    settings.gc_heartbeat_ms.saturating_mul(MISSED_HEARTBEATS)
}

/// Returns the wall-clock time. Other clusters cannot see the replicated clock, which may run ahead for a long time.
pub(super) fn now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn modified_ms(file: &ObjectMeta) -> u64 {
    u64::try_from(file.last_modified.timestamp_millis()).unwrap_or(0)
}

/// The markers in a store, as one cluster sees them.
pub(crate) struct Markers<'s> {
    store: &'s StorageClient,
    cluster_id: String,
    /// The name of this cluster's marker.
    marker: String,
    ttl_ms: u64,
}

impl<'s> Markers<'s> {
    pub(crate) fn new(store: &'s StorageClient, raft: &dyn RaftNode, settings: &ObjectStoreConfig) -> io::Result<Self> {
        let cluster_id = raft.cluster_id();
        let created_ms = migration::cluster_created_ms(raft.view()?.as_ref())?;
        // Clusters with the same configuration have the same id.
        let mut marker = format!("{MARKER_PREFIX}/{cluster_id}-{created_ms}");
        // Clusters restored from the same backup also share the creation time, but each restore has its own epoch.
        marker.extend(raft.restore_epoch().map(|epoch| format!("-{epoch:016x}")));
        Ok(Markers { store, cluster_id, marker, ttl_ms: marker_ttl_ms(settings) })
    }

    pub(super) async fn renew(&self, writer: MarkerWriter) -> Result<(), String> {
        let heartbeat = MarkerHeartbeat { writer, ..MarkerHeartbeat::with_ttl(self.cluster_id.clone(), self.ttl_ms) };
        self.store.write(&self.marker, heartbeat.encode()?).await
    }

    /// Returns the content of this cluster's marker, or an empty vector if there is none.
    pub(super) async fn read_own(&self) -> Result<Vec<u8>, String> {
        Ok(self.store.read(&self.marker).await?.unwrap_or_default())
    }

    /// Returns an upper bound on the store's clock, which sets file times. `None` if this cluster has no marker.
    pub(super) async fn store_time_ms(&self) -> Option<u64> {
        let files: Vec<_> = self.store.list(MARKER_PREFIX).try_collect().await.ok()?;
        let marker = files.iter().find(|file| self.store.relative_path(&file.location) == Some(&self.marker))?;
        Some(modified_ms(marker).saturating_add(self.ttl_ms))
    }

    /// Whether the store denies access even to this cluster's marker.
    pub(super) async fn is_access_denied(&self) -> bool {
        self.store.is_access_denied(&self.marker).await
    }

    /// Returns the reason for a GC hold if another cluster has a marker.
    pub(super) async fn hold_reason(&self) -> Result<Option<String>, String> {
        let reason = |(name, _): &(String, ObjectMeta)| format!("another cluster uses the same root path (see {name})");
        Ok(self.list_foreign().await?.first().map(reason))
    }

    /// Fails if another cluster has a fresh marker.
    pub(crate) async fn check_exclusive(&self) -> Result<(), String> {
        self.check_all_stale(&self.list_foreign().await?).await
    }

    async fn check_all_stale(&self, markers: &[(String, ObjectMeta)]) -> Result<(), String> {
        for (name, file) in markers {
            let remaining_s = self.fresh_until_ms(name, file).await?.saturating_sub(now_ms()).div_ceil(1000);
            if remaining_s > 0 {
                let advice =
                    format!("stop it or give it another root path. Its marker is fresh for {remaining_s} s more");
                return Err(format!("another cluster still uses the same root path (see {name}): {advice}"));
            }
        }
        Ok(())
    }

    /// Deletes the markers of other clusters. Fails, and deletes none, if one of them is fresh.
    pub(super) async fn delete_foreign(&self) -> Result<(), String> {
        let foreign = self.list_foreign().await?;
        self.check_all_stale(&foreign).await?;
        let paths: Vec<_> = foreign.into_iter().map(|(_, file)| file.location).collect();
        match self.store.delete(&paths).await.pop() {
            Some((path, reason)) => Err(format!("cannot delete {path}: {reason}")),
            None => Ok(()),
        }
    }

    async fn list_foreign(&self) -> Result<Vec<(String, ObjectMeta)>, String> {
        let files: Vec<_> =
            self.store.list(MARKER_PREFIX).try_collect().await.map_err(|error| self.store.format_error(&error))?;
        let with_name = |file: ObjectMeta| Some((self.store.relative_path(&file.location)?.to_owned(), file));
        // Some tools create an empty object named after the prefix itself.
        Ok(files
            .into_iter()
            .filter_map(with_name)
            .filter(|(name, _)| *name != self.marker && name != MARKER_PREFIX)
            .collect())
    }

    /// Falls back to the file's modification time if the marker cannot be parsed.
    async fn fresh_until_ms(&self, name: &str, file: &ObjectMeta) -> Result<u64, String> {
        let content = self.store.read(name).await?.unwrap_or_default();
        let declared = MarkerHeartbeat::decode(&content).map(|heartbeat| heartbeat.fresh_until_ms);
        Ok(declared.unwrap_or_else(|| modified_ms(file).saturating_add(self.ttl_ms)))
    }
}
