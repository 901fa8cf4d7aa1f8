//! One simulated node: its power state, its injected faults, and the state of its process. An incarnation is the period
//! during which the node is registered under one server id.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use roost_platform::tls::MaybeTlsAcceptor;
use roost_state_machine::pb::session::Role;
use roost_state_machine::pb::sim::{self, Knobs, Metrics, Power};
use roost_state_machine::state::cluster::worker::is_milvus3;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::channels::ChannelManager;
use super::data_node::TaskResults;
use super::early_expiry::EarlyExpiry;
use super::fault_watcher::FaultWatcher;
use super::names::ConfiguredNames;
use super::power::PowerState;
use super::query_state::QueryState;
use super::register::{Registrar, role_name};
use super::world::World;
use super::{proxy, services, wire};
use crate::limits;

/// A Milvus process of any role. It keeps its number and address when it restarts.
pub struct Node {
    number: u32,
    address: SocketAddr,
    pub world: Arc<World>,
    pub registrar: Registrar,
    /// The Milvus version, which changes only while the node is off.
    version: Mutex<String>,
    next_version: Mutex<Option<String>>,
    state: watch::Sender<PowerState>,
    /// Orders the changes of `state`, whose own lock must not be held while the process ends.
    power_change: Mutex<()>,
    knobs: watch::Sender<Knobs>,
    metrics: Mutex<Metrics>,
    /// The current incarnation's server id and, on a streaming node, its pchannels. `None` until registered.
    incarnation: watch::Sender<Option<Arc<ChannelManager>>>,
    /// The query node state and data node tasks of the current incarnation.
    role_state: Mutex<(Arc<QueryState>, Arc<TaskResults>)>,
    pub caches: Arc<proxy::ProxyCaches>,
    /// `None` unless the node is a proxy that checks users.
    pub access: Option<Arc<proxy::AccessCaches>>,
    exits: AtomicU32,
    pub early_expiry: EarlyExpiry,
    violations: Mutex<Vec<String>>,
    /// The directory in which the bytes received on each connection are recorded.
    pub record_dir: Option<PathBuf>,
    pub names: ConfiguredNames,
    pub tls: Option<Arc<MaybeTlsAcceptor>>,
    /// The address to register, if it differs from the listen address.
    pub advertised: Option<SocketAddr>,
}

impl Node {
    pub fn new(number: u32, address: SocketAddr, world: Arc<World>, registrar: Registrar) -> Self {
        let power_state = watch::Sender::new(PowerState::running());
        let knobs = watch::Sender::default();
        let incarnation = watch::Sender::default();
        let metrics = Mutex::default();
        let violations = Mutex::default();
        let role_state = Mutex::default();
        Node {
            number,
            address,
            world,
            version: Mutex::new(registrar.registration.version.clone()),
            next_version: Mutex::default(),
            registrar,
            state: power_state,
            power_change: Mutex::default(),
            knobs,
            metrics,
            incarnation,
            role_state,
            caches: Arc::default(),
            access: None,
            exits: AtomicU32::new(0),
            early_expiry: EarlyExpiry::default(),
            violations,
            record_dir: None,
            names: ConfiguredNames::default(),
            tls: None,
            advertised: None,
        }
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn role(&self) -> Role {
        self.registrar.registration.role
    }

    pub fn role_name(&self) -> &'static str {
        role_name(self.role())
    }

    pub fn version(&self) -> String {
        self.version.lock().clone()
    }

    /// Whether the node behaves like Milvus 3.0.
    pub fn is_v3(&self) -> bool {
        is_milvus3(&self.version.lock())
    }

    /// Stops or crashes the node, and starts it again with another Milvus version.
    pub async fn restart_with_version(&self, stop_mode: Power, version: String) {
        *self.next_version.lock() = Some(version);
        self.set_power(stop_mode);
        self.set_power(Power::Running);
        self.wait_for_power(|state| !state.stopping).await;
    }

