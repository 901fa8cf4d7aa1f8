//! Cluster markers: small files by which clusters announce that they use a root path. The leader renews its marker.
//!
//! Another cluster's marker, however old, puts GC on hold, because that cluster may merely be paused. When an operator
//! releases the hold, stale markers are deleted. A cluster that comes back writes a new marker.
//!
//! A marker also tells a restored cluster how far the timestamps in the WALs may go.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::TryStreamExt;
use object_store::ObjectMeta;
use roost_cluster::raft_node::RaftNode;
use roost_config::ObjectStoreConfig;
use roost_platform::objects::StorageClient;
use roost_state_machine::state::cluster::migration;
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
    /// The writer's upper bound on its timestamps. Older versions do not record it.
    #[serde(default)]
    pub(crate) tso_bound_ms: u64,
}

impl MarkerHeartbeat {
    pub fn now(cluster_id: String, settings: &ObjectStoreConfig) -> Self {
        MarkerHeartbeat::new(cluster_id, now_ms(), marker_ttl_ms(settings))
    }

    fn new(cluster_id: String, written_ms: u64, ttl_ms: u64) -> Self {
        MarkerHeartbeat {
            cluster_id,
            written_ms,
            fresh_until_ms: written_ms.saturating_add(ttl_ms),
            writer: MarkerWriter::default(),
            tso_bound_ms: 0,
        }
    }

    fn encode(&self) -> Result<Vec<u8>, String> {
        serde_json::to_vec(self).map_err(|error| error.to_string())
    }

    pub(super) fn decode(content: &[u8]) -> Option<Self> {
        serde_json::from_slice(content).ok()
    }

    pub fn is_fresh(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Returns how long the marker stays fresh by this node's clock.
    fn remaining(&self) -> Duration {
        Duration::from_millis(self.fresh_until_ms.saturating_sub(now_ms()))
    }

    fn ttl_ms(&self) -> u64 {
        self.fresh_until_ms.saturating_sub(self.written_ms)
    }

    /// Returns a bound on all timestamps of a writer that has stopped. They followed its clock until the marker went
    /// stale. If they were ahead of it, they crept on by much less than that time.
    pub(crate) fn final_bound_ms(&self) -> u64 {
        if self.tso_bound_ms > self.fresh_until_ms {
            self.tso_bound_ms.saturating_add(self.ttl_ms())
        } else {
            self.fresh_until_ms
        }
    }
}

/// The markers of other clusters, by name.
pub(crate) type ForeignMarkers = BTreeMap<String, MarkerHeartbeat>;

/// Tells whether markers are still renewed, also if their clock is ahead of this node's.
#[derive(Default)]
pub(crate) struct MarkerWatch {
    /// The time in each marker, and when this node first read it.
    seen: BTreeMap<String, (u64, Instant)>,
}

impl MarkerWatch {
    /// Fails while the writer of a marker may still run.
    pub(crate) fn check_all_stale(&mut self, markers: &ForeignMarkers) -> Result<(), String> {
        let mut remaining = Vec::new();
        for (name, marker) in markers {
            let known = self.seen.get(name).filter(|(written_ms, _)| *written_ms == marker.written_ms);
            let since = known.map_or_else(Instant::now, |(_, since)| *since);
            self.seen.insert(name.clone(), (marker.written_ms, since));
            let unrenewed = Duration::from_millis(marker.ttl_ms()).saturating_sub(since.elapsed());
            remaining.push((name, marker.remaining().min(unrenewed)));
        }
        remaining.into_iter().try_for_each(|(name, remaining)| check_stale(name, remaining))
    }
}

fn check_stale(name: &str, remaining: Duration) -> Result<(), String> {
    if remaining.is_zero() {
        return Ok(());
    }
    let remaining_s = remaining.as_millis().div_ceil(1000);
    let advice = format!("stop it or give it another root path. Its marker is fresh for {remaining_s} s more");
    Err(format!("another cluster still uses the same root path (see {name}): {advice}"))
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
    tso_bound_ms: u64,
}

impl<'s> Markers<'s> {
    pub(crate) fn new(store: &'s StorageClient, raft: &dyn RaftNode, settings: &ObjectStoreConfig) -> io::Result<Self> {
        let cluster_id = raft.cluster_id();
        let created_ms = migration::cluster_created_ms(raft.view()?.as_ref())?;
        // Clusters with the same configuration have the same id.
        let mut marker = format!("{MARKER_PREFIX}/{cluster_id}-{created_ms}");
        // Clusters restored from the same backup also share the creation time, but each restore has its own epoch.
        marker.extend(raft.restore_epoch().map(|epoch| format!("-{epoch:016x}")));
        let tso_bound_ms = raft.view()?.tso_bound_ms()?;
        Ok(Markers { store, cluster_id, marker, ttl_ms: marker_ttl_ms(settings), tso_bound_ms })
    }

    pub(super) async fn renew(&self, writer: MarkerWriter) -> Result<(), String> {
        let heartbeat = MarkerHeartbeat::new(self.cluster_id.clone(), now_ms(), self.ttl_ms);
        let heartbeat = MarkerHeartbeat { writer, tso_bound_ms: self.tso_bound_ms, ..heartbeat };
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

    /// Returns the markers of other clusters by name.
    pub(crate) async fn read_foreign(&self) -> Result<ForeignMarkers, String> {
        self.read_all(&self.list_foreign().await?).await
    }

    async fn read_all(&self, files: &[(String, ObjectMeta)]) -> Result<ForeignMarkers, String> {
        let mut markers = BTreeMap::new();
        for (name, file) in files {
            markers.insert(name.clone(), self.read(name, file).await?);
        }
        Ok(markers)
    }

    /// Deletes the markers of other clusters, unless `check` refuses them.
    pub(super) async fn delete_foreign(
        &self,
        check: impl FnOnce(&ForeignMarkers) -> Result<(), String>,
    ) -> Result<(), String> {
        let foreign = self.list_foreign().await?;
        check(&self.read_all(&foreign).await?)?;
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
    async fn read(&self, name: &str, file: &ObjectMeta) -> Result<MarkerHeartbeat, String> {
        let content = self.store.read(name).await?.unwrap_or_default();
        let unparsed = || MarkerHeartbeat::new(String::new(), modified_ms(file), self.ttl_ms);
        Ok(MarkerHeartbeat::decode(&content).unwrap_or_else(unparsed))
    }
}
