//! Passes the etcd API to the old etcd while a move is open.
//!
//! Except for watches, no answer of the old etcd reaches its caller before a read barrier has shown that it still
//! counts. So the cut need not wait for every node: one that is cut off acknowledges no write and renews no lease.

mod keep_alive;
pub(crate) mod methods;
mod stream;
mod unary;
mod watch;

use std::sync::Arc;

use http::{Request, Response};
use roost_cluster::rpc::{Dispatch, HttpService, Middleware};
use roost_etcd::access::EtcdGuard;
use tonic::Status;
use tonic::body::Body;

use crate::node_state::NodeState;

/// A process that was down during the abort would find an empty etcd, and begin a new cluster on the same files.
const ABORTED: &str = "the move onto this Roost cluster was aborted: use the old etcd, or begin another move";

/// Marks the responses of this layer.
#[derive(Clone, Copy)]
struct Forwarded;

/// Stands between the ingress of the client listener and its services.
#[derive(Clone)]
pub struct ForwardLayer {
    pub(crate) state: Arc<NodeState>,
    pub(crate) guard: EtcdGuard,
}

impl Middleware for ForwardLayer {
    fn handle(&self, inner: &impl HttpService, request: Request<Body>) -> Dispatch {
        let is_forwarding = self.state.is_forwarding();
        let path =
            (is_forwarding || self.state.is_aborted()).then(|| methods::forwarded(request.uri().path())).flatten();
        let Some(path) = path else { return Dispatch::Pass(request) };
        if !is_forwarding {
            return Dispatch::Respond(Box::pin(async { Status::unavailable(ABORTED).into_http() }));
        }
        let ForwardLayer { state, guard } = self.clone();
        let inner = inner.clone();
        Dispatch::Respond(Box::pin(async move {
            let mut response = match path {
                methods::WATCH => stream::serve(state, request, watch::forward).await,
                methods::KEEP_ALIVE => stream::serve(state, request, keep_alive::forward).await,
                _ => unary::serve(&state, &guard, inner, path, request).await.unwrap_or_else(Status::into_http),
            };
            response.extensions_mut().insert(Forwarded);
            response
        }))
    }
}

/// Whether a call may pass the gate of imports during a move, before it runs or with its `response`. A node that has
/// not heard of the move yet reads its own empty key space, and that must not reach the caller.
pub fn passes_gate(path: &str, response: Option<&Response<Body>>) -> bool {
    let may_pass = |response: &Response<Body>| {
        response.extensions().get::<Forwarded>().is_some() || response.headers().contains_key(Status::GRPC_STATUS)
    };
    methods::LOCAL.contains(&path) || (methods::forwarded(path).is_some() && response.is_none_or(may_pass))
}
