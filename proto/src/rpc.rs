//! Runtime support for the generated clients and servers. Unary calls pass through tonic as bytes, so that its generic
//! code is compiled once instead of once per method.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use prost::Message;
pub use prost::bytes::Bytes;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::Codec;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body as HttpBody, Service, StdError, http};
use tonic::{Request, Response, Status};

use crate::codec::BytesCodec;
pub use crate::{client, server};

/// The result of a call.
pub type RpcResult<T> = Result<Response<T>, Status>;
pub type HandlerFuture<'a, T> = Pin<Box<dyn Future<Output = RpcResult<T>> + Send + 'a>>;
/// The future that resolves to a server's HTTP response.
pub type ResponseFuture = tonic::codegen::BoxFuture<http::Response<Body>, Infallible>;
/// Decodes a request and starts its handler.
pub type UnaryMethod<T> = fn(&T, Request<Bytes>) -> Result<HandlerFuture<'_, Vec<u8>>, Status>;

/// A server's message size limits. `None` selects tonic's default.
#[derive(Clone, Copy, Debug, Default)]
pub struct MessageLimits {
    pub decoding: Option<usize>,
    pub encoding: Option<usize>,
}

/// An incoming request that has not been dispatched to its method yet.
pub struct ServerCall {
    pub request: http::Request<Body>,
    pub limits: MessageLimits,
}

impl ServerCall {
    pub fn path(&self) -> &str {
        self.request.uri().path()
    }

    pub fn unary<T: Send + Sync + 'static>(self, service: Arc<T>, method: UnaryMethod<T>) -> ResponseFuture {
        self.serve(ErasedHandler(Some(Box::new(move |request| {
            Box::pin(async move { method(&service, request)?.await })
        }))))
    }

    fn serve(self, handler: ErasedHandler) -> ResponseFuture {
        let (mut grpc, request) = self.streaming(BytesCodec);
        Box::pin(async move { Ok(grpc.unary(handler, request).await) })
    }

    pub fn streaming<C: Codec>(self, codec: C) -> (tonic::server::Grpc<C>, http::Request<Body>) {
        let MessageLimits { decoding, encoding } = self.limits;
        (tonic::server::Grpc::new(codec).apply_max_message_size_config(decoding, encoding), self.request)
    }
}

/// The handler of one unary call, with the service type erased.
struct ErasedHandler(Option<Box<HandlerFn>>);

type HandlerFn = dyn FnOnce(Request<Bytes>) -> HandlerFuture<'static, Vec<u8>> + Send;

impl tonic::server::UnaryService<Bytes> for ErasedHandler {
    type Response = Vec<u8>;
    type Future = HandlerFuture<'static, Vec<u8>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        match self.0.take() {
            Some(start) => start(request),
            None => Box::pin(async { Err(Status::internal("a unary call has one request")) }),
        }
    }
}

/// The handler of a streaming method.
pub struct StreamHandler<T, R, A> {
    service: Arc<T>,
    method: fn(&T, R) -> HandlerFuture<'_, A>,
}

impl<T, R, A> StreamHandler<T, R, A> {
    pub fn new(service: Arc<T>, method: fn(&T, R) -> HandlerFuture<'_, A>) -> Self {
        StreamHandler { service, method }
    }
}

impl<T: Send + Sync + 'static, R: Send + 'static, A: 'static> Service<R> for StreamHandler<T, R, A> {
    type Response = Response<A>;
    type Error = Status;
    type Future = HandlerFuture<'static, A>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: R) -> Self::Future {
        let service = self.service.clone();
        let method = self.method;
        Box::pin(async move { method(&service, request).await })
    }
}

/// Responds to a call to an unknown method.
pub fn unimplemented() -> ResponseFuture {
    Box::pin(async { Ok(Status::unimplemented("").into_http()) })
}

/// Decodes a request on the server side.
pub fn decode_request<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    match M::decode(&bytes[..]) {
        Ok(message) => Ok(Request::from_parts(metadata, extensions, message)),
        Err(error) => Err(decode_error(&error)),
    }
}

