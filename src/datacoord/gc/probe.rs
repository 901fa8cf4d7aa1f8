//! The leader's regular visit of the object store: it renews the cluster's marker, and looks for those of others.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::config::LiveConfig;
use roost_core::objects::Store;
use roost_core::pb::store::{GarbageRun, GarbageRunState};
use roost_core::state::{DEFAULT_DATABASE_ID, GarbageCommand};
use tokio::sync::watch;

use super::collector::propose;
use super::has_another_coordinator;
use super::marker::{Markers, fresh_ms};
use super::metrics::Metrics;
use super::twin::TwinWatch;

/// A store may start after Roost, and Milvus' nodes create the bucket. The pause doubles between these.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(8);
/// A store that refuses a key says so at once.
const REFUSAL_WAIT: Duration = Duration::from_secs(1);
/// Interval between checks whether a new cluster has its first rows.
const FOUNDING_LOOK: Duration = Duration::from_millis(50);
/// How long a restored cluster waits for its epoch, which is part of the marker's name. An old member may prevent it.
const EPOCH_WAIT: Duration = Duration::from_secs(10);
/// How long a check of health waits for the first visit.
const FIRST_WAIT: Duration = Duration::from_secs(2);

/// Why a visit has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Fault {
    #[error("the object store cannot be listed, so no file is deleted: check the settings `object_storage`: {0}")]
    Unreachable(String),
    /// The store answers, and does not accept the credentials.
    #[error("the object store cannot be listed, so no file is deleted: check the settings `object_storage`: {0}")]
    Refused(String),
    #[error("other clusters cannot notice this one: allow it to write in roost_clusters of the object store: {0}")]
    ReadOnly(String),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Fault::Unreachable(error.to_string())
    }
}

/// The leader task that visits the store.
pub(crate) struct StoreProbe {
    config: LiveConfig,
    /// The result of this term's last visit.
    visited: watch::Sender<Option<Result<(), Fault>>>,
    twin_seen: Mutex<Option<Instant>>,
    metrics: Metrics,
}

impl StoreProbe {
    pub(crate) fn new(config: LiveConfig) -> Arc<Self> {
        let visited = watch::Sender::new(None);
        Arc::new(StoreProbe { config, visited, twin_seen: Mutex::default(), metrics: Metrics::default() })
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        self.metrics.register(registry);
    }

    fn is_configured(&self) -> bool {
        self.config.get().object_storage.is_configured()
    }

    /// Fails while a twin may still be running.
    pub(super) fn check_no_twin(&self) -> Result<(), String> {
        let fresh = Duration::from_millis(fresh_ms(&self.config.get().object_storage));
        match self.twin_seen.lock().and_then(|seen| fresh.checked_sub(seen.elapsed())) {
            Some(left) => Err(format!(
                "a copy of this cluster may still be writing its marker: stop it, and try again in {} s",
                left.as_secs() + 1
            )),
            None => Ok(()),
        }
    }

    /// Returns what went wrong in the last visit.
    pub(super) async fn fault(&self) -> Option<Fault> {
        let mut visited = self.visited.subscribe();
        if self.is_configured() {
            let first = tokio::time::timeout(FIRST_WAIT, visited.wait_for(Option::is_some)).await.is_ok();
            if !first {
                return Some(Fault::Unreachable("it has not answered yet".to_owned()));
            }
        }
        visited.borrow().clone()?.err()
    }

