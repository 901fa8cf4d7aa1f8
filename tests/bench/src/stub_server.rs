//! A stub gRPC server that stands in for a Milvus process. A closure handles its unary calls as raw bytes.

use std::convert::Infallible;
use std::task::{Context, Poll};

use anyhow::Result;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use tokio::runtime::Handle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

/// Each gRPC message is preceded by a compression flag and a length.
const HEADER_LEN: usize = 5;

/// Serves on `runtime` and returns the address. `handler` receives the method name and the encoded request.
pub fn serve<F>(runtime: &Handle, handler: F) -> Result<String>
where
    F: Fn(&str, &[u8]) -> Result<Vec<u8>, Status> + Clone + Send + Sync + 'static,
{
    let _guard = runtime.enter();
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
    let address = incoming.local_addr()?.to_string();
    runtime.spawn(Server::builder().serve_with_incoming(StubService(handler), incoming));
    Ok(address)
}

#[derive(Clone)]
struct StubService<F>(F);

impl<F> Service<http::Request<Body>> for StubService<F>
where
    F: Fn(&str, &[u8]) -> Result<Vec<u8>, Status> + Clone + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let handler = self.0.clone();
        let (head, body) = request.into_parts();
        Box::pin(async move {
            // Like a real process that decodes the request, read it into one buffer.
            let buffer = body.collect().await.map(|body| body.to_bytes());
            let method = head.uri.path().rsplit('/').next().unwrap_or_default();
            Ok(match buffer.and_then(|bytes| handler(method, bytes.get(HEADER_LEN..).unwrap_or_default())) {
                Ok(message) => {
                    let framed = [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
                    let mut response = Status::ok("").into_http::<()>();
                    let status = response.headers_mut().remove(Status::GRPC_STATUS);
                    let trailers = status.map(|code| Ok([(Status::GRPC_STATUS, code)].into_iter().collect()));
                    response.map(|()| Body::new(Full::from(framed).with_trailers(std::future::ready(trailers))))
                }
                Err(status) => status.into_http(),
            })
        })
    }
}
