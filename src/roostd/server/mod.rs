//! The Roost server. It mounts the services on their listeners, runs the leader tasks, and shuts down gracefully.
//!
//! | listener | who calls               | guard                      | services                                 |
//! |----------|-------------------------|----------------------------|------------------------------------------|
//! | client   | Milvus clients          | users' passwords, if set   | MilvusService                            |
//! | client   | etcd clients, if set    | secret, if required        | the etcd v3 API                          |
//! | internal | Milvus nodes, roostctl  | secret, or an operator     | RootCoord, StreamingCoord, Timestamp,    |
//! |          |                         |                            | Access, Catalog, Session, Streaming,     |
//! |          |                         |                            | Admin, DataCoord, QueryCoord, Data,      |
//! |          |                         |                            | Migration                                |
//! | peer     | the other nodes         | secret                     | Raft, and all of the above, forwarded    |
//! | http     | monitoring              | none                       | metrics and probes                       |
//! | http     | Milvus' tools           | secret, or an operator     | the routes below `/management`           |
//! | http     | operators' browsers     | secret, or an operator     | the console at `/webui`                  |
//!
//! The client and internal listeners also serve gRPC health and reflection. The secret is required on non-loopback
//! addresses, and also on loopback if user authorization is enabled.

mod admission;
mod ceiling_service;
mod components;
mod config_command;
mod console;
mod etcd;
mod exposition;
pub mod healing;
mod http;
pub mod ingress;
mod listener;
mod management;
mod migration;
mod node;
mod operator_service;
mod peer_link;
mod process;
mod services;
mod startup;
#[cfg(test)]
mod tests;
mod url_authority;
mod watchdog;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use ingress::{IngressLayer, JsonGateway, JsonLayer, ListenerKind, PeerGateLayer, PeerTimingLayer, RevocationLayer};
use listener::{ListenerPort, PeerLayer, TrafficCounters};
use roost_cluster::rpc::{ForwardedCallLayer, Middleware};
use roost_config::ListenConfig;
use roost_etcd::access::EtcdGuard;
use roost_platform::process::metrics::Metrics;
use roost_platform::process::series::on_scrape;
use roost_platform::process::shutdown::{self, Shutdown};
use roost_platform::process::supervisor;
use roost_platform::tls::TlsLinks;
use roost_raft::network::AppendService;
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, JoinSet};
use tonic::service::Routes;

pub use etcd::EtcdSettings;
pub use listener::PortListener;
pub use node::ServerNode;
pub use process::{main, main_with};
pub use roost_streamingcoord::Extensions;

use std::time::Duration;

use crate::budget::MemoryBudget;
use crate::gateway::management::InternalService;
use crate::limits;

