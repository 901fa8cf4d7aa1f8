//! The leader task that keeps a connection to each registered proxy, and feeds it cache invalidations and rates.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_cluster::leader::{Leader, LeaderTask};
use roost_cluster::raft_node::StateChange;
use roost_config::{Config, LiveConfig};
use roost_state_machine::limits;
use roost_state_machine::pb::proxy::SetRatesRequest;
use roost_state_machine::state::Event;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::changes::{affects_limits, invalidations_for, is_irrelevant};
use super::connection::{ProxyConnection, ProxyContext};
use super::eviction::is_removal;
use super::invalidation::{Invalidation, Urgency};
use super::registry::ProxyRegistry;
use super::repeats::RepeatedInvalidations;
use crate::access::SupportedPrivileges;
use crate::nodes::proxy::{ProxySession, SessionPrefix};
use crate::quota::load::NodeLoads;
use crate::quota::tree::{self, CatalogLimits, LimiterTreeInput};

pub struct ProxyTask {
    ctx: Arc<ProxyContext>,
    session_prefix: SessionPrefix,
    config: LiveConfig,
    proxies: Arc<ProxyRegistry>,
    loads: Arc<NodeLoads>,
}

impl ProxyTask {
    /// `root` is Milvus' etcd.rootPath.
    pub fn new(
        ctx: ProxyContext,
        root: &str,
        config: LiveConfig,
        proxies: Arc<ProxyRegistry>,
        loads: Arc<NodeLoads>,
    ) -> Arc<Self> {
        Arc::new(ProxyTask { ctx: Arc::new(ctx), session_prefix: SessionPrefix::new(root), config, proxies, loads })
    }

    /// Returns the ticker for sending rates. Its first tick is immediate.
    fn rate_ticker(&self) -> Interval {
        let mut rate_ticker = interval(Duration::from_millis(self.config.get().quota.collect_interval_ms));
        rate_ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        rate_ticker
    }
}

#[tonic::async_trait]
impl LeaderTask for ProxyTask {
    fn name(&self) -> &'static str {
        "proxies"
    }

    /// Even the first metadata change of a term must wait for the proxies.
    fn starts_at_election(&self) -> bool {
        true
    }

    async fn run(&self, leader: &Leader) {
        // Subscribes before reading the tables, so that no event is missed.
        let mut changes = leader.changes();
        let mut requests = self.proxies.open();
        let mut state = LeaderState::new(self, leader);
        let mut config_changes = self.config.subscribe();
        let mut ticker = self.rate_ticker();
        loop {
            if let Err(error) = state.sync_connections() {
                tracing::error!(%error, "cannot read the proxies' sessions");
                tokio::time::sleep(limits::PROXY_BACKOFF_MAX).await;
                continue;
            }
            let has_proxies = !state.connections.is_empty();
            tokio::select! {
                change = changes.next() => state.handle(change),
                Some(reply) = requests.recv() => {
                    // Events of entries that were applied before the request are already in the channel.
                    while let Some(change) = changes.try_next() {
                        state.handle(change);
                    }
                    // The caller may have stopped waiting.
                    let _ = reply.send(state.connections.values().map(|(conn, _)| conn.barrier()).collect());
                }
                items = state.repeats.next() => state.invalidate(&items, Urgency::Routine),
                // An evicted proxy's task ends by itself.
                Some(_) = state.tasks.join_next() => state.sessions_changed = true,
                _ = ticker.tick(), if has_proxies => state.update_rates().await,
                _ = config_changes.changed() => {
                    // The settings determine which partitions and properties the cached limits include.
                    state.catalog = None;
                    ticker = self.rate_ticker();
                }
            }
        }
    }
}

fn supported_privileges(leader: &Leader) -> Option<SupportedPrivileges> {
    SupportedPrivileges::read(leader.raft().view().ok()?.access()).ok()
}

/// The state of one term. Dropping it ends all connections.
struct LeaderState<'t> {
    task: &'t ProxyTask,
    leader: &'t Leader,
    connections: BTreeMap<i64, (Arc<ProxyConnection>, AbortHandle)>,
    tasks: JoinSet<()>,
    repeats: RepeatedInvalidations,
    /// Whether the registered sessions may differ from the connections.
    sessions_changed: bool,
    /// Whether the proxies that the previous leader served are still to be connected.
    is_new_term: bool,
    /// The cached limits of databases and collections; `None` after a change.
    catalog: Option<Arc<CatalogLimits>>,
    /// The privileges that the cluster supported when last checked.
    privileges: Option<SupportedPrivileges>,
}

impl<'t> LeaderState<'t> {
    fn new(task: &'t ProxyTask, leader: &'t Leader) -> Self {
        let connections = BTreeMap::new();
        let tasks = JoinSet::new();
        let privileges = supported_privileges(leader);
        LeaderState {
            task,
            leader,
            connections,
            tasks,
            repeats: RepeatedInvalidations::default(),
            sessions_changed: true,
            is_new_term: true,
            catalog: None,
            privileges,
        }
    }

