//! One simulated node: its power state, its injected faults, and the loop that serves RPCs and keeps it registered
//! while it is on. An incarnation is the period during which the node is registered under one server id.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_platform::tls::MaybeTlsAcceptor;
use roost_state_machine::pb::session::Role;
use roost_state_machine::pb::sim::{self, Knobs, Metrics, Power};
use roost_state_machine::state::cluster::worker::is_milvus3;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

use super::channels::ChannelManager;
use super::data_node::TaskResults;
use super::fault_watcher::FaultWatcher;
use super::names::ConfiguredNames;
use super::query_state::QueryState;
use super::register::{Registrar, role_name};
use super::wire::{self, PowerState};
use super::world::World;
use super::{proxy, services};
use crate::limits;

/// A session that expires less than this early is put down to rounding.
const EARLY_EXPIRY_TOLERANCE: Duration = Duration::from_millis(20);

/// A Milvus process of any role. It keeps its number and address when it restarts.
pub struct Node {
    number: u32,
    address: SocketAddr,
    pub world: Arc<World>,
    registrar: Registrar,
    /// The Milvus version, which changes only while the node is off.
    version: Mutex<String>,
    state: watch::Sender<PowerState>,
    knobs: watch::Sender<Knobs>,
    metrics: Mutex<Metrics>,
    /// The current incarnation's server id and, on a streaming node, its pchannels. `None` until registered.
    incarnation: watch::Sender<Option<Arc<ChannelManager>>>,
    /// The query node state and data node tasks of the current incarnation.
    role_state: Mutex<(Arc<QueryState>, Arc<TaskResults>)>,
    pub caches: Arc<proxy::ProxyCaches>,
    stop_signal: Notify,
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
        let power_state = watch::Sender::new(PowerState { generation: 0, on: true, paused: false });
        let knobs = watch::Sender::default();
        let incarnation = watch::Sender::default();
        let stop_signal = Notify::new();
        let metrics = Mutex::default();
        let violations = Mutex::default();
        let role_state = Mutex::default();
        Node {
            number,
            address,
            world,
            version: Mutex::new(registrar.registration.version.clone()),
            registrar,
            state: power_state,
            knobs,
            metrics,
            incarnation,
            role_state,
            caches: Arc::default(),
            stop_signal,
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
        self.set_power(stop_mode).await;
        *self.version.lock() = version;
        self.set_power(Power::Running).await;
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

    /// Records a violation if the session expired before its TTL elapsed. `early` is the time that was left.
    pub fn record_expiry(&self, server_id: i64, early: Duration) {
        if early < EARLY_EXPIRY_TOLERANCE {
            return;
        }
        self.record_violation(format!("node {server_id} was declared dead {early:?} before its time"));
    }

    fn record_violation(&self, violation: String) {
        tracing::error!(violation, "an invariant was violated");
        let mut violations = self.violations.lock();
        if violations.len() < limits::VIOLATIONS_MAX {
            violations.push(violation);
        }
    }

    /// Crashes the node and records a violation: the coordinator sent something that crashes a real Milvus node.
    pub fn crash(&self, reason: &str) {
        self.record_violation(format!("{} {} ended: {reason}", self.role_name(), self.number));
        self.state.send_modify(|state| {
            state.generation += u64::from(state.on);
            (state.on, state.paused) = (false, false);
        });
        self.end_incarnation();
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
        self.knobs.send_replace(knobs);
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
        self.stop_signal.notified().await;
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

    pub async fn set_power(&self, power: Power) {
        if power == Power::Stopped && self.channels().is_some() {
            self.stop_signal.notify_one();
            let mut incarnation = self.incarnation.subscribe();
            let stopped = incarnation.wait_for(Option::is_none);
            // If the graceful stop times out, the node stops as in a crash.
            let _ = tokio::time::timeout(limits::DRAIN_TIMEOUT + limits::CALL_TIMEOUT * 2, stopped).await;
        }
        self.state.send_if_modified(|state| {
            let before = *state;
            match power {
                Power::Unspecified => {}
                Power::Running => (state.on, state.paused) = (true, false),
                Power::Paused => state.paused = state.on,
                Power::Crashed | Power::Stopped => {
                    state.generation += u64::from(state.on);
                    (state.on, state.paused) = (false, false);
                }
            }
            *state != before
        });
        self.world.owners.send_replace(());
        if matches!(power, Power::Crashed | Power::Stopped) {
            self.end_incarnation();
        }
    }

    pub fn describe(&self) -> sim::Node {
        let state = *self.state.borrow();
        let channels = self.channels();
        let power = match state {
            PowerState { on: false, .. } => Power::Crashed,
            PowerState { paused: true, .. } => Power::Paused,
            _ => Power::Running,
        };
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
        }
    }

    /// Runs the node forever. After a crash and restart, it binds the same address again.
    pub async fn run(self: Arc<Self>, listener: TcpListener) {
        let mut listener = Some(listener);
        let mut state = self.state.subscribe();
        loop {
            let generation = match state.wait_for(|state| state.on).await {
                Ok(state) => state.generation,
                // The sender lives as long as the node.
                Err(_) => return,
            };
            let bound = match listener.take() {
                Some(listener) => Ok(listener),
                None => TcpListener::bind(self.address).await,
            };
            match bound {
                Ok(bound) => self.clone().run_until_off(bound, &mut state, generation).await,
                Err(error) => {
                    tracing::warn!(node = self.number, address = %self.address, %error, "cannot listen");
                    tokio::time::sleep(limits::RETRY_MIN).await;
                }
            }
        }
    }

    async fn run_until_off(
        self: Arc<Self>,
        listener: TcpListener,
        state: &mut watch::Receiver<PowerState>,
        generation: u64,
    ) {
        // Discard a stop request that the previous run did not consume.
        let _ = tokio::time::timeout(Duration::ZERO, self.stop_signal.notified()).await;
        tokio::select! {
            result = self.clone().serve(listener) => {
                tracing::warn!(node = self.number, ?result, "a simulated node's server ended");
            }
            () = self.registrar.keep_registered(&self) => {}
            _ = state.wait_for(|state| !state.on || state.generation != generation) => {}
        }
        self.end_incarnation();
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
