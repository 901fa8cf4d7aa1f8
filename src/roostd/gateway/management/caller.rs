//! Calls the services of the internal listener within this process, in the name of an HTTP request's sender.

use std::convert::Infallible;

use http::{Method, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::{BodyExt, Full};
use prost::Message;
use roost_core::access::Operator;
use roost_core::pb::common;
use roost_core::rpc::{Proof, fields, local};
use tonic::body::Body;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Code, Status};
use tower::util::BoxCloneSyncService;

use super::Failure;

/// The ingress and the services of the internal listener, without its check of the secret.
pub type Internal = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// The sender of a request, who has been admitted.
pub struct Caller {
    pub internal: Internal,
    pub connection: TcpConnectInfo,
    pub proof: Proof,
    /// The ingress holds an operator to its role.
    pub operator: Option<Operator>,
}

impl Caller {
    /// Calls a unary method, such as `/roost.data.v1.Data/ListGarbageRuns`. `action` names the purpose in a failure.
    /// The status within a reply of Milvus' services is left to [`checked`].
    pub(super) async fn call<R: Message + Default>(
        &self,
        action: &str,
        method: &'static str,
        request: &dyn Encode,
    ) -> Result<R, Failure> {
        let reply = self.exchange(method, request.encoded()).await;
        let reply = reply.map_err(|status| match status.code() {
            Code::PermissionDenied => Failure::new(StatusCode::FORBIDDEN, status.message()),
            _ => Failure::of_call(action, status.message()),
        })?;
        R::decode(reply.as_slice()).map_err(|error| Failure::of_call(action, &error.to_string()))
    }

    /// Calls a method of Milvus' services whose reply is a status.
    pub(super) async fn execute(&self, action: &str, method: &'static str, request: &dyn Encode) -> super::Answer {
        let status: common::Status = self.call(action, method, request).await?;
        checked(action, Some(&status))?;
        Ok(super::done())
    }

    async fn exchange(&self, method: &'static str, message: Vec<u8>) -> Result<Vec<u8>, Status> {
        let mut request = self.request(method, message)?;
        if let Some(operator) = &self.operator {
            request.extensions_mut().insert(operator.clone());
        }
        let (parts, body) = local(self.internal.clone(), request).await.into_parts();
        let reply = body.collect().await?;
        let status = Status::from_header_map(reply.trailers().unwrap_or(&parts.headers));
        if let Some(failure) = status.filter(|status| status.code() != Code::Ok) {
            return Err(failure);
        }
        let frame = reply.to_bytes();
        fields::message(&frame).map(<[u8]>::to_vec).ok_or_else(|| Status::internal("the reply has no message"))
    }

    fn request(&self, method: &'static str, message: Vec<u8>) -> Result<Request<Body>, Status> {
        let length = u32::try_from(message.len()).map_err(|_| Status::internal("the request is too large"))?;
        // The first byte says that the message is not compressed.
        let mut frame = vec![0];
        frame.extend(length.to_be_bytes());
        frame.extend(message);
        Request::builder()
            .method(Method::POST)
            .version(Version::HTTP_2)
            .uri(Uri::from_static(method))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .extension(self.connection.clone())
            .extension(self.proof)
            .body(Body::new(Full::new(bytes::Bytes::from(frame))))
            .map_err(|error| Status::internal(error.to_string()))
    }
}

/// Any message. Calls take it as an object, so that they are not compiled again for each request.
pub(super) trait Encode: Sync {
    fn encoded(&self) -> Vec<u8>;
}

impl<M: Message> Encode for M {
    fn encoded(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

/// Fails if the status in a reply of Milvus' services is an error.
pub(super) fn checked(action: &str, status: Option<&common::Status>) -> Result<(), Failure> {
    match status {
        Some(status) if status.code != 0 || status.error_code != 0 => Err(Failure::of_call(action, &status.reason)),
        _ => Ok(()),
    }
}
