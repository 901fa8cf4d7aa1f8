//! The layer of the peer listener that times the phases of forwarded calls.

use std::sync::Arc;

use http::Request;
use roost_cluster::call::Call;
use roost_cluster::rpc::{Dispatch, HttpService, Middleware, call_local};
use roost_platform::trace;
use tonic::body::Body;

use super::state::Ingress;
use crate::monitor::calls::ForwardedRecord;

/// Must run after the layer that parses the metadata of forwarded calls.
#[derive(Clone)]
pub struct PeerTimingLayer(pub Arc<Ingress>);

impl Middleware for PeerTimingLayer {
    fn handle(&self, inner: &impl HttpService, mut request: Request<Body>) -> Dispatch {
        let call = request.extensions().get::<Call>();
        let Some(method) = call.and_then(|_| self.0.methods.get(request.uri().path())) else {
            return Dispatch::Pass(request);
        };
        let (record, timeline) = ForwardedRecord::begin(&self.0.recorder, method.index, request.headers_mut());
        let reply = call_local(inner.clone(), request);
        Dispatch::Respond(Box::pin(trace::scope(timeline, async move {
            let mut response = reply.await;
            record.finish(response.headers_mut());
            response
        })))
    }
}
