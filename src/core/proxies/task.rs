//! The leader task that follows sessions and changes in the log's events and passes them to the proxies' connections.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::changes::{changes_limits, is_irrelevant, stale_after};
use super::connection::{ProxyConnection, Shared};
use super::invalidation::Invalidation;
use super::statuses::ProxyStatuses;
use crate::access::OfferedPrivileges;
use crate::cluster::leader::{Leader, LeaderTask};
use crate::cluster::replica::Change;
use crate::config::{Config, LiveConfig};
use crate::limits;
use crate::nodes::proxy::{Session, SessionFolder};
use crate::pb::proxy::SetRatesRequest;
use crate::quota::load::NodeLoads;
use crate::quota::tree::{self, Catalogue, TreeInput};
use crate::state::Event;

/// Keeps the proxies' caches and rates up to date.
pub struct ProxyTask {
    shared: Arc<Shared>,
    place: SessionFolder,
    config: LiveConfig,
    statuses: Arc<ProxyStatuses>,
    /// The load of Milvus' nodes.
    loads: Arc<NodeLoads>,
}

impl ProxyTask {
    /// `root` is Milvus' etcd.rootPath.
    pub fn new(
        shared: Shared,
        root: &str,
        config: LiveConfig,
        statuses: Arc<ProxyStatuses>,
        loads: Arc<NodeLoads>,
    ) -> Arc<Self> {
        Arc::new(ProxyTask { shared: Arc::new(shared), place: SessionFolder::under(root), config, statuses, loads })
    }

    /// Returns the times at which rates are sent. The first one is now.
    fn rounds(&self) -> Interval {
        let mut rounds = interval(Duration::from_millis(self.config.get().quota.collect_interval_ms));
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        rounds
    }
}

#[tonic::async_trait]
impl LeaderTask for ProxyTask {
    fn name(&self) -> &'static str {
        "proxies"
    }

    /// The answer to the first change of a term must already wait for the proxies.
    fn starts_at_election(&self) -> bool {
        true
    }

    async fn run(&self, leader: &Leader) {
        // Subscribes before reading the tables, so that no event is missed.
        let mut changes = leader.changes();
        let mut questions = self.statuses.open();
        let mut state = LeaderState::new(self, leader);
        let mut reconfigured = self.config.changes();
        let mut due = self.rounds();
        loop {
            if let Err(error) = state.find_sessions() {
                tracing::error!(%error, "cannot read the proxies' sessions");
                tokio::time::sleep(limits::PROXY_RETRY_MAX).await;
                continue;
            }
            let has_proxies = !state.links.is_empty();
            tokio::select! {
                change = changes.next() => state.handle(change),
                Some(question) = questions.recv() => {
                    // Events of entries that were applied before the request are already in the channel.
                    while let Some(change) = changes.try_next() {
                        state.handle(change);
                    }
                    // The caller may have stopped waiting.
                    let _ = question.send(state.links.values().map(|(link, _)| link.awaited()).collect());
                }
                _ = due.tick(), if has_proxies => state.update_rates().await,
                _ = reconfigured.changed() => {
                    // The settings decide which partitions and properties the catalogue holds.
                    state.catalogue = None;
                    due = self.rounds();
                }
            }
        }
    }
}

fn offered_privileges(leader: &Leader) -> Option<OfferedPrivileges> {
    OfferedPrivileges::of(leader.replica().view().ok()?.access()).ok()
}

/// The state of one term. Dropping it ends all connections.
struct LeaderState<'t> {
    task: &'t ProxyTask,
    leader: &'t Leader,
    links: BTreeMap<i64, (Arc<ProxyConnection>, AbortHandle)>,
    tasks: JoinSet<()>,
    /// Whether the registered sessions may differ from the connections.
    sessions_changed: bool,
    /// The cached catalogue of limits; `None` after a change.
    catalogue: Option<Arc<Catalogue>>,
    /// Whether the built-in groups of privileges are those of Milvus 3.0.
    privileges: Option<OfferedPrivileges>,
}

impl<'t> LeaderState<'t> {
    fn new(task: &'t ProxyTask, leader: &'t Leader) -> Self {
        let (links, tasks) = (BTreeMap::new(), JoinSet::new());
        let privileges = offered_privileges(leader);
        LeaderState { task, leader, links, tasks, sessions_changed: true, catalogue: None, privileges }
    }