    /// Updates the connections to match the registered proxies, if these may have changed.
    fn sync_connections(&mut self) -> io::Result<()> {
        if !self.sessions_changed {
            return Ok(());
        }
        let raft = self.leader.raft();
        let view = raft.view()?;
        let sessions = self.task.session_prefix.sessions(view.as_ref())?;
        let sessions: BTreeMap<i64, ProxySession> = sessions.into_iter().map(|session| (session.id, session)).collect();
        self.connections.retain(|id, (conn, task)| {
            let is_current = sessions.get(id) == Some(&conn.session) || conn.is_evicting();
            if !is_current {
                tracing::info!(proxy = id, address = conn.session.address, "proxy session ended");
                task.abort();
                conn.close();
            }
            is_current
        });
        let new = sessions.into_values().filter(|session| !self.connections.contains_key(&session.id));
        let new: Vec<_> = new.map(ProxyConnection::new).collect();
        if std::mem::take(&mut self.is_new_term) && self.task.ctx.dropped_names.has_recent_removal() {
            for conn in &new {
                conn.invalidate(&[Invalidation::Everything], Urgency::Removal);
            }
        }
        let mut all: Vec<_> = self.connections.values().map(|(conn, _)| conn).chain(&new).cloned().collect();
        all.sort_by_key(|conn| conn.session.id);
        // Register the new connections before they start their initial full invalidation, so that they miss no
        // invalidation that is queued afterwards.
        self.task.proxies.set_connections(all);
        for conn in new {
            let ProxySession { id, address, version, .. } = &conn.session;
            tracing::info!(proxy = id, address, version, "proxy registered");
            let task = self.tasks.spawn(conn.clone().serve(self.leader.clone(), self.task.ctx.clone()));
            self.connections.insert(*id, (conn.clone(), task));
        }
        self.sessions_changed = false;
        Ok(())
    }

    fn handle(&mut self, change: StateChange) {
        match change {
            StateChange::Events(events) => self.handle_events(&events),
            StateChange::Reset => self.reset(),
        }
    }

    fn handle_events(&mut self, events: &[Event]) {
        self.sessions_changed |= events.iter().any(|event| self.task.session_prefix.is_affected_by(event));
        if events.iter().any(|event| matches!(event, Event::WorkerChanged { .. })) {
            self.refresh_privileges();
        }
        if self.connections.is_empty() {
            self.catalog = None;
            return;
        }
        if events.iter().any(affects_limits) {
            self.catalog = None;
        }
        let urgency = if events.iter().any(is_removal) { Urgency::Removal } else { Urgency::Routine };
        match self.collect_invalidations(events) {
            Ok(items) if items.is_empty() => {}
            Ok(items) => {
                self.repeats.schedule(&items);
                self.invalidate(&items, urgency);
            }
            Err(error) => {
                tracing::error!(%error, "cannot read a change");
                self.invalidate(&[Invalidation::Everything], urgency);
            }
        }
    }

    /// During a Milvus upgrade, a node's registration can change the built-in groups that other proxies have cached.
    fn refresh_privileges(&mut self) {
        let current = supported_privileges(self.leader);
        if std::mem::replace(&mut self.privileges, current) != current || current.is_none() {
            self.invalidate(&[Invalidation::Policy], Urgency::Routine);
        }
    }

    fn collect_invalidations(&self, events: &[Event]) -> io::Result<Vec<Invalidation>> {
        let mut items = Vec::new();
        if events.iter().all(is_irrelevant) {
            return Ok(items);
        }
        let view = self.leader.view()?;
        for event in events {
            items.extend(invalidations_for(&view, event)?);
        }
        Ok(items)
    }

    /// Invalidates everything, because changes were missed.
    fn reset(&mut self) {
        self.sessions_changed = true;
        self.catalog = None;
        self.refresh_privileges();
        self.invalidate(&[Invalidation::Everything], Urgency::Removal);
    }

    fn invalidate(&self, items: &[Invalidation], urgency: Urgency) {
        for (conn, _) in self.connections.values() {
            conn.invalidate(items, urgency);
        }
    }

    async fn update_rates(&mut self) {
        let config = self.task.config.get();
        if !config.quota.enabled {
            // This leader or an earlier one may have sent a denial, which a proxy would keep forever.
            for (conn, _) in self.connections.values() {
                conn.lift_limits();
            }
            return;
        }
        if config.quota.can_throttle() && self.task.loads.latest().is_none() {
            // The new leader has no load reports yet, and sending rates now could lift denials for a moment.
            return;
        }
        match self.build_rates(config).await {
            Ok(rates) => {
                for (conn, _) in self.connections.values() {
                    conn.set_rates(rates.clone());
                }
            }
            Err(error) => tracing::error!(%error, "cannot read the limits"),
        }
    }

    /// Computes each proxy's share of the rates.
    async fn build_rates(&mut self, config: Arc<Config>) -> io::Result<Arc<SetRatesRequest>> {
        let raft = self.leader.raft().clone();
        let cached = self.catalog.clone();
        let proxies = self.connections.len();
        let loads = self.task.loads.latest();
        let task = tokio::task::spawn_blocking(move || {
            let view = raft.view()?;
            let quota = &config.quota;
            let catalog = match cached {
                Some(cached) => cached,
                None => Arc::new(tree::read(&view, quota)?),
            };
            let snapshot = loads.unwrap_or_default();
            let disk_full = raft.is_disk_full();
            let factors = &snapshot.factors;
            let input = LimiterTreeInput { quota, disk_full, proxies, factors };
            let root_limiter = Some(tree::build(input, &catalog));
            Ok::<_, io::Error>((catalog, SetRatesRequest { root_limiter, ..SetRatesRequest::default() }))
        });
        let (catalog, rates) = task.await.map_err(io::Error::other)??;
        self.catalog = Some(catalog);
        Ok(Arc::new(rates))
    }
}

impl Drop for LeaderState<'_> {
    fn drop(&mut self) {
        self.task.proxies.close();
    }
}
