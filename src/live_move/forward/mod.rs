//! Passes the etcd API to the old etcd while a move is open.
//!
//! No answer of the old etcd reaches its caller before a read barrier has shown that it still counts. So the cut need
//! not wait for every node, and a node that is cut off acknowledges no write and renews no lease that the copy lacks.

mod keep_alive;
pub(crate) mod methods;
mod stream;
mod unary;
mod watch;

use std::sync::Arc;

use http::{Request, Response};
use roost_cluster::rpc::{Dispatch, HttpService, Middleware};
use tonic::Status;
use tonic::body::Body;

use crate::node_state::NodeState;

/// Marks the responses of this layer.
#[derive(Clone, Copy)]
struct Forwarded;

/// Stands between the ingress of the client listener and its services.
#[derive(Clone)]
pub struct ForwardLayer(pub(crate) Arc<NodeState>);

impl Middleware for ForwardLayer {
    fn handle(&self, inner: &impl HttpService, request: Request<Body>) -> Dispatch {
        let path = self.0.is_forwarding().then(|| methods::forwarded(request.uri().path())).flatten();
        let Some(path) = path else { return Dispatch::Pass(request) };
        let state = self.0.clone();
        let inner = inner.clone();
        Dispatch::Respond(Box::pin(async move {
            let mut response = match path {
                methods::WATCH => stream::serve(state, request, watch::forward).await,
                methods::KEEP_ALIVE => stream::serve(state, request, keep_alive::forward).await,
                _ => unary::serve(&state, inner, path, request).await.unwrap_or_else(Status::into_http),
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