    /// The memory capacity that the node registers.
    pub fn memory_bytes(&self) -> u64 {
        self.registrar.registration.capacity.map_or(0, |capacity| capacity.memory_bytes)
    }

    /// The values that GetMetrics reports.
    pub fn metrics(&self) -> Metrics {
        self.metrics.lock().clone()
    }

    pub fn set_metrics(&self, metrics: Metrics) {
        *self.metrics.lock() = metrics;
    }

    /// The invariant violations by the coordinator that this node has observed.
    pub fn violations(&self) -> Vec<String> {
        self.violations.lock().clone()
    }

    pub fn record_violation(&self, violation: String) {
        tracing::error!(violation, "an invariant was violated");
        let mut violations = self.violations.lock();
        if violations.len() < limits::VIOLATIONS_MAX {
            violations.push(violation);
        }
    }

    /// Exits and records a violation: the coordinator sent something that makes a real Milvus node panic.
    pub fn crash(&self, reason: &str) {
        self.record_violation(format!("{} {} ended: {reason}", self.role_name(), self.number));
        self.exit(reason);
    }

    /// Ends the process, which its supervisor then starts again.
    pub fn exit(&self, reason: &str) {
        let state = *self.state.borrow();
        if state.on {
            tracing::warn!(node = self.number, reason, "exits");
            self.exits.fetch_add(1, Ordering::Relaxed);
            self.end_process(state.generation);
        }
    }

    /// Does nothing if the process of this generation has ended already.
    pub fn end_process(&self, generation: u64) {
        self.change_power(|state| {
            if state.generation == generation {
                state.end_process();
            }
        });
    }

    pub fn query_state(&self) -> Arc<QueryState> {
        self.role_state.lock().0.clone()
    }

    pub fn tasks(&self) -> Arc<TaskResults> {
        self.role_state.lock().1.clone()
    }

    /// `None` unless the node is registered.
    pub fn server_id(&self) -> Option<i64> {
        self.channels().map(|channels| channels.server_id())
    }

    /// Whether other simulated nodes can reach this node.
    pub fn is_running(&self) -> bool {
        let state = self.state.borrow();
        state.on && !state.paused
    }

    /// The injected faults.
    pub fn knobs(&self) -> Knobs {
        *self.knobs.borrow()
    }

    pub fn set_knobs(&self, knobs: Knobs) {
        let before = self.knobs.send_replace(knobs);
        if let Some(channels) = self.channels().filter(|_| knobs.loses_channels && !before.loses_channels) {
            channels.lose_all();
        }
        // A proxy has one port for the coordinator and for its clients.
        self.change_power(|state| state.port_closed = knobs.closed_port && self.role() != Role::Proxy);
    }

    pub fn watcher(&self) -> FaultWatcher {
        FaultWatcher { power_state: self.state.subscribe(), knobs: self.knobs.subscribe() }
    }

    /// The load that the node reports, from 0.0 to 1.0.
    pub fn load(&self) -> f64 {
        f64::from(self.knobs().load_percent.min(100)) / 100.0
    }

    /// The pchannels of the current incarnation. `None` unless the node is registered.
    pub fn channels(&self) -> Option<Arc<ChannelManager>> {
        self.incarnation.borrow().clone()
    }

    /// Waits while the node is paused, then sleeps for the injected latency.
    pub async fn inject_delay(&self) {
        self.wait_unpaused().await;
        if !self.latency().is_zero() {
            tokio::time::sleep(self.latency()).await;
        }
    }

    pub async fn wait_unpaused(&self) {
        let _ = self.state.subscribe().wait_for(|state| !state.paused).await;
    }

    pub async fn wait_unmuted(&self) {
        let _ = self.knobs.subscribe().wait_for(|knobs| !knobs.mute).await;
    }

    pub async fn wait_callable(&self) {
        let _ = self.knobs.subscribe().wait_for(|knobs| !knobs.unreachable).await;
    }

