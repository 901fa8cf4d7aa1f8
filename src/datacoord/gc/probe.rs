//! The leader's periodic object store probe. It renews this cluster's marker (a heartbeat file). If it finds another
//! cluster's marker, it puts GC on hold, which suspends deletions until an operator releases it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_config::{LiveConfig, ObjectStoreConfig};
use roost_platform::objects::StorageClient;
use roost_state_machine::pb::store::{GarbageRun, GarbageRunState};
use roost_state_machine::state::DEFAULT_DATABASE_ID;
use roost_state_machine::state::data::garbage::HoldGc;
use tokio::sync::watch;

use super::clone_detector::CloneDetector;
use super::has_another_coordinator;
use super::marker::{Markers, marker_ttl_ms};
use super::metrics::GcMetrics;

/// Bounds of the exponential backoff. The store may start after Roost, and Milvus' nodes create the bucket.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(8);
/// Short, because a store that denies access responds immediately.
const ACCESS_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const BOOTSTRAP_POLL_INTERVAL: Duration = Duration::from_millis(50);
const LEAP_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the restore epoch: a number assigned to a cluster after it is restored from a backup, so that
/// its marker's name differs from the original's. A member that runs an old version may block the assignment.
const EPOCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a health check waits for the first probe.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a probe of the object store failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreFault {
    #[error("the object store cannot be listed, so no file is deleted: check the settings `object_storage`: {0}")]
    Unreachable(String),
    /// The store is reachable but rejects the credentials.
    #[error("the object store cannot be listed, so no file is deleted: check the settings `object_storage`: {0}")]
    AccessDenied(String),
    #[error("other clusters cannot notice this one: allow it to write in roost_clusters of the object store: {0}")]
    ReadOnly(String),
}

impl From<io::Error> for StoreFault {
    fn from(error: io::Error) -> Self {
        StoreFault::Unreachable(error.to_string())
    }
}

pub(crate) struct StoreProbe {
    config: LiveConfig,
    /// The result of the last probe in this term.
    last_result: watch::Sender<Option<Result<(), StoreFault>>>,
    clone_seen_at: Mutex<Option<Instant>>,
    metrics: GcMetrics,
}

impl StoreProbe {
    pub(crate) fn new(config: LiveConfig) -> Arc<Self> {
        let last_result = watch::Sender::new(None);
        Arc::new(StoreProbe { config, last_result, clone_seen_at: Mutex::default(), metrics: GcMetrics::default() })
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        self.metrics.register(registry);
    }

    fn is_configured(&self) -> bool {
        self.config.get().object_storage.is_configured()
    }

    /// Fails while a clone (a cluster started from a copy of this cluster's disks) may still be running.
    pub(super) fn check_no_clone(&self) -> Result<(), String> {
        let ttl = Duration::from_millis(marker_ttl_ms(&self.config.get().object_storage));
        match self.clone_seen_at.lock().and_then(|seen| ttl.checked_sub(seen.elapsed())) {
            Some(remaining) => Err(format!(
                "a copy of this cluster may still be writing its marker: stop it, and try again in {} s",
                remaining.as_secs() + 1
            )),
            None => Ok(()),
        }
    }

    pub(super) async fn fault(&self) -> Option<StoreFault> {
        let mut last_result = self.last_result.subscribe();
        if self.is_configured() {
            let has_result =
                tokio::time::timeout(FIRST_PROBE_TIMEOUT, last_result.wait_for(Option::is_some)).await.is_ok();
            if !has_result {
                return Some(StoreFault::Unreachable("it has not answered yet".to_owned()));
            }
        }
        last_result.borrow().clone()?.err()
    }

    async fn probe_loop(&self, leader: &Leader) {
        let mut changes = self.config.subscribe();
        let mut store = None;
        let mut backoff = RETRY_MIN;
        let started = Instant::now();
        while !self.is_bootstrapped(leader).unwrap_or(false)
            || (leader.raft().is_epoch_pending() && started.elapsed() < EPOCH_TIMEOUT)
        {
            tokio::time::sleep(BOOTSTRAP_POLL_INTERVAL).await;
        }
        let mut detector = loop {
            match CloneDetector::start(leader).await {
                Ok(detector) => break detector,
                Err(_) => tokio::time::sleep(BOOTSTRAP_POLL_INTERVAL).await,
            }
        };
        // The previous leader may have seen the clone a moment ago.
        if leader.view().and_then(|view| view.garbage().has_clone()).unwrap_or(true) {
            *self.clone_seen_at.lock() = Some(Instant::now());
        }
        loop {
            let interval = Duration::from_millis(self.config.get().object_storage.gc_heartbeat_ms);
            let bound_ms = read_bound_ms(leader);
            let result = self.probe(leader, &mut detector, &mut store).await;
            if let Err(fault) = &result
                && backoff == RETRY_MIN
            {
                tracing::warn!("{fault}");
            }
            let delay = if result.is_ok() { interval } else { backoff.min(interval) };
            backoff = if result.is_ok() { RETRY_MIN } else { RETRY_MAX.min(backoff * 2) };
            self.metrics
                .set_unreachable(matches!(result, Err(StoreFault::Unreachable(_) | StoreFault::AccessDenied(_))));
            self.last_result.send_replace(Some(result));
            tokio::select! {
                // A change of the settings may have shortened the interval.
                _ = tokio::time::timeout(delay, changes.changed()) => {}
                () = wait_for_leap(leader, bound_ms, marker_ttl_ms(&self.config.get().object_storage)) => {}
            }
        }
    }

