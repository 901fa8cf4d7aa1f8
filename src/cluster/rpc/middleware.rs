//! Middleware that runs in front of a listener's services, and either passes a call on or responds to it.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{BoxFuture, Either, NeverError};
use http::{Request, Response};
use tonic::body::Body;
use tonic::server::NamedService;
use tower::{Service, ServiceExt};

/// A listener's services, or a middleware around them. It is infallible, because errors are sent as responses.
pub trait HttpService:
    Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send> + Clone + Send + 'static
{
}

impl<S> HttpService for S where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send> + Clone + Send + 'static
{
}

/// Runs the call on this node.
pub async fn call_local(inner: impl HttpService, request: Request<Body>) -> Response<Body> {
    let Ok(response) = inner.oneshot(request).await;
    response
}

/// A middleware's decision: pass the request to the inner service, or produce the response itself.
pub enum Dispatch {
    Pass(Request<Body>),
    Respond(BoxFuture<'static, Response<Body>>),
}

pub trait Middleware: Clone {
    fn handle(&self, inner: &impl HttpService, request: Request<Body>) -> Dispatch;

    fn wrap<S>(self, inner: S) -> WithMiddleware<Self, S> {
        WithMiddleware { middleware: self, inner }
    }
}

#[derive(Clone)]
pub struct WithMiddleware<M, S> {
    middleware: M,
    inner: S,
}

impl<M, S: NamedService> NamedService for WithMiddleware<M, S> {
    const NAME: &'static str = S::NAME;
}

impl<M: Middleware, S: HttpService> Service<Request<Body>> for WithMiddleware<M, S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, NeverError<BoxFuture<'static, Response<Body>>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self.middleware.handle(&self.inner, request) {
            Dispatch::Pass(request) => Either::Left(self.inner.call(request)),
            Dispatch::Respond(response) => Either::Right(response.never_error()),
        }
    }
}