    /// Waits while loads are stuck, but not beyond the end of the incarnation.
    pub async fn wait_for_loads(&self) {
        let mut knobs = self.knobs.subscribe();
        let mut incarnation = self.incarnation.subscribe();
        tokio::select! {
            _ = knobs.wait_for(|knobs| !knobs.stuck_loads) => {}
            _ = incarnation.changed() => {}
        }
    }

    pub fn latency(&self) -> Duration {
        Duration::from_millis(self.knobs().slow_ms.into())
    }

    /// Whether the node and the coordinator can reach each other.
    pub fn is_reachable(&self) -> bool {
        !self.state.borrow().paused && !self.knobs().isolated
    }

    pub async fn wait_reachable(&self) {
        let mut watcher = self.watcher();
        while !self.is_reachable() {
            watcher.changed().await;
        }
    }

    /// Waits until a graceful stop is requested.
    pub async fn stop_requested(&self) {
        self.wait_for_power(|state| state.stopping).await;
    }

    /// Waits, with a timeout, until the coordinator has moved all pchannels away.
    pub async fn wait_drained(&self) {
        let drained = async {
            while let Some(pchannel) = self.channels().and_then(|channels| channels.first_open()) {
                pchannel.closed().await;
            }
        };
        if tokio::time::timeout(limits::DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::warn!(node = self.number, "leaves with channels");
        }
    }

    /// A graceful stop goes on in the background.
    pub fn set_power(&self, power: Power) {
        self.change_power(|state| state.switch(power));
    }

    /// If the change ends the process, its state is lost before another one can start.
    pub fn change_power(&self, change: impl FnOnce(&mut PowerState)) {
        let _changing = self.power_change.lock();
        let before = *self.state.borrow();
        let mut state = before;
        change(&mut state);
        if !before.on || state.generation != before.generation {
            self.end_incarnation();
            if let Some(version) = self.next_version.lock().take() {
                *self.version.lock() = version;
            }
        }
        if state != before {
            self.state.send_replace(state);
            self.world.owners.send_replace(());
        }
    }

    pub async fn wait_for_power(&self, condition: impl Fn(&PowerState) -> bool) -> PowerState {
        // The sender lives as long as the node.
        self.state.subscribe().wait_for(condition).await.map(|state| *state).unwrap_or_default()
    }

    pub fn describe(&self) -> sim::Node {
        let power = self.state.borrow().power();
        let channels = self.channels();
        sim::Node {
            number: self.number,
            server_id: channels.as_ref().map_or(0, |channels| channels.server_id()),
            address: self.address.to_string(),
            power: power.into(),
            knobs: Some(self.knobs()),
            channels: channels.map(|channels| channels.served()).unwrap_or_default(),
            role: self.role_name().to_owned(),
            metrics: Some(self.metrics()),
            milvus_version: self.version(),
            exits: self.exits.load(Ordering::Relaxed),
        }
    }

    /// Serves the gRPC services of the node's role. Most calls fail until the node is registered.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) -> Result<(), tonic::transport::Error> {
        let connections = wire::incoming(listener, self.state.subscribe(), self.record_dir.clone(), self.tls.clone());
        services::router(&self).serve_with_incoming(connections).await
    }

    /// Called when the node has registered under `server_id`.
    pub fn begin_incarnation(&self, server_id: i64) {
        if self.channels().is_some_and(|channels| channels.server_id() == server_id) {
            return;
        }
        self.end_incarnation();
        if let Some(violation) = self.early_expiry.judge(server_id) {
            self.record_violation(violation);
        }
        tracing::info!(node = self.number, server_id, address = %self.address, "registered");
        self.incarnation.send_replace(Some(Arc::new(ChannelManager::new(server_id))));
    }

    /// Discards all in-memory state after the node crashed, stopped, or learned that its session expired.
    pub fn end_incarnation(&self) {
        if let Some(channels) = self.incarnation.send_replace(None) {
            channels.close();
        }
        let (query_state, _) = std::mem::take(&mut *self.role_state.lock());
        query_state.clear();
        self.caches.clear();
    }
}
