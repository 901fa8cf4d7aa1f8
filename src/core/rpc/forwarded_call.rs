//! The peer listener's side of forwarding. It reads the stamp of a call that another node forwarded. It never forwards
//! a call again, so a call takes one hop at most.

use std::sync::Arc;

use http::{Request, Response};
use roost_raft::network::proto::peer_server::SERVICE_NAME as RAFT;
use tokio::runtime::Handle;
use tonic::body::Body;

use super::{Handling, HttpService, Middleware, local};
use crate::cluster::call::Call;
use crate::cluster::peers::CLUSTER;
use crate::cluster::replica::{self, Replica};
use crate::cluster::retry;

/// Reads the stamps of forwarded calls. Must be behind a [`super::ClusterSecretLayer`], because the stamps are trusted.
#[derive(Clone)]
pub struct ForwardedCallLayer {
    replica: Arc<dyn Replica>,
    runtime: Handle,
}

impl ForwardedCallLayer {
    /// Runs calls of clients on `runtime`. The peer listener's own threads are for Raft, which no load may delay.
    pub fn new(replica: Arc<dyn Replica>, runtime: Handle) -> Self {
        ForwardedCallLayer { replica, runtime }
    }

    /// Attaches the stamp that the call carries. A call that a peer makes for itself has no stamp and needs none.
    fn attach_stamp(&self, request: &mut Request<Body>) -> Result<(), replica::Error> {
        let Some(stamp) = Call::read(request.headers()) else { return Ok(()) };
        let cluster = request.headers().get(CLUSTER).map_or(&[][..], http::HeaderValue::as_bytes);
        if cluster != self.replica.cluster_id().as_bytes() {
            return Err(replica::Error::NotLeader);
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
    fn handle(&self, inner: &impl HttpService, mut request: Request<Body>) -> Handling {
        if is_raft(request.uri().path()) {
            return Handling::Pass(request);
        }
        if let Err(elsewhere) = self.attach_stamp(&mut request) {
            return Handling::Answer(Box::pin(std::future::ready(retry::status(&elsewhere).into_http())));
        }
        let running = CutOff(self.runtime.spawn(local(inner.clone(), request)));
        Handling::Answer(Box::pin(async move {
            let mut running = running;
            // The task panicked, or the node is stopping. The log may have the entry.
            let broken = |_| retry::status(&replica::Error::Unknown("the call was cut off".into())).into_http();
            (&mut running.0).await.unwrap_or_else(broken)
        }))
    }
}

/// Cancels the call on its runtime when the caller disconnects.
struct CutOff(tokio::task::JoinHandle<Response<Body>>);

impl Drop for CutOff {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use std::convert::Infallible;

    use tower::ServiceExt;

    use super::*;
    use crate::testing::SoloReplica;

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
        let layer = ForwardedCallLayer::new(SoloReplica::new(), clients.handle().clone());
        let service = layer.around(tower::service_fn(thread));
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