/// Encodes a response on the server side.
pub fn encode_response<'a, M: Message + 'a>(future: HandlerFuture<'a, M>) -> HandlerFuture<'a, Vec<u8>> {
    Box::pin(async move {
        let (metadata, message, extensions) = future.await?.into_parts();
        Ok(Response::from_parts(metadata, message.encode_to_vec(), extensions))
    })
}

/// Encodes a request on the client side.
pub fn encode_request<M: Message>(request: Request<M>) -> Request<Vec<u8>> {
    let (metadata, extensions, message) = request.into_parts();
    Request::from_parts(metadata, extensions, message.encode_to_vec())
}

/// Decodes a response on the client side.
pub fn decode_response<M: Message + Default>(result: RpcResult<Bytes>) -> RpcResult<M> {
    let (metadata, bytes, extensions) = result?.into_parts();
    match M::decode(&bytes[..]) {
        Ok(message) => Ok(Response::from_parts(metadata, message, extensions)),
        Err(error) => Err(decode_error(&error)),
    }
}

fn decode_error(error: &prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Returns a method's path, and stores its name in `extensions` for the client's interceptors.
pub fn method_path(path: &'static str, extensions: &mut http::Extensions) -> PathAndQuery {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    extensions.insert(tonic::GrpcMethod::new(service, method));
    PathAndQuery::from_static(path)
}

/// Waits until the client's connection can accept a call.
pub async fn ready<T: GrpcService<Body>>(client: &mut tonic::client::Grpc<T>) -> Result<(), Status> {
    client.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))
}

/// Makes a unary call.
pub async fn call<T>(
    client: &mut tonic::client::Grpc<T>,
    path: PathAndQuery,
    request: Request<Vec<u8>>,
) -> RpcResult<Bytes>
where
    T: GrpcService<Body>,
    T::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
{
    ready(client).await?;
    client.unary(request, path, BytesCodec).await
}

/// Defines a client without its methods.
#[doc(hidden)]
#[macro_export]
macro_rules! client {
    ($client:ident) => {
        #[derive(Clone, Debug)]
        pub struct $client<T> {
            inner: tonic::client::Grpc<T>,
        }

        impl<T> $client<T> {
            pub fn new(inner: T) -> Self {
                Self { inner: tonic::client::Grpc::new(inner) }
            }

            pub fn with_origin(inner: T, origin: tonic::codegen::http::Uri) -> Self {
                Self { inner: tonic::client::Grpc::with_origin(inner, origin) }
            }

            pub fn with_interceptor<F: tonic::service::Interceptor>(
                inner: T,
                interceptor: F,
            ) -> $client<tonic::codegen::InterceptedService<T, F>> {
                $client::new(tonic::codegen::InterceptedService::new(inner, interceptor))
            }

            #[must_use]
            pub fn send_compressed(self, encoding: tonic::codec::CompressionEncoding) -> Self {
                Self { inner: self.inner.send_compressed(encoding) }
            }

            #[must_use]
            pub fn accept_compressed(self, encoding: tonic::codec::CompressionEncoding) -> Self {
                Self { inner: self.inner.accept_compressed(encoding) }
            }

            #[must_use]
            pub fn max_decoding_message_size(self, limit: usize) -> Self {
                Self { inner: self.inner.max_decoding_message_size(limit) }
            }

            #[must_use]
            pub fn max_encoding_message_size(self, limit: usize) -> Self {
                Self { inner: self.inner.max_encoding_message_size(limit) }
            }
        }
    };
}

/// Defines a service's server type. `SERVICE_NAME` and the function `route` must be in scope.
#[doc(hidden)]
#[macro_export]
macro_rules! server {
    ($server:ident, $service:ident) => {
        #[derive(Debug)]
        pub struct $server<T> {
            service: std::sync::Arc<T>,
            limits: $crate::rpc::MessageLimits,
        }

        impl<T> $server<T> {
            pub fn new(service: T) -> Self {
                Self::from_arc(std::sync::Arc::new(service))
            }

            pub fn from_arc(service: std::sync::Arc<T>) -> Self {
                Self { service, limits: Default::default() }
            }

            #[must_use]
            pub fn max_decoding_message_size(mut self, limit: usize) -> Self {
                self.limits.decoding = Some(limit);
                self
            }

            #[must_use]
            pub fn max_encoding_message_size(mut self, limit: usize) -> Self {
                self.limits.encoding = Some(limit);
                self
            }
        }

        impl<T> Clone for $server<T> {
            fn clone(&self) -> Self {
                Self { service: self.service.clone(), limits: self.limits }
            }
        }

        impl<T> tonic::server::NamedService for $server<T> {
            const NAME: &'static str = SERVICE_NAME;
        }

        impl<T: $service> tonic::codegen::Service<tonic::codegen::http::Request<tonic::body::Body>> for $server<T> {
            type Response = tonic::codegen::http::Response<tonic::body::Body>;
            type Error = std::convert::Infallible;
            type Future = $crate::rpc::ResponseFuture;

            fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Self::Error>> {
                std::task::Poll::Ready(Ok(()))
            }

            fn call(&mut self, request: tonic::codegen::http::Request<tonic::body::Body>) -> Self::Future {
                route(self.service.clone(), $crate::rpc::ServerCall { request, limits: self.limits })
            }
        }
    };
}
