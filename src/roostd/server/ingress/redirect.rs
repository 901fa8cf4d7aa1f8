//! Sends Milvus' processes to another node while this one cannot confirm a read, whatever the cause. The others may
//! have a leader.
//!
//! Milvus repeats a call on the same connection after a reply with an error code, and after a missed deadline. Only an
//! error of gRPC makes it look up the coordinator again. It does that with etcd's client for Go, which also watches the
//! coordinator's session. So the calls of both clients must end soon, with the errors on which they move.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response};
use roost_raft::mutation;
use tonic::Status;
use tonic::body::Body;

use super::dispatch::{Ingress, Side};

/// How long a call may wait for the quorum. Clients repeat a call at once, and etcd's gives up after 100 attempts. So
/// this also makes it outlast 20 s in which no node has a quorum.
pub(super) const QUORUM_WAIT: Duration = Duration::from_millis(200);

/// Among etcd's clients, only that for Go sends this metadata.
const GO_CLIENT: &str = "client-api-version";
/// Its services that need a quorum. The others answer about this node.
const ETCD_SERVICES: [&str; 3] = ["/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Watch/"];

/// Whether this is a call of Milvus' processes to their coordinator.
pub(super) fn is_coordinator_call(side: Side, request: &Parts) -> bool {
    side == Side::Internal && request.uri.path().starts_with("/milvus.proto.") && !mutation::active("keep-callers")
}

/// Whether etcd's client for Go makes this call, and can make it at another endpoint.
pub(super) fn is_movable_etcd_call(request: &Request<Body>) -> bool {
    let path = request.uri().path();
    request.headers().contains_key(GO_CLIENT)
        && ETCD_SERVICES.iter().any(|service| path.starts_with(service))
        && !mutation::active("keep-callers")
}

pub(super) fn to_another_coordinator() -> Response<Body> {
    Status::unavailable("this node reaches no leader with a quorum; use another node").into_http()
}

impl Ingress {
    pub(super) fn is_cut_off(&self) -> bool {
        self.health().is_some_and(|health| health.is_cut_off())
    }

    /// For a call that has had no effect yet.
    pub(super) async fn stays_cut_off(&self) -> bool {
        if self.is_cut_off() {
            tokio::time::sleep(QUORUM_WAIT).await;
            return self.is_cut_off();
        }
        false
    }

    /// Returns `None` if this node is cut off before `call` is answered.
    pub(super) async fn unless_cut_off<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        let cut_off = async {
            tokio::time::sleep(QUORUM_WAIT).await;
            self.until_cut_off().await;
        };
        tokio::select! {
            biased;
            answer = call => Some(answer),
            () = cut_off => None,
        }
    }

    /// Does the same for a write. A long one keeps reads waiting too, so it ends only if no leader answers.
    pub(super) async fn unless_leaderless<T>(&self, write: impl Future<Output = T>) -> Option<T> {
        let Some(health) = self.health() else { return Some(write.await) };
        tokio::select! {
            biased;
            answer = write => Some(answer),
            () = health.until_leaderless() => None,
        }
    }

    pub(super) fn until_cut_off(&self) -> BoxFuture<'static, ()> {
        self.health().map_or_else(|| std::future::pending().boxed(), |health| health.until_cut_off().boxed())
    }
}
