//! Authenticates operators by password on the internal listener, before the request body is read. The ingress then
//! checks their roles.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use http::{HeaderMap, Request};
use roost_cluster::call::{OPERATOR_PREFIX, requested_timeout};
use roost_cluster::peers::OPERATOR_LOGIN_KEY;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::rpc::{AuthProof, Dispatch, HttpService, Middleware, call_local, remote_addr};
use roost_milvus::access::{AuthenticatedOperator, Credential, OperatorGuard};
use roost_platform::process::metrics::Metrics;
use tonic::Status;
use tonic::body::Body;

use crate::server::ingress::DenialLog;

/// Must run before the secret check. A caller that presents both is treated as an operator and limited to its role.
#[derive(Clone)]
pub struct OperatorLayer {
    guard: Arc<OperatorGuard>,
    internal_denials: Arc<DenialLog>,
    http_denials: Arc<DenialLog>,
}

impl OperatorLayer {
    pub fn new(raft: Arc<dyn RaftNode>, metrics: &Metrics) -> Self {
        let [internal_denials, http_denials] = ["internal", "http"].map(|name| Arc::new(DenialLog::new(metrics, name)));
        OperatorLayer { guard: Arc::new(OperatorGuard::new(raft)), internal_denials, http_denials }
    }

    pub fn guard(&self) -> Arc<OperatorGuard> {
        self.guard.clone()
    }

    /// Authenticates an operator on the HTTP listener. A denial is written to the audit log.
    pub async fn log_in(
        &self,
        credential: &Credential,
        source: Option<SocketAddr>,
        path: &str,
    ) -> Result<AuthenticatedOperator, Status> {
        self.verify(credential, source, path, &self.http_denials).await
    }

    async fn verify(
        &self,
        credential: &Credential,
        source: Option<SocketAddr>,
        path: &str,
        denials: &DenialLog,
    ) -> Result<AuthenticatedOperator, Status> {
        self.guard.log_in(credential, source).await.inspect_err(|error| {
            denials.record_status(&format!("{OPERATOR_PREFIX}{}", credential.user), source, path, error);
        })
    }

    async fn admit(&self, credential: Option<Credential>, request: &mut Request<Body>) -> Result<(), Status> {
        let malformed =
            || Status::unauthenticated(format!("{OPERATOR_LOGIN_KEY} must be: Basic base64(NAME:PASSWORD)"));
        let uri = request.uri().clone();
        let source = remote_addr(request);
        let started = Instant::now();
        let operator =
            self.verify(&credential.ok_or_else(malformed)?, source, uri.path(), &self.internal_denials).await?;
        deduct_elapsed(request.headers_mut(), started);
        request.extensions_mut().insert(operator);
        request.extensions_mut().insert(AuthProof::Password);
        Ok(())
    }
}

/// Subtracts the time since `started` from the gRPC timeout. The ingress starts its own clock later, and would
/// otherwise miss the caller's deadline.
pub fn deduct_elapsed(headers: &mut HeaderMap, started: Instant) {
    let Some(timeout) = requested_timeout(headers) else { return };
    // gRPC allows eight digits.
    let remaining_ms = timeout.saturating_sub(started.elapsed()).as_millis().clamp(1, 99_999_999);
    if let Ok(value) = format!("{remaining_ms}m").try_into() {
        headers.insert("grpc-timeout", value);
    }
}

impl Middleware for OperatorLayer {
    fn handle(&self, inner: &impl HttpService, mut request: Request<Body>) -> Dispatch {
        let Some(login) = request.headers_mut().remove(OPERATOR_LOGIN_KEY) else { return Dispatch::Pass(request) };
        let layer = self.clone();
        let inner = inner.clone();
        Dispatch::Respond(Box::pin(async move {
            match layer.admit(Credential::from_basic_auth(login.as_bytes()), &mut request).await {
                Ok(()) => call_local(inner, request).await,
                Err(error) => error.into_http(),
            }
        }))
    }
}