    /// Updates the connections to match the registered proxies, if these may have changed.
    fn find_sessions(&mut self) -> io::Result<()> {
        if !self.sessions_changed {
            return Ok(());
        }
        let replica = self.leader.replica();
        let view = replica.view()?;
        let found = self.task.place.sessions(view.as_ref(), &replica.members())?;
        let found: BTreeMap<i64, Session> = found.into_iter().map(|session| (session.id, session)).collect();
        self.links.retain(|id, (link, task)| {
            let stays = found.get(id) == Some(&link.session);
            if !stays {
                tracing::info!(proxy = id, address = link.session.address, "proxy session ended");
                task.abort();
                link.end();
            }
            stays
        });
        let new = found.into_values().filter(|session| !self.links.contains_key(&session.id));
        let new: Vec<_> = new.map(ProxyConnection::new).collect();
        let mut all: Vec<_> = self.links.values().map(|(link, _)| link).chain(&new).cloned().collect();
        all.sort_by_key(|link| link.session.id);
        // Published before the new connections read the names for their initial invalidation, so that they receive all
        // later ones.
        self.task.statuses.show(all);
        for link in new {
            let Session { id, address, version, .. } = &link.session;
            tracing::info!(proxy = id, address, version, "proxy registered");
            let task = self.tasks.spawn(link.clone().serve(self.leader.clone(), self.task.shared.clone()));
            self.links.insert(*id, (link.clone(), task));
        }
        // Removes aborted tasks.
        while self.tasks.try_join_next().is_some() {}
        self.sessions_changed = false;
        Ok(())
    }

    fn handle(&mut self, change: Change) {
        match change {
            Change::Events(events) => self.record(&events),
            Change::Reset => self.reset(),
        }
    }

    fn record(&mut self, events: &[Event]) {
        self.sessions_changed |= events.iter().any(|event| self.task.place.changes_with(event));
        if events.iter().any(|event| matches!(event, Event::WorkerChanged { .. })) {
            self.follow_version();
        }
        if self.links.is_empty() {
            self.catalogue = None;
            return;
        }
        if events.iter().any(changes_limits) {
            self.catalogue = None;
        }
        match self.stale_after(events) {
            Ok(things) if things.is_empty() => {}
            Ok(things) => self.invalidate(&things),
            Err(error) => {
                tracing::error!(%error, "cannot read a change");
                self.invalidate(&[Invalidation::Everything]);
            }
        }
    }

    /// The built-in groups change with some node of an upgrade, after the other proxies have read them.
    fn follow_version(&mut self) {
        let now = offered_privileges(self.leader);
        if std::mem::replace(&mut self.privileges, now) != now || now.is_none() {
            self.invalidate(&[Invalidation::Policy]);
        }
    }

    fn stale_after(&self, events: &[Event]) -> io::Result<Vec<Invalidation>> {
        let mut things = Vec::new();
        if events.iter().all(is_irrelevant) {
            return Ok(things);
        }
        let view = self.leader.view()?;
        for event in events {
            things.extend(stale_after(&view, event)?);
        }
        Ok(things)
    }

    /// Invalidates everything, because changes were missed.
    fn reset(&mut self) {
        self.sessions_changed = true;
        self.catalogue = None;
        self.follow_version();
        self.invalidate(&[Invalidation::Everything]);
    }

    fn invalidate(&self, things: &[Invalidation]) {
        self.links.values().for_each(|(link, _)| link.invalidate(things));
    }

    async fn update_rates(&mut self) {
        let config = self.task.config.get();
        if !config.quota.is_on() {
            // This leader or an earlier one may have sent a denial, which a proxy would keep forever.
            self.links.values().for_each(|(link, _)| link.lift_limits());
            return;
        }
        if config.quota.lowers_rates() && self.task.loads.latest().is_none() {
            // The new leader has no load reports yet, and sending rates now could lift denials for a moment.
            return;
        }
        if self.sends_rates(&config).is_ok_and(|sends| !sends) {
            return;
        }
        match self.rates(config).await {
            Ok(rates) => self.links.values().for_each(|(link, _)| link.set_rates(rates.clone())),
            Err(error) => tracing::error!(%error, "cannot read the limits"),
        }
    }

    fn sends_rates(&self, config: &Config) -> io::Result<bool> {
        config.quota.reaches_proxies(&self.leader.view()?)
    }

    /// Computes each proxy's share of the rates.
    async fn rates(&mut self, config: Arc<Config>) -> io::Result<Arc<SetRatesRequest>> {
        let replica = self.leader.replica().clone();
        let known = self.catalogue.clone();
        let (proxies, loads) = (self.links.len(), self.task.loads.latest());
        let building = tokio::task::spawn_blocking(move || {
            let view = replica.view()?;
            let quota = config.quota.in_force(&view)?;
            let catalogue = match known {
                Some(known) => known,
                None => Arc::new(tree::read(&view, &quota)?),
            };
            let snapshot = loads.unwrap_or_default();
            let (disk_full, factors) = (replica.disk_full(), &snapshot.factors);
            let now = TreeInput { quota: &quota, disk_full, proxies, factors };
            let root_limiter = Some(tree::build(now, &catalogue));
            Ok::<_, io::Error>((catalogue, SetRatesRequest { root_limiter, ..SetRatesRequest::default() }))
        });
        let (catalogue, rates) = building.await.map_err(io::Error::other)??;
        self.catalogue = Some(catalogue);
        Ok(Arc::new(rates))
    }
}

impl Drop for LeaderState<'_> {
    fn drop(&mut self) {
        self.task.statuses.close();
    }
}
