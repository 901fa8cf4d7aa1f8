//! One simulated node: its switches, its current life, and the loop that serves its sockets and keeps it registered for
//! as long as it is switched on.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tonic::transport::Server;

use super::channels::Channels;
use super::component::Component;
use super::data_node::Tasks;
use super::handler::Handler;
use super::names::ConfiguredNames;
use super::orders::Orders;
use super::proxy;
use super::reads::Reads;
use super::register::{Registrar, role_name};
use super::switched::Switched;
use super::wal::Wals;
use super::wire::{self, Current};
use super::world::World;
use crate::limits;
use roost_core::pb::data::data_node_server::DataNodeServer;
use roost_core::pb::index::index_node_server::IndexNodeServer;
use roost_core::pb::query::query_node_server::QueryNodeServer;
use roost_core::pb::session::Role;
use roost_core::pb::sim::{self, Knobs, Metrics, Power};
use roost_core::pb::streaming::streaming_node_handler_service_server::StreamingNodeHandlerServiceServer;
use roost_core::pb::streaming::streaming_node_manager_service_server::StreamingNodeManagerServiceServer;
use roost_core::pb::streaming::streaming_node_state_service_server::StreamingNodeStateServiceServer;
use roost_core::state::worker::is_3;
use roost_core::tls::Acceptor;

/// Bytes of a message on the wire, and of a reply.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// A session that ends by so much before its time may be a matter of rounding.
const EARLY_LEAST: Duration = Duration::from_millis(20);

/// A Milvus process of any role. It keeps its number and address when it restarts.
pub struct Node {
    number: u32,
    address: SocketAddr,
    pub world: Arc<World>,
    pub wals: Arc<Wals>,
    registrar: Registrar,
    /// Its version of Milvus, which changes only while it is off.
    version: Mutex<String>,
    current: watch::Sender<Current>,
    knobs: watch::Sender<Knobs>,
    metrics: Mutex<Metrics>,
    /// The pchannels of this life, of streaming nodes only; none before it is registered.
    life: watch::Sender<Option<Arc<Channels>>>,
    /// What it holds for readers in this life, and its tasks.
    held: Mutex<(Arc<Reads>, Arc<Tasks>)>,
    pub caches: Arc<proxy::ProxyCaches>,
    leave: Notify,
    violations: Mutex<Vec<String>>,
    /// The folder for copies of what its connections receive.
    pub recording: Option<PathBuf>,
    pub names: ConfiguredNames,
    pub tls: Option<Arc<Acceptor>>,
    /// The address that it registers, if that is not its own.
    pub advertised: Option<SocketAddr>,
}

