//! The layer of the peer listener that times the phases of forwarded calls.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either};
use http::{Request, Response};
use roost_core::cluster::call::Call;
use roost_core::trace;
use tonic::body::Body;
use tower::{Layer, Service};

use super::dispatch::Ingress;
use crate::monitor::calls::ForwardedRecord;

/// Belongs behind the layer that reads the stamps.
#[derive(Clone)]
pub struct PeerTimingLayer(pub Arc<Ingress>);

impl<S> Layer<S> for PeerTimingLayer {
    type Service = PeerTiming<S>;

    fn layer(&self, inner: S) -> PeerTiming<S> {
        PeerTiming { ingress: self.0.clone(), inner }
    }
}

#[derive(Clone)]
pub struct PeerTiming<S> {
    ingress: Arc<Ingress>,
    inner: S,
}

impl<S> Service<Request<Body>> for PeerTiming<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let stamp = request.extensions().get::<Call>();
        let Some(method) = stamp.and_then(|_| self.ingress.methods.get(request.uri().path())) else {
            return Either::Left(self.inner.call(request));
        };
        let (record, timeline) = ForwardedRecord::begin(&self.ingress.recorder, method.place, request.headers_mut());
        let answering = self.inner.call(request);
        Either::Right(Box::pin(trace::scope(timeline, async move {
            let mut response = answering.await?;
            record.answer(response.headers_mut());
            Ok(response)
        })))
    }
}
