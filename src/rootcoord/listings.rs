//! Serves ShowCollections without the generated servers. The listing of a database is encoded once for all callers, and
//! the bytes in memory are sent as they are. All other requests go to the generated server unchanged.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use prost::Message;
use roost_core::limits;
use roost_core::pb::milvus::ShowCollectionsRequest;
use roost_core::rpc::body::grpc_reply;
use roost_core::rpc::handler::CallContext;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::server::NamedService;
use tower::Service;

use crate::Listing;

const METHOD: &str = "ShowCollections";

/// Provides encoded listings.
#[tonic::async_trait]
pub trait Lister: Send + Sync + 'static {
    /// Returns the listing after a read barrier, or `None` if the server must answer.
    async fn listing(&self, asked: &CallContext<ShowCollectionsRequest>) -> Option<Listing>;
}

/// A generated server, and the lister that answers in its place.
pub struct WithListings<S, L> {
    server: S,
    lister: Arc<L>,
}

impl<S, L: Lister> WithListings<S, L> {
    pub fn new(server: S, lister: L) -> Self {
        WithListings { server, lister: Arc::new(lister) }
    }
}

impl<S: Clone, L> Clone for WithListings<S, L> {
    fn clone(&self) -> Self {
        WithListings { server: self.server.clone(), lister: self.lister.clone() }
    }
}

impl<S: NamedService, L> NamedService for WithListings<S, L> {
    const NAME: &'static str = S::NAME;
}

impl<S, L> Service<Request<Body>> for WithListings<S, L>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
    L: Lister,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.server.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // The server that reported that it is ready must be the one that is called.
        let clone = self.server.clone();
        let mut server = std::mem::replace(&mut self.server, clone);
        if request.uri().path().rsplit_once('/').is_none_or(|(_, method)| method != METHOD) {
            return Box::pin(server.call(request));
        }
        let lister = self.lister.clone();
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let most = limits::MESSAGE_BYTES_MAX + roost_core::rpc::fields::FRAME_HEADER;
            let body = match Limited::new(body, most).collect().await {
                Ok(whole) => whole.to_bytes(),
                Err(error) => return Ok(unread(&*error).into_http()),
            };
            if let Some(asked) = asked(&parts, &body)
                && let Some(listing) = lister.listing(&asked).await
            {
                return Ok(grpc_reply(listing.frame()));
            }
            server.call(Request::from_parts(parts, Body::new(Full::new(body)))).await
        })
    }
}

/// Returns the error for a request that was not read to its end.
fn unread(error: &(dyn std::error::Error + 'static)) -> tonic::Status {
    match error.is::<LengthLimitError>() {
        true => tonic::Status::out_of_range("the request is too large"),
        false => tonic::Status::cancelled("the request was cut off"),
    }
}

/// Decodes the call if it is one valid message. The server reports any other error.
fn asked(parts: &http::request::Parts, body: &Bytes) -> Option<CallContext<ShowCollectionsRequest>> {
    let message = ShowCollectionsRequest::decode(roost_core::rpc::fields::message(body)?).ok()?;
    let metadata = MetadataMap::from_headers(parts.headers.clone());
    CallContext::of(tonic::Request::from_parts(metadata, parts.extensions.clone(), message)).ok()
}