impl Node {
    pub fn new(number: u32, address: SocketAddr, world: Arc<World>, registrar: Registrar) -> Self {
        let wals = world.wals.clone();
        let current = watch::Sender::new(Current { life: 0, on: true, paused: false });
        let (knobs, life, leave) = (watch::Sender::default(), watch::Sender::default(), Notify::new());
        let (metrics, violations, held) = (Mutex::default(), Mutex::default(), Mutex::default());
        Node {
            number,
            address,
            world,
            wals,
            version: Mutex::new(registrar.registration.version.clone()),
            registrar,
            current,
            knobs,
            metrics,
            life,
            held,
            caches: Arc::default(),
            leave,
            violations,
            recording: None,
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

    /// Milvus' name of its role.
    pub fn role_name(&self) -> &'static str {
        role_name(self.role())
    }

    pub fn version(&self) -> String {
        self.version.lock().clone()
    }

    /// Whether it behaves like Milvus 3.0.
    pub fn is_3(&self) -> bool {
        is_3(&self.version.lock())
    }

    /// Ends it in this way, and starts it again with another version.
    pub async fn replace(&self, end: Power, version: String) {
        self.power(end).await;
        *self.version.lock() = version;
        self.power(Power::Running).await;
    }

    /// As it registers.
    pub fn memory_bytes(&self) -> u64 {
        self.registrar.registration.capacity.map_or(0, |capacity| capacity.memory_bytes)
    }

    /// What it answers to GetMetrics.
    pub fn metrics(&self) -> Metrics {
        self.metrics.lock().clone()
    }

    pub fn report(&self, metrics: Metrics) {
        *self.metrics.lock() = metrics;
    }

    /// What was done to it that no coordinator may do.
    pub fn violations(&self) -> Vec<String> {
        self.violations.lock().clone()
    }

    /// It was told that it is dead, so much before its time was over.
    pub fn told_dead(&self, server_id: i64, early: Duration) {
        if early < EARLY_LEAST {
            return;
        }
        self.violated(format!("node {server_id} was declared dead {early:?} before its time"));
    }

    fn violated(&self, what: String) {
        tracing::error!(what, "an invariant was violated");
        let mut violations = self.violations.lock();
        if violations.len() < limits::VIOLATIONS_MAX {
            violations.push(what);
        }
    }

    /// The coordinator sent what ends Milvus' own process.
    pub fn dies(&self, why: &str) {
        self.violated(format!("{} {} ended: {why}", self.role_name(), self.number));
        self.current.send_modify(|current| {
            current.life += u64::from(current.on);
            (current.on, current.paused) = (false, false);
        });
        self.end_life();
    }

    /// What it holds for readers.
    pub fn reads(&self) -> Arc<Reads> {
        self.held.lock().0.clone()
    }

    pub fn tasks(&self) -> Arc<Tasks> {
        self.held.lock().1.clone()
    }

    /// Its id, while it is registered.
    pub fn server_id(&self) -> Option<i64> {
        self.channels().map(|channels| channels.server_id())
    }

    /// Whether other nodes reach it.
    pub fn is_running(&self) -> bool {
        let current = self.current.borrow();
        current.on && !current.paused
    }

    /// What is wrong with it.
    pub fn knobs(&self) -> Knobs {
        *self.knobs.borrow()
    }

    pub fn turn(&self, knobs: Knobs) {
        self.knobs.send_replace(knobs);
    }

    pub fn switched(&self) -> Switched {
        Switched { current: self.current.subscribe(), knobs: self.knobs.subscribe() }
    }

    /// The load that it reports, 0.0 to 1.0.
    pub fn load(&self) -> f64 {
        f64::from(self.knobs().load_percent.min(100)) / 100.0
    }

    /// The pchannels of this life, if it is registered.
    pub fn channels(&self) -> Option<Arc<Channels>> {
        self.life.borrow().clone()
    }

    /// Waits while it is paused, and for as long as it is slow.
    pub async fn awake(&self) {
        self.unpaused().await;
        if !self.slowness().is_zero() {
            tokio::time::sleep(self.slowness()).await;
        }
    }

    pub async fn unpaused(&self) {
        let _ = self.current.subscribe().wait_for(|current| !current.paused).await;
    }

    pub async fn unmuted(&self) {
        let _ = self.knobs.subscribe().wait_for(|knobs| !knobs.mute).await;
    }

    pub fn slowness(&self) -> Duration {
        Duration::from_millis(self.knobs().slow_ms.into())
    }

    /// Whether the coordinator can reach it, and it the coordinator.
    pub fn is_reachable(&self) -> bool {
        !self.current.borrow().paused && !self.knobs().isolated
    }

    pub async fn reachable(&self) {
        let mut switched = self.switched();
        while !self.is_reachable() {
            switched.changed().await;
        }
    }

    /// Waits until it is to leave in good order.
    pub async fn leaving(&self) {
        self.leave.notified().await;
    }

    /// Waits until its channels were taken from it, though not for long.
    pub async fn emptied(&self) {
        let emptied = async {
            while self.channels().is_some_and(|channels| !channels.served().is_empty()) {
                tokio::time::sleep(limits::DRAIN_LOOK).await;
            }
        };
        if tokio::time::timeout(limits::DRAIN_WAIT, emptied).await.is_err() {
            tracing::warn!(node = self.number, "leaves with channels");
        }
    }

    pub async fn power(&self, power: Power) {
        if power == Power::Stopped && self.channels().is_some() {
            self.leave.notify_one();
            let mut life = self.life.subscribe();
            let left = life.wait_for(Option::is_none);
            // A node that cannot leave in good order leaves in bad order.
            let _ = tokio::time::timeout(limits::DRAIN_WAIT + limits::CALL_WAIT * 2, left).await;
        }
        self.current.send_if_modified(|current| {
            let before = *current;
            match power {
                Power::Unspecified => {}
                Power::Running => (current.on, current.paused) = (true, false),
                Power::Paused => current.paused = current.on,
                Power::Crashed | Power::Stopped => {
                    current.life += u64::from(current.on);
                    (current.on, current.paused) = (false, false);
                }
            }
            *current != before
        });
        if matches!(power, Power::Crashed | Power::Stopped) {
            self.end_life();
        }
    }

    pub fn describe(&self) -> sim::Node {
        let (current, channels) = (*self.current.borrow(), self.channels());
        let power = match current {
            Current { on: false, .. } => Power::Crashed,
            Current { paused: true, .. } => Power::Paused,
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

    /// Serves `listener` and what takes its place after a crash, without end.
    pub async fn run(self: Arc<Self>, listener: TcpListener) {
        let mut listener = Some(listener);
        let mut current = self.current.subscribe();
        loop {
            let life = match current.wait_for(|current| current.on).await {
                Ok(current) => current.life,
                // The sender lives as long as the node.
                Err(_) => return,
            };
            let bound = match listener.take() {
                Some(listener) => Ok(listener),
                None => TcpListener::bind(self.address).await,
            };
            match bound {
                Ok(bound) => self.clone().live(bound, &mut current, life).await,
                Err(error) => {
                    tracing::warn!(node = self.number, address = %self.address, %error, "cannot listen");
                    tokio::time::sleep(limits::RETRY_MIN).await;
                }
            }
        }
    }

    /// Until it crashes.
    async fn live(self: Arc<Self>, listener: TcpListener, current: &mut watch::Receiver<Current>, life: u64) {
        // Of an earlier life that was not there to hear it.
        let _ = tokio::time::timeout(Duration::ZERO, self.leave.notified()).await;
        tokio::select! {
            served = self.clone().serve(listener) => {
                tracing::warn!(node = self.number, ?served, "a simulated node's server ended");
            }
            () = self.registrar.keep(&self) => {}
            _ = current.wait_for(|current| !current.on || current.life != life) => {}
        }
        self.end_life();
    }

    /// Answers calls; whether they are answered with anything depends on its life.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) -> Result<(), tonic::transport::Error> {
        let component = Component::new(self.clone());
        let mut server = Server::builder();
        let serving = match self.role() {
            Role::DataNode => {
                server.add_service(IndexNodeServer::new(component.clone())).add_service(DataNodeServer::new(component))
            }
            Role::StreamingNode => {
                let handler = StreamingNodeHandlerServiceServer::new(Handler::new(self.clone()));
                server
                    .add_service(StreamingNodeManagerServiceServer::new(Orders::new(self.clone())))
                    .add_service(StreamingNodeStateServiceServer::new(component.clone()))
                    .add_service(handler.max_decoding_message_size(MESSAGE_BYTES_MAX))
                    // It serves reads too, and reports as a query node.
                    .add_service(QueryNodeServer::new(component))
            }
            // Milvus' REST API comes to proxies too.
            Role::Proxy => server.accept_http1(true).add_routes(proxy::routes(&self)),
            _ => server.add_service(QueryNodeServer::new(component)),
        };
        let connections = wire::incoming(listener, self.current.subscribe(), self.recording.clone(), self.tls.clone());
        serving.serve_with_incoming(connections).await
    }

    /// It is known to the coordinator under this id.
    pub fn begin_life(&self, server_id: i64) {
        if self.channels().is_some_and(|channels| channels.server_id() == server_id) {
            return;
        }
        self.end_life();
        tracing::info!(node = self.number, server_id, address = %self.address, "registered");
        self.life.send_replace(Some(Arc::new(Channels::new(server_id))));
    }

    /// It crashed, left, or knows that it was declared dead: whatever it had is others'.
    pub fn end_life(&self) {
        if let Some(channels) = self.life.send_replace(None) {
            channels.end();
        }
        let (reads, _) = std::mem::take(&mut *self.held.lock());
        reads.end();
        self.caches.clear();
    }
}
