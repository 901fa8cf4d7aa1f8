//! One node. This module puts the services on their listeners, runs the leader's tasks, and shuts down gracefully.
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
//! | http     | Milvus' tools           | trusted network, or secret | the routes below `/management`           |
//! | http     | operators' browsers     | secret, or an operator     | the console at `/webui`                  |
//!
//! The first two also serve gRPC health and reflection. The secret is required beyond loopback, and with users on
//! loopback too.

mod admission;
mod authority;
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
mod process;
mod services;
mod startup;
#[cfg(test)]
mod tests;
mod watchdog;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use roost_core::config::Listen;
use roost_core::process::metrics::Metrics;
use roost_core::process::series::on_scrape;
use roost_core::process::shutdown::{self, Shutdown};
use roost_core::process::supervisor;
use roost_core::rpc::{ForwardedCallLayer, Middleware};
use roost_core::tls::Links;
use roost_raft::network::AppendService;
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, JoinSet};
use tonic::service::Routes;

use ingress::{IngressLayer, JsonGateway, JsonLayer, PeerGateLayer, PeerTimingLayer, Side};
use listener::{PeerLayer, Port, TrafficCounters};

pub use etcd::EtcdSettings;
pub use listener::Listener;
pub use node::Node;
pub use process::{main, main_with};
pub use roost_streamingcoord::Extensions;

use std::time::Duration;

use crate::budget::Budget;
use crate::gateway::management::Internal;
use crate::limits;

/// How long a stopping node tries to transfer its leadership.
const TRANSFER_WAIT: Duration = Duration::from_secs(2);

