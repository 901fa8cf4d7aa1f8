//! Lets operators into the internal listener by their passwords, before a request's body is read. The ingress then
//! checks their roles.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use http::{HeaderMap, Request};
use roost_core::access::{Credential, Operator, OperatorGuard};
use roost_core::cluster::call::{OPERATOR_PREFIX, time_asked};
use roost_core::cluster::peers::OPERATOR_LOGIN;
use roost_core::cluster::replica::Replica;
use roost_core::process::metrics::Metrics;
use roost_core::rpc::{Handling, HttpService, Middleware, Proof, local, source};
use tonic::Status;
use tonic::body::Body;

use crate::server::ingress::Denials;

/// Belongs before the check of the secret. A caller that shows both is an operator, with the limits of its role.
#[derive(Clone)]
pub struct OperatorLayer {
    guard: Arc<OperatorGuard>,
    internal_denials: Arc<Denials>,
    http_denials: Arc<Denials>,
}

impl OperatorLayer {
    pub fn new(replica: Arc<dyn Replica>, metrics: &Metrics) -> Self {
        let [internal_denials, http_denials] = ["internal", "http"].map(|name| Arc::new(Denials::new(metrics, name)));
        OperatorLayer { guard: Arc::new(OperatorGuard::new(replica)), internal_denials, http_denials }
    }

    pub fn guard(&self) -> Arc<OperatorGuard> {
        self.guard.clone()
    }

    /// For the HTTP listener. A refusal leaves a line in the audit log.
    pub async fn log_in(&self, shown: &Credential, source: Option<SocketAddr>, path: &str) -> Result<Operator, Status> {
        self.verify(shown, source, path, &self.http_denials).await
    }

    async fn verify(
        &self,
        shown: &Credential,
        source: Option<SocketAddr>,
        path: &str,
        denials: &Denials,
    ) -> Result<Operator, Status> {
        self.guard.log_in(shown, source).await.inspect_err(|refusal| {
            denials.record_status(&format!("{OPERATOR_PREFIX}{}", shown.user), source, path, refusal);
        })
    }

    async fn admit(&self, shown: Option<Credential>, request: &mut Request<Body>) -> Result<(), Status> {
        let malformed = || Status::unauthenticated(format!("{OPERATOR_LOGIN} must be: Basic base64(NAME:PASSWORD)"));
        let uri = request.uri().clone();
        let source = source(request);
        let began = Instant::now();
        let operator = self.verify(&shown.ok_or_else(malformed)?, source, uri.path(), &self.internal_denials).await?;
        deduct_wait(request.headers_mut(), began);
        request.extensions_mut().insert(operator);
        request.extensions_mut().insert(Proof::Password);
        Ok(())
    }
}

/// Shortens a call's timeout by the time since `began`. The ingress counts from its own start, and would answer too
/// late.
pub fn deduct_wait(headers: &mut HeaderMap, began: Instant) {
    let Some(asked) = time_asked(headers) else { return };
    // gRPC allows eight digits.
    let left_ms = asked.saturating_sub(began.elapsed()).as_millis().clamp(1, 99_999_999);
    if let Ok(value) = format!("{left_ms}m").try_into() {
        headers.insert("grpc-timeout", value);
    }
}

impl Middleware for OperatorLayer {
    fn handle(&self, inner: &impl HttpService, mut request: Request<Body>) -> Handling {
        let Some(login) = request.headers_mut().remove(OPERATOR_LOGIN) else { return Handling::Pass(request) };
        let (layer, inner) = (self.clone(), inner.clone());
        Handling::Answer(Box::pin(async move {
            match layer.admit(Credential::of_basic(login.as_bytes()), &mut request).await {
                Ok(()) => local(inner, request).await,
                Err(refusal) => refusal.into_http(),
            }
        }))
    }
}