    /// Whether the cluster's creation time, which is part of the marker's name, has been committed.
    fn is_bootstrapped(&self, leader: &Leader) -> io::Result<bool> {
        Ok(leader.view()?.database_by_id(DEFAULT_DATABASE_ID)?.is_some())
    }

    /// `cached` holds the client of the previous probe, if that probe succeeded.
    async fn probe(
        &self,
        leader: &Leader,
        detector: &mut CloneDetector,
        cached: &mut Option<StorageClient>,
    ) -> Result<(), StoreFault> {
        if cached.is_none() && !has_store(&self.config.get().object_storage, leader)? {
            return Ok(());
        }
        let store = match cached.take() {
            Some(store) => store,
            None => StorageClient::connect(&self.config.get().object_storage).await.map_err(StoreFault::Unreachable)?,
        };
        self.check_and_renew(leader, detector, &store).await?;
        *cached = Some(store);
        Ok(())
    }

    async fn check_and_renew(
        &self,
        leader: &Leader,
        detector: &mut CloneDetector,
        store: &StorageClient,
    ) -> Result<(), StoreFault> {
        let markers = Markers::new(store, leader.raft().as_ref(), &self.config.get().object_storage)?;
        // Read the hold before listing, so that markers deleted by a concurrent release do not trigger a new hold.
        let is_held = !leader.view()?.garbage().status()?.held.is_empty();
        let hold_reason = match markers.hold_reason().await {
            Ok(hold_reason) => hold_reason,
            Err(error) => return Err(classify_list_error(&markers, error).await),
        };
        // The store is reachable, so the probe succeeds. The other coordinator owns the files, so write no marker.
        if has_another_coordinator(leader.raft().as_ref())? {
            return Ok(());
        }
        let own_marker = markers.read_own().await.map_err(StoreFault::Unreachable)?;
        if detector.detect(leader, &own_marker).await.map_err(|error| StoreFault::Unreachable(error.to_string()))? {
            *self.clone_seen_at.lock() = Some(Instant::now());
        }
        let renewed = markers.renew(detector.next_writer_identity(leader).await).await.map_err(StoreFault::ReadOnly);
        if let Some(reason) = hold_reason.filter(|_| !is_held) {
            tracing::warn!(reason, "garbage collection is held back");
            // The next probe retries, and every GC step checks the markers itself.
            if let Err(error) = leader.propose(HoldGc { reason }).await {
                tracing::debug!(%error, "could not hold garbage collection back");
            }
        }
        renewed
    }
}

/// The default address may belong to an unrelated service, so it is trusted only once a GC run has confirmed it.
pub(crate) fn has_store(settings: &ObjectStoreConfig, leader: &Leader) -> io::Result<bool> {
    let confirms_store = |run: &GarbageRun| run.files > 0 || (run.scan && run.state() == GarbageRunState::Completed);
    Ok(settings.is_configured() || leader.view()?.garbage().runs()?.iter().any(confirms_store))
}

/// Returns once the timestamps have leapt, so that the last marker, written at `bound_ms`, does not cover them.
async fn wait_for_leap(leader: &Leader, bound_ms: u64, ttl_ms: u64) {
    while read_bound_ms(leader) <= bound_ms.saturating_add(ttl_ms) {
        tokio::time::sleep(LEAP_POLL_INTERVAL).await;
    }
}

/// A storage error stops the node anyway.
fn read_bound_ms(leader: &Leader) -> u64 {
    leader.view().and_then(|view| view.tso_bound_ms()).unwrap_or_default()
}

async fn classify_list_error(markers: &Markers<'_>, error: String) -> StoreFault {
    match tokio::time::timeout(ACCESS_CHECK_TIMEOUT, markers.is_access_denied()).await {
        Ok(true) => StoreFault::AccessDenied(error),
        _ => StoreFault::Unreachable(error),
    }
}

#[tonic::async_trait]
impl LeaderTask for StoreProbe {
    fn name(&self) -> &'static str {
        "object store"
    }

    async fn run(&self, leader: &Leader) {
        self.last_result.send_replace(None);
        let config = self.config.get();
        tokio::join!(self.probe_loop(leader), self.metrics.update_loop(leader.raft(), &config.object_storage));
    }
}