/// Why the node could not continue.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot listen on {address} (listen.{key}): {source}")]
    Bind { key: &'static str, address: SocketAddr, source: io::Error },
    #[error("the compiled descriptors cannot be decoded: {0}")]
    Decode(#[from] prost::DecodeError),
    #[error("the compiled descriptors are damaged: {0}")]
    Descriptors(#[from] prost_reflect::DescriptorError),
    /// The replica cannot continue: its disk failed, or the cluster made this node stop.
    #[error("this node has stopped itself: {0}")]
    Fatal(String),
}

/// The sockets of a node, which are bound before anything else is started.
pub struct Listeners {
    pub client: Listener,
    pub internal: Listener,
    pub peer: Listener,
    pub http: Listener,
}

impl Listeners {
    pub async fn bind(listen: &Listen, budget: &Arc<Budget>) -> Result<Self, Error> {
        Ok(Listeners {
            client: bind(Port::Client, listen.client, budget).await?,
            internal: bind(Port::Internal, listen.internal, budget).await?,
            peer: bind(Port::Peer, listen.peer, budget).await?,
            http: bind(Port::Http, listen.http, budget).await?,
        })
    }

    fn secured(self, tls: &Links) -> Self {
        Listeners {
            client: self.client.secured(tls.client.acceptor.clone()),
            internal: self.internal.secured(tls.internal.acceptor.clone()),
            peer: self.peer.secured(tls.peer.acceptor.clone()),
            http: self.http.secured(tls.http.acceptor.clone()),
        }
    }

    fn counted(self, metrics: &Metrics) -> Self {
        let budget = self.client.budget.clone();
        metrics.register(|registry| on_scrape(registry, move || budget.series()));
        let counters = |name| TrafficCounters { received: metrics.received(name), sent: metrics.sent(name) };
        Listeners {
            client: self.client.counted(counters("client")),
            internal: self.internal.counted(counters("internal")),
            peer: self.peer.counted(counters("peer")),
            http: self.http.counted(counters("http")),
        }
    }
}

async fn bind(port: Port, address: SocketAddr, budget: &Arc<Budget>) -> Result<Listener, Error> {
    Listener::bind(port, address, budget).await.map_err(|source| Error::Bind { key: port.name(), address, source })
}

/// Raft's services on the peer listener.
pub struct RaftServices {
    pub calls: Routes,
    pub appends: AppendService,
}

/// Serves until `shutdown` is requested or the replica fails. Peers are served on `raft_runtime`, separate from
/// client load.
pub async fn run(
    node: Node,
    listeners: Listeners,
    raft: RaftServices,
    raft_runtime: &Handle,
    shutdown: &Shutdown,
) -> Result<(), Error> {
    let listeners = listeners.counted(&node.services.metrics);
    let replica = node.services.replica.clone();
    let (stop_calls, calls_stop) = (node.stop_calls.clone(), node.calls_stop.clone());
    let (stop_peers, peers_stop) = shutdown::channel();
    let ingress = |side| IngressLayer { ingress: node.ingress.clone(), side };
    let (health, health_task) = services::health(&node);
    let mut components: JoinSet<_> = node.components.iter().map(|part| part.serve(calls_stop.clone())).collect();

    let client = services::client(&node, health.clone());
    // HTTP/1 is for Milvus' REST API, and for what etcd serves by it. The ingress rejects it for everything else.
    let json =
        node.etcd.api.as_ref().map(|etcd| JsonGateway::new(node.ingress.clone(), etcd.guard().clone())).transpose()?;
    let client = JsonLayer(json).around(ingress(Side::Client).around(client.prepare()));
    let client = tokio::spawn(listeners.client.serve(client, stopped(&calls_stop)));

    let internal = ingress(Side::Internal).around(services::internal(&node, health).prepare());
    let in_process = Internal::new(internal.clone());
    let for_operators = management::router(&node, in_process.clone()).merge(console::router(&node, in_process));
    let internal = node.internal_secret.clone().around(node.addressee.clone().around(internal));
    let internal = node.operators.clone().around(internal);
    let internal = tokio::spawn(listeners.internal.serve(internal, stopped(&calls_stop)));

    let peer = PeerGateLayer(node.ingress.clone()).around(services::peer(&node, raft.calls).prepare());
    let peer = PeerTimingLayer(node.ingress.clone()).around(peer);
    let peer = ForwardedCallLayer::new(replica.clone(), Handle::current()).around(peer);
    let peer = node.peer_secret.clone().around(PeerLayer.around(peer));
    let peer = tokio::spawn(listeners.peer.for_raft(raft_runtime, raft.appends).serve(peer, stopped(&peers_stop)));

    let router = http::router(node.services.health.clone(), node.services.metrics.clone()).merge(for_operators);
    let http = tokio::spawn(listeners.http.serve(Routes::from(router).prepare(), stopped(&peers_stop)));
    let tasks = tokio::spawn(migration::run_tasks(&node));

    let outcome = tokio::select! {
        () = stop_requested(shutdown) => Ok(()),
        why = replica.failed() => Err(Error::Fatal(why)),
    };
    supervisor::notify("STOPPING=1");
    node.services.health.stopping();
    if outcome.is_ok() {
        // Leadership is transferred first, so that remaining callers are sent to the next leader.
        let _ = tokio::time::timeout(TRANSFER_WAIT, replica.hand_over()).await;
        stop_calls.fire("shutdown");
        tokio::join!(drain("client", client), drain("internal", internal));
        replica.close().await;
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
    roost_core::process::telemetry::stopping();
}

fn stopped(shutdown: &Shutdown) -> impl Future<Output = ()> + Send + 'static {
    let shutdown = shutdown.clone();
    async move {
        shutdown.requested().await;
    }
}

/// Waits a limited time for open calls to finish.
async fn drain<E: std::fmt::Display>(listener: &'static str, mut serving: JoinHandle<Result<(), E>>) {
    match tokio::time::timeout(limits::DRAIN_WAIT, &mut serving).await {
        Ok(Ok(Ok(()))) => {}
        Ok(Ok(Err(error))) => tracing::warn!(listener, %error, "listener failed"),
        Ok(Err(error)) => tracing::error!(listener, %error, "listener task failed"),
        Err(_) => {
            tracing::info!(listener, "some calls did not finish in time");
            serving.abort();
        }
    }
}