/// How long a stopping node tries to transfer its leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot listen on {address} (listen.{key}): {source}")]
    Bind { key: &'static str, address: SocketAddr, source: io::Error },
    #[error("the compiled descriptors cannot be decoded: {0}")]
    Decode(#[from] prost::DecodeError),
    #[error("the compiled descriptors are damaged: {0}")]
    Descriptors(#[from] prost_reflect::DescriptorError),
    /// The Raft node cannot continue: its disk failed, or the cluster made this node stop.
    #[error("this node has stopped itself: {0}")]
    Fatal(String),
}

/// The sockets of a node, which are bound before anything else is started.
pub struct Listeners {
    pub client: PortListener,
    pub internal: PortListener,
    pub peer: PortListener,
    pub http: PortListener,
}

impl Listeners {
    pub async fn bind(listen: &ListenConfig, budget: &Arc<MemoryBudget>) -> Result<Self, ServerError> {
        Ok(Listeners {
            client: bind(ListenerPort::Client, listen.client, budget).await?,
            internal: bind(ListenerPort::Internal, listen.internal, budget).await?,
            peer: bind(ListenerPort::Peer, listen.peer, budget).await?,
            http: bind(ListenerPort::Http, listen.http, budget).await?,
        })
    }

    fn with_tls(self, tls: &TlsLinks) -> Self {
        Listeners {
            client: self.client.with_tls(tls.client.acceptor.clone()),
            internal: self.internal.with_tls(tls.internal.acceptor.clone()),
            peer: self.peer.with_tls(tls.peer.acceptor.clone()),
            http: self.http.with_tls(tls.http.acceptor.clone()),
        }
    }

    fn with_metrics(self, metrics: &Metrics) -> Self {
        let budget = self.client.budget.clone();
        metrics.register(|registry| on_scrape(registry, move || budget.series()));
        let counters =
            |name| TrafficCounters { received: metrics.received_bytes(name), sent: metrics.sent_bytes(name) };
        Listeners {
            client: self.client.with_counters(counters("client")),
            internal: self.internal.with_counters(counters("internal")),
            peer: self.peer.with_counters(counters("peer")),
            http: self.http.with_counters(counters("http")),
        }
    }
}

async fn bind(
    port: ListenerPort,
    address: SocketAddr,
    budget: &Arc<MemoryBudget>,
) -> Result<PortListener, ServerError> {
    PortListener::bind(port, address, budget).await.map_err(|source| ServerError::Bind {
        key: port.name(),
        address,
        source,
    })
}

/// Raft's services on the peer listener.
pub struct RaftServices {
    pub routes: Routes,
    pub appends: AppendService,
}

/// Serves until `shutdown` is requested or the Raft node fails. Peers are served on `raft_runtime`, isolated from
/// client load.
pub async fn run(
    node: ServerNode,
    listeners: Listeners,
    raft_services: RaftServices,
    raft_runtime: &Handle,
    shutdown: &Shutdown,
) -> Result<(), ServerError> {
    let listeners = listeners.with_metrics(&node.services.metrics);
    let raft = node.services.raft.clone();
    let stop_calls = node.stop_calls.clone();
    let call_shutdown = node.call_shutdown.clone();
    let (stop_peers, peer_shutdown) = shutdown::channel();
    let ingress = |side| IngressLayer { ingress: node.ingress.clone(), side };
    let (health, health_task) = services::health(&node);
    let mut components: JoinSet<_> =
        node.components.iter().map(|component| component.serve(call_shutdown.clone())).collect();

    let client = services::client(&node, health.clone());
    let guard = node.etcd.api.as_ref().map(|etcd| etcd.guard().clone());
    // The ingress allows HTTP/1 only for Milvus' REST API and etcd's HTTP endpoints.
    let json = guard.clone().map(|guard| JsonGateway::new(node.ingress.clone(), guard)).transpose()?;
    // A move cannot begin without the etcd API.
    let forward = node.live_move.layer(guard.unwrap_or_else(EtcdGuard::open));
    let client = JsonLayer(json).wrap(ingress(ListenerKind::Client).wrap(forward.wrap(client.prepare())));
    let client = tokio::spawn(listeners.client.serve(client, stopped(&call_shutdown)));

    let internal = ingress(ListenerKind::Internal).wrap(services::internal(&node, health).prepare());
    let in_process = InternalService::new(internal.clone());
    let operator_routes = management::router(&node, in_process.clone()).merge(console::router(&node, in_process));
    let revocation = RevocationLayer(node.ingress.clone());
    let internal = node.internal_secret.clone().wrap(node.target_check.clone().wrap(revocation.clone().wrap(internal)));
    let internal = node.operators.clone().wrap(internal);
    let internal = tokio::spawn(listeners.internal.serve(internal, stopped(&call_shutdown)));

    let peer = PeerGateLayer(node.ingress.clone()).wrap(services::peer(&node, raft_services.routes).prepare());
    let peer = PeerTimingLayer(node.ingress.clone()).wrap(revocation.wrap(peer));
    let peer = ForwardedCallLayer::new(raft.clone(), Handle::current()).wrap(peer);
    let peer = node.peer_secret.clone().wrap(PeerLayer.wrap(peer));
    let appends = peer_link::end_with_secret(raft_services.appends, node.services.keyring.clone());
    let peer = tokio::spawn(listeners.peer.for_raft(raft_runtime, appends).serve(peer, stopped(&peer_shutdown)));

    let router = http::router(&node).merge(operator_routes);
    let http = tokio::spawn(listeners.http.serve(Routes::from(router).prepare(), stopped(&peer_shutdown)));
    let tasks = tokio::spawn(migration::run_tasks(&node));

    let outcome = tokio::select! {
        () = stop_requested(shutdown) => Ok(()),
        reason = raft.wait_failed() => Err(ServerError::Fatal(reason)),
    };
    supervisor::notify("STOPPING=1");
    node.services.health.set_stopping();
    if outcome.is_ok() {
        // Leadership is transferred first, so that remaining callers are sent to the next leader.
        let _ = tokio::time::timeout(TRANSFER_TIMEOUT, raft.transfer_leadership()).await;
        stop_calls.fire("shutdown");
        tokio::join!(drain("client", client), drain("internal", internal));
        raft.close().await;
    }
    // Peers keep their connections open forever, so waiting for them is useless.
    stop_calls.fire("stopped");
    stop_peers.fire("stopped");
    components.abort_all();
    for task in [tasks.abort_handle(), health_task.abort_handle(), http.abort_handle(), peer.abort_handle()] {
        task.abort();
    }
    outcome
}

async fn stop_requested(shutdown: &Shutdown) {
    let reason = shutdown.requested().await;
    tracing::info!(reason, "shutting down");
    roost_platform::process::telemetry::set_stopping();
}

fn stopped(shutdown: &Shutdown) -> impl Future<Output = ()> + Send + 'static {
    let shutdown = shutdown.clone();
    async move {
        shutdown.requested().await;
    }
}

/// Waits a limited time for open calls to finish.
async fn drain(listener: &'static str, mut task: JoinHandle<()>) {
    match tokio::time::timeout(limits::DRAIN_TIMEOUT, &mut task).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::error!(listener, %error, "listener task failed"),
        Err(_) => {
            tracing::info!(listener, "some calls did not finish in time");
            task.abort();
        }
    }
}
