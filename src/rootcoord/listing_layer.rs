//! A fast path for ShowCollections that bypasses the generated gRPC server. A database's listing is encoded once, and
//! the cached bytes are sent to every caller. All other requests pass through unchanged.

use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use prost::Message;
use roost_core::limits;
use roost_core::pb::milvus::ShowCollectionsRequest;
use roost_core::rpc::body::grpc_reply;
use roost_core::rpc::handler::CallContext;
use roost_core::rpc::{Dispatch, HttpService, Middleware, call_local};
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use crate::EncodedListing;

const METHOD: &str = "ShowCollections";

#[tonic::async_trait]
pub trait ListingSource: Send + Sync + 'static {
    /// Returns the listing after a read barrier, or `None` to fall back to the generated server.
    async fn listing(&self, request: &CallContext<ShowCollectionsRequest>) -> Option<EncodedListing>;
}

/// Middleware that wraps a generated server and serves ShowCollections from a [`ListingSource`].
#[derive(Clone)]
pub struct ListingLayer(pub Arc<dyn ListingSource>);

impl Middleware for ListingLayer {
    fn handle(&self, server: &impl HttpService, request: Request<Body>) -> Dispatch {
        if request.uri().path().rsplit_once('/').is_none_or(|(_, method)| method != METHOD) {
            return Dispatch::Pass(request);
        }
        let (source, server) = (self.0.clone(), server.clone());
        Dispatch::Respond(Box::pin(async move {
            let (parts, body) = request.into_parts();
            let max_bytes = limits::MESSAGE_BYTES_MAX + roost_core::rpc::fields::FRAME_HEADER_LEN;
            let body = match Limited::new(body, max_bytes).collect().await {
                Ok(collected) => collected.to_bytes(),
                Err(error) => return body_error_status(&*error).into_http(),
            };
            if let Some(ctx) = decode_request(&parts, &body)
                && let Some(listing) = source.listing(&ctx).await
            {
                return grpc_reply(listing.frame());
            }
            call_local(server, Request::from_parts(parts, Body::new(Full::new(body)))).await
        }))
    }
}

fn body_error_status(error: &(dyn std::error::Error + 'static)) -> tonic::Status {
    match error.is::<LengthLimitError>() {
        true => tonic::Status::out_of_range("the request is too large"),
        false => tonic::Status::cancelled("the request was cut off"),
    }
}

/// Returns `None` unless the body is exactly one valid message, leaving error reporting to the generated server.
fn decode_request(parts: &http::request::Parts, body: &Bytes) -> Option<CallContext<ShowCollectionsRequest>> {
    let message = ShowCollectionsRequest::decode(roost_core::rpc::fields::unframe(body)?).ok()?;
    let metadata = MetadataMap::from_headers(parts.headers.clone());
    CallContext::from_request(tonic::Request::from_parts(metadata, parts.extensions.clone(), message)).ok()
}
