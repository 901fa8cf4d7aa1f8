//! Serves ShowCollections without the generated servers. The listing of a database is encoded once for all callers, and
//! the bytes in memory are sent as they are. All other requests go to the generated server unchanged.

use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use prost::Message;
use roost_core::limits;
use roost_core::pb::milvus::ShowCollectionsRequest;
use roost_core::rpc::body::grpc_reply;
use roost_core::rpc::handler::CallContext;
use roost_core::rpc::{Handling, HttpService, Middleware, local};
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use crate::Listing;

const METHOD: &str = "ShowCollections";

/// Provides encoded listings.
#[tonic::async_trait]
pub trait Lister: Send + Sync + 'static {
    /// Returns the listing after a read barrier, or `None` if the server must answer.
    async fn listing(&self, asked: &CallContext<ShowCollectionsRequest>) -> Option<Listing>;
}

/// Belongs around a generated server, in whose place the lister answers.
#[derive(Clone)]
pub struct ListingLayer(pub Arc<dyn Lister>);

impl Middleware for ListingLayer {
    fn handle(&self, server: &impl HttpService, request: Request<Body>) -> Handling {
        if request.uri().path().rsplit_once('/').is_none_or(|(_, method)| method != METHOD) {
            return Handling::Pass(request);
        }
        let (lister, server) = (self.0.clone(), server.clone());
        Handling::Answer(Box::pin(async move {
            let (parts, body) = request.into_parts();
            let most = limits::MESSAGE_BYTES_MAX + roost_core::rpc::fields::FRAME_HEADER;
            let body = match Limited::new(body, most).collect().await {
                Ok(whole) => whole.to_bytes(),
                Err(error) => return unread(&*error).into_http(),
            };
            if let Some(asked) = asked(&parts, &body)
                && let Some(listing) = lister.listing(&asked).await
            {
                return grpc_reply(listing.frame());
            }
            local(server, Request::from_parts(parts, Body::new(Full::new(body)))).await
        }))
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
