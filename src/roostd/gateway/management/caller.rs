//! Calls the internal listener's services in-process, on behalf of the sender of an HTTP request.

use std::convert::Infallible;

use http::{Method, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::{BodyExt, Full};
use prost::Message;
use roost_cluster::rpc::{AuthProof, call_local, fields};
use roost_milvus::access::AuthenticatedOperator;
use roost_state_machine::pb::common;
use tonic::body::Body;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Code, Status};
use tower::util::BoxCloneSyncService;

use super::RouteError;

/// The internal listener's ingress and services, without the cluster secret check.
pub type InternalService = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// The authenticated sender of a management request.
pub struct ManagementCaller {
    pub internal: InternalService,
    pub connection: TcpConnectInfo,
    pub proof: AuthProof,
    /// If set, the ingress enforces this operator's role.
    pub operator: Option<AuthenticatedOperator>,
}

impl ManagementCaller {
    /// Calls a unary method, such as `/roost.data.v1.Data/ListGarbageRuns`. `action` describes the call in errors. Use
    /// [`check_status`] for the status embedded in a Milvus reply.
    pub(super) async fn call<R: Message + Default>(
        &self,
        action: &str,
        method: &'static str,
        request: &dyn Encode,
    ) -> Result<R, RouteError> {
        let reply = self.send(method, request.to_bytes()).await;
        let reply = reply.map_err(|status| match status.code() {
            Code::PermissionDenied => RouteError::new(StatusCode::FORBIDDEN, status.message()),
            _ => RouteError::call_failed(action, status.message()),
        })?;
        R::decode(reply.as_slice()).map_err(|error| RouteError::call_failed(action, &error.to_string()))
    }

    /// Calls a Milvus method that returns only a `common.Status`.
    pub(super) async fn execute(&self, action: &str, method: &'static str, request: &dyn Encode) -> super::RouteResult {
        let status: common::Status = self.call(action, method, request).await?;
        check_status(action, Some(&status))?;
        Ok(super::ok_body())
    }

    async fn send(&self, method: &'static str, message: Vec<u8>) -> Result<Vec<u8>, Status> {
        let mut request = self.build_request(method, &message)?;
        if let Some(operator) = &self.operator {
            request.extensions_mut().insert(operator.clone());
        }
        let (parts, body) = call_local(self.internal.clone(), request).await.into_parts();
        let reply = body.collect().await?;
        let status = Status::from_header_map(reply.trailers().unwrap_or(&parts.headers));
        if let Some(failure) = status.filter(|status| status.code() != Code::Ok) {
            return Err(failure);
        }
        let frame = reply.to_bytes();
        fields::unframe(&frame).map(<[u8]>::to_vec).ok_or_else(|| Status::internal("the reply has no message"))
    }

    fn build_request(&self, method: &'static str, message: &[u8]) -> Result<Request<Body>, Status> {
        Request::builder()
            .method(Method::POST)
            .version(Version::HTTP_2)
            .uri(Uri::from_static(method))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .extension(self.connection.clone())
            .extension(self.proof)
            .body(Body::new(Full::new(fields::frame(message))))
            .map_err(|error| Status::internal(error.to_string()))
    }
}

/// A type-erased protobuf message, which avoids monomorphizing the calls for each request type.
pub(super) trait Encode: Sync {
    fn to_bytes(&self) -> Vec<u8>;
}

impl<M: Message> Encode for M {
    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

pub(super) fn check_status(action: &str, status: Option<&common::Status>) -> Result<(), RouteError> {
    match status {
        Some(status) if status.code != 0 || status.error_code != 0 => {
            Err(RouteError::call_failed(action, &status.reason))
        }
        _ => Ok(()),
    }
}
