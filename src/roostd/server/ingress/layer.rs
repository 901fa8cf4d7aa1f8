//! The middleware that runs a listener's calls through the ingress, and the peer listener's through its import gate.

use std::sync::Arc;

use http::{Request, Response};
use roost_cluster::rpc::{Dispatch, HttpService, Middleware, call_local};
use roost_milvus::access::AuthenticatedOperator;
use roost_platform::trace;
use tonic::body::Body;

use super::active_call::ListenerKind;
use super::import_gate::ALLOWED_PREFIXES;
use super::methods::MethodInfo;
use super::reply_status::grpc_code;
use super::rest;
use super::state::Ingress;
use crate::monitor::calls::CallRecord;

/// The layer of the client and internal listeners.
#[derive(Clone)]
pub struct IngressLayer {
    pub ingress: Arc<Ingress>,
    pub side: ListenerKind,
}

impl Middleware for IngressLayer {
    fn handle(&self, inner: &impl HttpService, mut request: Request<Body>) -> Dispatch {
        let IngressLayer { ingress, side } = self.clone();
        let inner = inner.clone();
        let method = ingress.method(side, request.uri().path());
        let (tracker, timeline) = ingress.start_record(side, method, &mut request);
        Dispatch::Respond(Box::pin(trace::scope(timeline, async move {
            let record = tracker.as_ref().map(|tracker| &tracker.record);
            let response = ingress.handle_call(side, inner, request, method, record).await;
            match tracker {
                Some(tracker) => tracker.track_response(response),
                None => response,
            }
        })))
    }
}

impl Ingress {
    async fn handle_call(
        &self,
        side: ListenerKind,
        inner: impl HttpService,
        mut request: Request<Body>,
        method: Option<MethodInfo>,
        record: Option<&CallRecord>,
    ) -> Response<Body> {
        let uri = request.uri().clone();
        if !self.is_forwarded(uri.path(), None)
            && let Some(error) = self.check_import_gate(uri.path()).await
        {
            return error;
        }
        let operator = request.extensions().get::<AuthenticatedOperator>().cloned();
        if let Some(operator) = &operator {
            // Boxed, so that the futures of all other calls stay small.
            request = match Box::pin(self.authorize_operator(operator, request)).await {
                Ok(request) => request,
                Err(error) => return error.into_http(),
            };
        }
        let response = self.serve(side, inner, request, method, record).await;
        let response = Ingress::recheck_operator(operator.as_ref(), method, response);
        let response = self.end_on_detach(method, self.end_on_revocation(operator, uri.path(), response));
        if self.is_forwarded(uri.path(), Some(&response)) {
            return trailers_only_on_error(response);
        }
        // Check again, because a lagging node may have learned of an import at the call's read barrier.
        trailers_only_on_error(self.check_import_gate(uri.path()).await.unwrap_or(response))
    }

    fn is_forwarded(&self, path: &str, response: Option<&Response<Body>>) -> bool {
        self.import_gate.is_forwarding() && roost_live_move::passes_gate(path, response)
    }

    /// Returns an error response if the gate blocks this call.
    async fn check_import_gate(&self, path: &str) -> Option<Response<Body>> {
        if !self.import_gate.is_closed() || ALLOWED_PREFIXES.iter().any(|prefix| path.starts_with(prefix)) {
            return None;
        }
        let method = self.methods.get(path);
        // Probes, reflection and Raft RPCs are not in the method table, and always pass.
        if method.is_none() && !rest::is_rest_path(path) {
            return None;
        }
        // Boxed, so that the futures of all other calls stay small.
        let rejection = Box::pin(self.import_gate.rejection()).await?;
        Some(match method {
            Some(method) if method.client_streaming || method.server_streaming => rejection.to_tonic().into_http(),
            Some(method) => method.reject(&rejection),
            None => rest::reject(&rejection),
        })
    }
}

/// The gate of the peer listener. A follower that has not heard of the import yet still forwards calls.
#[derive(Clone)]
pub struct PeerGateLayer(pub Arc<Ingress>);

impl Middleware for PeerGateLayer {
    fn handle(&self, inner: &impl HttpService, request: Request<Body>) -> Dispatch {
        if !self.0.import_gate.is_closed() {
            return Dispatch::Pass(request);
        }
        let ingress = self.0.clone();
        let inner = inner.clone();
        Dispatch::Respond(Box::pin(async move {
            let uri = request.uri().clone();
            match ingress.check_import_gate(uri.path()).await {
                Some(response) => response,
                None => call_local(inner, request).await,
            }
        }))
    }
}

/// A reply with a gRPC error in its headers must end there, or clients lose the status. A buffered or wrapped body does
/// not report that it is empty, and would be sent as an extra frame.
fn trailers_only_on_error(response: Response<Body>) -> Response<Body> {
    if grpc_code(response.headers()) == 0 { response } else { response.map(|_| Body::empty()) }
}
