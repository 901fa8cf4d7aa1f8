//! The marker: a small file with which a cluster tells others that it uses a root path. The leader renews it regularly.
//!
//! Any marker of another cluster holds deletions back, however old it is, because that cluster may only pause. An
//! operator's release deletes the markers that are stale. If their clusters return, they write new ones.

use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use futures::TryStreamExt;
use object_store::ObjectMeta;
use roost_core::cluster::replica::Replica;
use roost_core::config::ObjectStorage;
use roost_core::objects::Store;
use roost_core::state::migration;
use serde::{Deserialize, Serialize};

use super::twin::MarkerWriter;

/// Below the root path. Milvus and Woodpecker list and delete only in their own folders.
pub(super) const FOLDER: &str = "roost_clusters";
/// A marker is stale after this many intervals, so it outlasts an election or a failed request.
const MISSED_HEARTBEATS: u64 = 4;

/// The content of a marker, as JSON. Times are milliseconds since 1970.
#[derive(Serialize, Deserialize)]
pub struct Heartbeat {
    cluster_id: String,
    pub written_ms: u64,
    fresh_until_ms: u64,
    #[serde(default)]
    pub writer: MarkerWriter,
}

impl Heartbeat {
    pub fn now(cluster_id: String, settings: &ObjectStorage) -> Self {
        Heartbeat::lasting(cluster_id, fresh_ms(settings))
    }

    fn lasting(cluster_id: String, fresh_ms: u64) -> Self {
        let written_ms = now_ms();
        Heartbeat {
            cluster_id,
            written_ms,
            fresh_until_ms: written_ms.saturating_add(fresh_ms),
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

/// Returns how long a sign of life counts.
pub(super) fn fresh_ms(settings: &ObjectStorage) -> u64 {
    settings.gc_heartbeat_ms.saturating_mul(MISSED_HEARTBEATS)
}

/// Returns the time of day. The replicated clock may be ahead of it for long, and other clusters would not know.
pub(super) fn now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn written_ms(file: &ObjectMeta) -> u64 {
    u64::try_from(file.last_modified.timestamp_millis()).unwrap_or(0)
}

/// The markers in a store, as one cluster sees them.
pub(crate) struct Markers<'s> {
    store: &'s Store,
    cluster_id: String,
    /// The name of the own marker.
    own: String,
    fresh_ms: u64,
}

impl<'s> Markers<'s> {
    pub(crate) fn new(store: &'s Store, replica: &dyn Replica, settings: &ObjectStorage) -> io::Result<Self> {
        let cluster_id = replica.cluster_id();
        let created_ms = migration::founded_ms(replica.view()?.as_ref())?;
        // Clusters with the same configuration have the same id.
        let mut own = format!("{FOLDER}/{cluster_id}-{created_ms}");
        // The restores of one backup also have the same time.
        own.extend(replica.restore_epoch().map(|epoch| format!("-{epoch:016x}")));
        Ok(Markers { store, cluster_id, own, fresh_ms: fresh_ms(settings) })
    }

    pub(super) async fn renew(&self, writer: MarkerWriter) -> Result<(), String> {
        let heartbeat = Heartbeat { writer, ..Heartbeat::lasting(self.cluster_id.clone(), self.fresh_ms) };
        self.store.write(&self.own, heartbeat.encode()?).await
    }

    /// Returns the content of the own marker, which is empty if there is none.
    pub(super) async fn read_own(&self) -> Result<Vec<u8>, String> {
        Ok(self.store.read(&self.own).await?.unwrap_or_default())
    }

    /// Returns the latest time that the store's own clock can show, which dates the files. `None` without a marker.
    pub(super) async fn store_time_ms(&self) -> Option<u64> {
        let files: Vec<_> = self.store.list(FOLDER).try_collect().await.ok()?;
        let own = files.iter().find(|file| self.store.name(&file.location) == Some(&self.own))?;
        Some(written_ms(own).saturating_add(self.fresh_ms))
    }

    /// Whether the store refuses to show even the own marker.
    pub(super) async fn are_refused(&self) -> bool {
        self.store.refuses(&self.own).await
    }

    /// Returns why deletions must be held back, if another cluster has a marker.
    pub(super) async fn neighbour(&self) -> Result<Option<String>, String> {
        let reason = |(name, _): &(String, ObjectMeta)| format!("another cluster uses the same root path (see {name})");
        Ok(self.foreign().await?.first().map(reason))
    }

    /// Fails if another cluster has a fresh marker.
    pub(crate) async fn check_alone(&self) -> Result<(), String> {
        self.check_stale(&self.foreign().await?).await
    }

    async fn check_stale(&self, markers: &[(String, ObjectMeta)]) -> Result<(), String> {
        for (name, file) in markers {
            let left_s = self.fresh_until_ms(name, file).await?.saturating_sub(now_ms()).div_ceil(1000);
            if left_s > 0 {
                let advice = format!("stop it or give it another root path. Its marker is fresh for {left_s} s more");
                return Err(format!("another cluster still uses the same root path (see {name}): {advice}"));
            }
        }
        Ok(())
    }

    /// Deletes the markers of other clusters. Fails, and deletes none, if one of them is fresh.
    pub(super) async fn dismiss(&self) -> Result<(), String> {
        let foreign = self.foreign().await?;
        self.check_stale(&foreign).await?;
        let paths: Vec<_> = foreign.into_iter().map(|(_, file)| file.location).collect();
        match self.store.delete(&paths).await.pop() {
            Some((path, why)) => Err(format!("cannot delete {path}: {why}")),
            None => Ok(()),
        }
    }

    async fn foreign(&self) -> Result<Vec<(String, ObjectMeta)>, String> {
        let files: Vec<_> = self.store.list(FOLDER).try_collect().await.map_err(|error| self.store.explain(&error))?;
        let named = |file: ObjectMeta| Some((self.store.name(&file.location)?.to_owned(), file));
        // Some tools store an empty file under the name of the folder itself.
        Ok(files.into_iter().filter_map(named).filter(|(name, _)| *name != self.own && name != FOLDER).collect())
    }

    /// A marker that cannot be understood counts from the time of its file.
    async fn fresh_until_ms(&self, name: &str, file: &ObjectMeta) -> Result<u64, String> {
        let content = self.store.read(name).await?.unwrap_or_default();
        let told = Heartbeat::decode(&content).map(|heartbeat| heartbeat.fresh_until_ms);
        Ok(told.unwrap_or_else(|| written_ms(file).saturating_add(self.fresh_ms)))
    }
}
