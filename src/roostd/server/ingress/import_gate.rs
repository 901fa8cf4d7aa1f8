//! Keeps calls out while an import from Milvus is open, because the state is incomplete, and after an export, because
//! it is Milvus' then. At all other times a call costs the read of one flag. `apply` has a gate of its own.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http::{Request, Response};
use roost_core::cluster::replica::{Change, Replica};
use roost_core::error::Rejection;
use roost_core::pb::migration::Import;
use roost_core::rpc::{Handling, HttpService, Middleware, local};
use roost_core::state::migration;
use tokio::sync::watch;
use tonic::body::Body;

use super::dispatch::Ingress;
use super::rest;

/// The beginnings of the paths that are served during an import. Operators and the nodes themselves need them, and they
/// return none of the imported rows.
pub(in crate::server) const ADMITTED: [&str; 11] = [
    "/roost.migration.v1.Migration/",
    "/roost.admin.v1.Admin/",
    "/roost.monitor.v1.Monitor/",
    "/roost.settings.v1.Settings/",
    "/roost.calls.v1.Calls/",
    "/roost.access.v1.Logins/",
    "/roost.access.v1.Operators/",
    "/roost.relay.v1.Relay/",
    "/roost.tso.v1.Timestamp/Clock",
    "/milvus.proto.milvus.MilvusService/CheckHealth",
    "/milvus.proto.rootcoord.RootCoord/CheckHealth",
];
/// How long a call at the closed gate waits for this node to catch up with the leader.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);

/// Changes when an import begins and when it ends, even if a snapshot brings both at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stage {
    pub is_importing: bool,
    since_ms: u64,
}

/// What one node knows about the import.
pub struct ImportGate {
    replica: Arc<dyn Replica>,
    /// A copy of `Stage::is_importing` that needs no lock.
    is_closed: AtomicBool,
    stage: watch::Sender<Stage>,
}

impl ImportGate {
    pub(super) fn new(replica: Arc<dyn Replica>) -> Arc<Self> {
        let gate = ImportGate { replica, is_closed: AtomicBool::new(false), stage: watch::Sender::default() };
        gate.refresh();
        Arc::new(gate)
    }

    pub fn stage(&self) -> watch::Receiver<Stage> {
        self.stage.subscribe()
    }

    /// Follows the state. Never returns.
    pub async fn follow(self: Arc<Self>) {
        let mut changes = self.replica.changes();
        loop {
            self.refresh();
            // Both ends of an import are resets.
            while !matches!(changes.next().await, Change::Reset) {}
        }
    }

    fn refresh(&self) {
        // A node that cannot read its tables stops.
        let Ok(import) = self.import() else { return };
        let now = Stage { is_importing: import.is_closed(), since_ms: import.began_ms.max(import.ended_ms) };
        self.is_closed.store(now.is_importing, Ordering::Release);
        self.stage.send_if_modified(|stage| std::mem::replace(stage, now) != now);
    }

    fn import(&self) -> io::Result<Import> {
        migration::import(self.replica.view()?.as_ref())
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Returns `None` if the import has ended. A caller that has been told so must find every node serving.
    async fn rejection(&self) -> Option<Rejection> {
        // Without a leader, this node's own state decides.
        let _ = self.replica.read_barrier(Instant::now() + CATCH_UP_WAIT).await;
        match self.import() {
            Ok(import) => import.is_closed().then(|| import.not_ready()),
            Err(error) => Some(Rejection::Internal { detail: format!("cannot read the tables: {error}") }),
        }
    }
}

impl Ingress {
    /// Returns the answer to a call that the gate keeps out.
    pub(super) async fn kept_out(&self, path: &str) -> Option<Response<Body>> {
        if !self.import_gate.is_closed() || ADMITTED.iter().any(|start| path.starts_with(start)) {
            return None;
        }
        let method = self.methods.get(path);
        // Probes, reflection and Raft's calls have no methods either.
        if method.is_none() && !rest::is_path(path) {
            return None;
        }
        // Boxed, so that the futures of all other calls stay small.
        let rejection = Box::pin(self.import_gate.rejection()).await?;
        Some(match method {
            Some(method) if method.client_streaming || method.server_streaming => rejection.to_tonic().into_http(),
            Some(method) => method.refuse(&rejection),
            None => rest::refused(&rejection),
        })
    }
}

/// The gate of the peer listener. A follower that has not heard of the import yet still forwards calls.
#[derive(Clone)]
pub struct PeerGateLayer(pub Arc<Ingress>);

impl Middleware for PeerGateLayer {
    fn handle(&self, inner: &impl HttpService, request: Request<Body>) -> Handling {
        if !self.0.import_gate.is_closed() {
            return Handling::Pass(request);
        }
        let (ingress, inner) = (self.0.clone(), inner.clone());
        Handling::Answer(Box::pin(async move {
            let uri = request.uri().clone();
            match ingress.kept_out(uri.path()).await {
                Some(refusal) => refusal,
                None => local(inner, request).await,
            }
        }))
    }
}
