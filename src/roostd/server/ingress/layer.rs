//! The ingress as a layer of a listener.

use std::sync::Arc;

use http::{Request, Response};
use roost_core::access::Operator;
use roost_core::rpc::{Handling, HttpService, Middleware};
use roost_core::trace;
use tonic::body::Body;

use super::dispatch::{Ingress, Side, grpc_code};
use super::methods::Method;
use crate::monitor::calls::Record;

/// The layer of the client and internal listeners.
#[derive(Clone)]
pub struct IngressLayer {
    pub ingress: Arc<Ingress>,
    pub side: Side,
}

impl Middleware for IngressLayer {
    fn handle(&self, inner: &impl HttpService, mut request: Request<Body>) -> Handling {
        let (IngressLayer { ingress, side }, inner) = (self.clone(), inner.clone());
        let method = ingress.method(side, request.uri().path());
        let (recorded, timeline) = ingress.record(side, method, &mut request);
        Handling::Answer(Box::pin(trace::scope(timeline, async move {
            let record = recorded.as_ref().map(|recorded| &recorded.record);
            let response = ingress.answer(side, inner, request, method, record).await;
            match recorded {
                Some(recorded) => recorded.answered(response),
                None => response,
            }
        })))
    }
}

impl Ingress {
    async fn answer(
        &self,
        side: Side,
        inner: impl HttpService,
        mut request: Request<Body>,
        method: Option<Method>,
        record: Option<&Record>,
    ) -> Response<Body> {
        let uri = request.uri().clone();
        if let Some(refusal) = self.kept_out(uri.path()).await {
            return refusal;
        }
        let operator = request.extensions().get::<Operator>().cloned();
        if let Some(operator) = &operator {
            // Boxed, so that the futures of all other calls stay small.
            request = match Box::pin(self.permit(operator, request)).await {
                Ok(request) => request,
                Err(refusal) => return refusal.into_http(),
            };
        }
        let response = self.serve(side, inner, request, method, record).await;
        let response = self.while_following(method, self.revocable(operator, uri.path(), response));
        // A node that was behind may have met an import at the call's read barrier.
        ended_by_status(self.kept_out(uri.path()).await.unwrap_or(response))
    }
}

/// A reply with gRPC's status in its headers must end with them, or clients lose the status. A buffered or
/// wrapped body does not tell that it is empty, and would be sent as a further frame.
fn ended_by_status(response: Response<Body>) -> Response<Body> {
    if grpc_code(response.headers()) == 0 { response } else { response.map(|_| Body::empty()) }
}