    async fn keep_visiting(&self, leader: &Leader) {
        let mut changes = self.config.changes();
        let (mut store, mut retry) = (None, RETRY_MIN);
        let began = Instant::now();
        while !self.is_founded(leader).unwrap_or(false)
            || (leader.replica().awaits_epoch() && began.elapsed() < EPOCH_WAIT)
        {
            tokio::time::sleep(FOUNDING_LOOK).await;
        }
        let mut twins = loop {
            match TwinWatch::begin(leader).await {
                Ok(twins) => break twins,
                Err(_) => tokio::time::sleep(FOUNDING_LOOK).await,
            }
        };
        // An earlier leader may have seen it a moment ago.
        if leader.view().and_then(|view| view.garbage().has_twin()).unwrap_or(true) {
            *self.twin_seen.lock() = Some(Instant::now());
        }
        loop {
            let interval = Duration::from_millis(self.config.get().object_storage.gc_heartbeat_ms);
            let visited = self.visit(leader, &mut twins, &mut store).await;
            if let (Err(fault), RETRY_MIN) = (&visited, retry) {
                tracing::warn!("{fault}");
            }
            let pause = if visited.is_ok() { interval } else { retry.min(interval) };
            retry = if visited.is_ok() { RETRY_MIN } else { RETRY_MAX.min(retry * 2) };
            self.metrics.set_unreachable(matches!(visited, Err(Fault::Unreachable(_) | Fault::Refused(_))));
            self.visited.send_replace(Some(visited));
            // A change of the settings may have shortened the interval.
            _ = tokio::time::timeout(pause, changes.changed()).await;
        }
    }

    /// Whether the cluster has the time of its creation, which is part of the marker's name.
    fn is_founded(&self, leader: &Leader) -> io::Result<bool> {
        Ok(leader.view()?.database_by_id(DEFAULT_DATABASE_ID)?.is_some())
    }

    /// The default address may belong to any other program, until a run has found the cluster's files there.
    fn has_store(&self, leader: &Leader) -> io::Result<bool> {
        let is_proof = |run: &GarbageRun| run.files > 0 || (run.scan && run.state() == GarbageRunState::Completed);
        Ok(self.is_configured() || leader.view()?.garbage().runs()?.iter().any(is_proof))
    }

    /// `kept` is the client of the last visit, if that has succeeded.
    async fn visit(&self, leader: &Leader, twins: &mut TwinWatch, kept: &mut Option<Store>) -> Result<(), Fault> {
        if kept.is_none() && !self.has_store(leader)? {
            return Ok(());
        }
        let store = match kept.take() {
            Some(store) => store,
            None => Store::connect(&self.config.get().object_storage).await.map_err(Fault::Unreachable)?,
        };
        self.exchange_markers(leader, twins, &store).await?;
        *kept = Some(store);
        Ok(())
    }

    async fn exchange_markers(&self, leader: &Leader, twins: &mut TwinWatch, store: &Store) -> Result<(), Fault> {
        let markers = Markers::new(store, leader.replica().as_ref(), &self.config.get().object_storage)?;
        // Read before the listing, so that the markers that a release deletes do not undo it.
        let is_held = !leader.view()?.garbage().status()?.held.is_empty();
        let neighbour = match markers.neighbour().await {
            Ok(neighbour) => neighbour,
            Err(error) => return Err(why_unlisted(&markers, error).await),
        };
        if has_another_coordinator(leader.replica().as_ref())? {
            return Ok(());
        }
        let own = markers.read_own().await.map_err(Fault::Unreachable)?;
        if twins.notice(leader, &own).await.map_err(|error| Fault::Unreachable(error.to_string()))? {
            *self.twin_seen.lock() = Some(Instant::now());
        }
        let renewed = markers.renew(twins.writer(leader).await).await.map_err(Fault::ReadOnly);
        if let Some(reason) = neighbour.filter(|_| !is_held) {
            tracing::warn!(reason, "garbage collection is held back");
            // The next visit tries again, and every step of a run looks for markers itself.
            if let Err(error) = propose(leader, GarbageCommand::Hold { reason }).await {
                tracing::debug!(%error, "could not hold garbage collection back");
            }
        }
        renewed
    }
}

async fn why_unlisted(markers: &Markers<'_>, error: String) -> Fault {
    match tokio::time::timeout(REFUSAL_WAIT, markers.are_refused()).await {
        Ok(true) => Fault::Refused(error),
        _ => Fault::Unreachable(error),
    }
}

#[tonic::async_trait]
impl LeaderTask for StoreProbe {
    fn name(&self) -> &'static str {
        "object store"
    }

    async fn run(&self, leader: &Leader) {
        self.visited.send_replace(None);
        let config = self.config.get();
        tokio::join!(self.keep_visiting(leader), self.metrics.follow(leader.replica(), &config.object_storage));
    }
}
