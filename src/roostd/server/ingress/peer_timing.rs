//! The layer of the peer listener that times the phases of forwarded calls.

use std::sync::Arc;

use http::Request;
use roost_core::cluster::call::Call;
use roost_core::rpc::{Handling, HttpService, Middleware, local};
use roost_core::trace;
use tonic::body::Body;

use super::dispatch::Ingress;
use crate::monitor::calls::ForwardedRecord;

/// Belongs behind the layer that reads the stamps.
#[derive(Clone)]
pub struct PeerTimingLayer(pub Arc<Ingress>);

impl Middleware for PeerTimingLayer {
    fn handle(&self, inner: &impl HttpService, mut request: Request<Body>) -> Handling {
        let stamp = request.extensions().get::<Call>();
        let Some(method) = stamp.and_then(|_| self.0.methods.get(request.uri().path())) else {
            return Handling::Pass(request);
        };
        let (record, timeline) = ForwardedRecord::begin(&self.0.recorder, method.place, request.headers_mut());
        let answering = local(inner.clone(), request);
        Handling::Answer(Box::pin(trace::scope(timeline, async move {
            let mut response = answering.await;
            record.answer(response.headers_mut());
            response
        })))
    }
}
