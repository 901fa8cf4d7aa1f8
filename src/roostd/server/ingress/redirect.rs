//! Makes Milvus processes fail over to another node while this one is isolated, that is, unable to confirm a read for
//! any reason. The other nodes may still have a leader.
//!
//! After a Milvus error code or a timeout, Milvus retries on the same connection. Only a gRPC error makes it look up
//! the coordinator again, through the Go etcd client, which also watches the coordinator's session. Calls from both
//! clients must therefore fail fast, with the errors that trigger their failover.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response};
use roost_raft::injected_bug;
use tonic::Status;
use tonic::body::Body;

use super::active_call::ListenerKind;
use super::state::Ingress;

/// How long a call waits for a quorum. Clients retry immediately, and the etcd client stops after 100 attempts, so this
/// delay also lets it survive 20 s without a quorum on any node.
pub(super) const QUORUM_TIMEOUT: Duration = Duration::from_millis(200);

/// Only the Go etcd client sends this header.
const GO_CLIENT_HEADER: &str = "client-api-version";
/// The etcd services that need a quorum. The others report on the local node.
const ETCD_SERVICES: [&str; 3] = ["/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Watch/"];

/// Whether this is a call of Milvus' processes to their coordinator.
pub(super) fn is_coordinator_call(side: ListenerKind, request: &Parts) -> bool {
    side == ListenerKind::Internal
        && request.uri.path().starts_with("/milvus.proto.")
        && !injected_bug::is_active("keep-callers")
}

/// Whether the call comes from the Go etcd client and can be retried on another endpoint.
pub(super) fn can_etcd_call_fail_over(request: &Request<Body>) -> bool {
    let path = request.uri().path();
    request.headers().contains_key(GO_CLIENT_HEADER)
        && ETCD_SERVICES.iter().any(|service| path.starts_with(service))
        && !injected_bug::is_active("keep-callers")
}

pub(super) fn failover_response() -> Response<Body> {
    Status::unavailable("this node reaches no leader with a quorum; use another node").into_http()
}

impl Ingress {
    pub(super) fn is_isolated(&self) -> bool {
        self.health().is_some_and(|health| health.is_isolated())
    }

    /// Whether this node is still isolated after a short wait. Use it only before the call has had any effect.
    pub(super) async fn stays_isolated(&self) -> bool {
        if self.is_isolated() {
            tokio::time::sleep(QUORUM_TIMEOUT).await;
            return self.is_isolated();
        }
        false
    }

    /// Returns `None` if this node becomes isolated before `call` completes.
    pub(super) async fn unless_isolated<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        let isolated = async {
            tokio::time::sleep(QUORUM_TIMEOUT).await;
            self.until_isolated().await;
        };
        tokio::select! {
            biased;
            reply = call => Some(reply),
            () = isolated => None,
        }
    }

    /// Like `unless_isolated`, for writes. A slow write also stalls reads, so cancel it only if no leader responds.
    pub(super) async fn unless_leaderless<T>(&self, write: impl Future<Output = T>) -> Option<T> {
        let Some(health) = self.health() else { return Some(write.await) };
        tokio::select! {
            biased;
            reply = write => Some(reply),
            () = health.until_leaderless() => None,
        }
    }

    pub(super) fn until_isolated(&self) -> BoxFuture<'static, ()> {
        self.health().map_or_else(|| std::future::pending().boxed(), |health| health.until_isolated().boxed())
    }
}
