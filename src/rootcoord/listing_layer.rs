//! Fast paths for ShowCollections and ListPolicy that bypass the generated gRPC server. A reply is encoded once, and
//! the cached bytes are sent to every caller. All other requests pass through unchanged.

use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use prost::Message;
use roost_cluster::rpc::body::grpc_reply;
use roost_cluster::rpc::handler::CallContext;
use roost_cluster::rpc::{Dispatch, HttpService, Middleware, call_local};
use roost_milvus::access::RbacManager;
use roost_state_machine::limits;
use roost_state_machine::pb::internal::ListPolicyRequest;
use roost_state_machine::pb::milvus::ShowCollectionsRequest;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use crate::EncodedListing;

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
        serve_encoded("ShowCollections", server, request, &self.0, |source, ctx| async move {
            source.listing(&ctx).await.map(|listing| listing.frame())
        })
    }
}

/// Middleware that wraps RootCoord's generated server and serves ListPolicy.
#[derive(Clone)]
pub(crate) struct PolicyLayer(pub Arc<RbacManager>);

impl Middleware for PolicyLayer {
    fn handle(&self, server: &impl HttpService, request: Request<Body>) -> Dispatch {
        let reply = |accounts: Arc<RbacManager>, ctx: CallContext<ListPolicyRequest>| async move {
            accounts.encoded_policy(&ctx.call).await.ok()
        };
        serve_encoded("ListPolicy", server, request, &self.0, reply)
    }
}

/// Answers a call of `method` with the frame that `reply` gets from `source`. Without one, `server` answers.
fn serve_encoded<S, T, F>(
    method: &str,
    server: &impl HttpService,
    request: Request<Body>,
    source: &Arc<S>,
    reply: impl FnOnce(Arc<S>, CallContext<T>) -> F + Send + 'static,
) -> Dispatch
where
    S: ?Sized + Send + Sync + 'static,
    T: Message + Default + 'static,
    F: Future<Output = Option<Bytes>> + Send + 'static,
{
    if request.uri().path().rsplit_once('/').is_none_or(|(_, called)| called != method) {
        return Dispatch::Pass(request);
    }
    let source = source.clone();
    let server = server.clone();
    Dispatch::Respond(Box::pin(async move {
        let (parts, body) = request.into_parts();
        let max_bytes = limits::MESSAGE_BYTES_MAX + roost_cluster::rpc::fields::FRAME_HEADER_LEN;
        let body = match Limited::new(body, max_bytes).collect().await {
            Ok(collected) => collected.to_bytes(),
            Err(error) => return body_error_status(&*error).into_http(),
        };
        if let Some(ctx) = decode_request(&parts, &body)
            && let Some(frame) = reply(source, ctx).await
        {
            return grpc_reply(frame);
        }
        call_local(server, Request::from_parts(parts, Body::new(Full::new(body)))).await
    }))
}

fn body_error_status(error: &(dyn std::error::Error + 'static)) -> tonic::Status {
    if error.is::<LengthLimitError>() {
        tonic::Status::out_of_range("the request is too large")
    } else {
        tonic::Status::cancelled("the request was cut off")
    }
}

/// Returns `None` unless the body is exactly one valid message, leaving error reporting to the generated server.
fn decode_request<T: Message + Default>(parts: &http::request::Parts, body: &Bytes) -> Option<CallContext<T>> {
    let message = T::decode(roost_cluster::rpc::fields::unframe(body)?).ok()?;
    let metadata = MetadataMap::from_headers(parts.headers.clone());
    CallContext::from_request(tonic::Request::from_parts(metadata, parts.extensions.clone(), message)).ok()
}
