//! Receives forwarded calls on the peer listener, and restores their stamp: the request id, caller and deadline. It
//! never forwards a call again, so a call takes at most one hop.

use std::sync::Arc;

use http::{Request, Response};
use roost_raft::network::proto::peer_server::SERVICE_NAME as RAFT;
use tokio::runtime::Handle;
use tonic::body::Body;

use super::{Dispatch, HttpService, Middleware, call_local};
use crate::call::Call;
use crate::peers::CLUSTER_KEY;
use crate::raft_node::{RaftNode, RaftNodeError};
use crate::retry;

/// Reads the stamps of forwarded calls. Must be behind a [`super::ClusterSecretLayer`], because the stamps are trusted.
#[derive(Clone)]
pub struct ForwardedCallLayer {
    raft: Arc<dyn RaftNode>,
    runtime: Handle,
}

impl ForwardedCallLayer {
    /// Runs client calls on `runtime`. The peer listener's threads are reserved for Raft, so that load cannot delay it.
    pub fn new(raft: Arc<dyn RaftNode>, runtime: Handle) -> Self {
        ForwardedCallLayer { raft, runtime }
    }

    /// Attaches the stamp that the call carries. A call that a peer makes for itself has no stamp and needs none.
    fn attach_stamp(&self, request: &mut Request<Body>) -> Result<(), RaftNodeError> {
        let Some(stamp) = Call::from_headers(request.headers()) else { return Ok(()) };
        let cluster = request.headers().get(CLUSTER_KEY).map_or(&[][..], http::HeaderValue::as_bytes);
        if cluster != self.raft.cluster_id().as_bytes() {
            return Err(RaftNodeError::NotLeader);
        }
        request.extensions_mut().insert(stamp);
        Ok(())
    }
}

/// Returns whether this is one of Raft's own calls, the only ones that run on the listener's threads.
fn is_raft(path: &str) -> bool {
    let method = path.strip_prefix('/').and_then(|path| path.strip_prefix(RAFT));
    method.is_some_and(|rest| rest.starts_with('/'))
}

impl Middleware for ForwardedCallLayer {
    fn handle(&self, inner: &impl HttpService, mut request: Request<Body>) -> Dispatch {
        if is_raft(request.uri().path()) {
            return Dispatch::Pass(request);
        }
        if let Err(error) = self.attach_stamp(&mut request) {
            return Dispatch::Respond(Box::pin(std::future::ready(retry::to_status(&error).into_http())));
        }
        let task = AbortOnDrop(self.runtime.spawn(call_local(inner.clone(), request)));
        Dispatch::Respond(Box::pin(async move {
            let mut task = task;
            // The task panicked or the node is stopping, so the entry may or may not be in the Raft log.
            let aborted = |_| retry::to_status(&RaftNodeError::Unknown("the call was cut off".into())).into_http();
            (&mut task.0).await.unwrap_or_else(aborted)
        }))
    }
}

/// Cancels the call on its runtime when the caller disconnects.
struct AbortOnDrop(tokio::task::JoinHandle<Response<Body>>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::HeaderValue;
    use tower::ServiceExt;

    use super::*;
    use crate::testing::SoloRaftNode;

    /// Returns the name of the thread that executes the call.
    async fn thread(_: Request<Body>) -> Result<Response<Body>, Infallible> {
        let name = std::thread::current().name().unwrap_or_default().to_owned();
        let mut response = Response::new(Body::empty());
        response.headers_mut().insert("thread", HeaderValue::try_from(name).unwrap());
        Ok(response)
    }

    #[test]
    fn only_raft_itself_runs_on_its_threads() {
        let clients =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name("clients").build().unwrap();
        let raft = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let layer = ForwardedCallLayer::new(SoloRaftNode::new(), clients.handle().clone());
        let service = layer.wrap(tower::service_fn(thread));
        let ran_on_clients = |path: &str| {
            let request = Request::builder().uri(path).body(Body::empty()).unwrap();
            let response = raft.block_on(service.clone().oneshot(request)).unwrap();
            response.headers()["thread"] == "clients"
        };
        assert!(!ran_on_clients("/roost.peer.v1.Peer/Vote"));
        for path in
            ["/milvus.proto.milvus.MilvusService/Insert", "/roost.tso.v1.Timestamp/Clock", "/roost.peer.v1.Peers/Vote"]
        {
            assert!(ran_on_clients(path), "{path}");
        }
    }
}
