//! Middleware that checks the shared secret, with which a caller proves that it belongs to the cluster. Only a value
//! derived from the secret is sent, and it is compared in constant time.

use std::net::SocketAddr;
use std::sync::Arc;

use http::{HeaderValue, Request};
use roost_raft::network::SharedSecret;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::server::TcpConnectInfo;

use super::{Dispatch, HttpService, Middleware, call_local};
use crate::peers::SECRET_KEY;

/// How a caller was authenticated, stored as a request extension.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AuthProof {
    #[default]
    None,
    /// The password of a user or of an operator.
    Password,
    /// The cluster's secret, or the etcd API's token for it.
    Secret,
    /// The etcd API's token for `milvus.password`.
    Milvus,
    /// The call came from the address of a Milvus process.
    Address,
}

/// Decides whether to admit a call that lacks the secret, before its body is read.
#[tonic::async_trait]
pub trait SecretExemptions: Send + Sync {
    async fn admit(&self, path: &str, source: Option<SocketAddr>) -> Result<AuthProof, Status>;
}

/// Accepts only calls with the right proof, or every call if no proof is expected.
#[derive(Clone)]
pub struct ClusterSecretLayer {
    expected: Option<SharedSecret>,
    exemptions: Option<Arc<dyn SecretExemptions>>,
}

impl ClusterSecretLayer {
    /// `None` accepts every call. Use it only for a listener that needs no authentication.
    pub fn new(secret: Option<&str>) -> Self {
        Self::with_shared_secret(secret.map(SharedSecret::derive))
    }

    /// Uses a secret that may be rotated. Each call is checked against its current values.
    pub fn with_shared_secret(expected: Option<SharedSecret>) -> Self {
        ClusterSecretLayer { expected, exemptions: None }
    }

    pub fn with_exemptions(self, exemptions: Arc<dyn SecretExemptions>) -> Self {
        ClusterSecretLayer { exemptions: Some(exemptions), ..self }
    }

    /// Returns `None` if the secret is missing or wrong.
    fn authenticate<B>(&self, request: &Request<B>) -> Option<AuthProof> {
        // An earlier layer has verified an operator.
        if request.extensions().get() == Some(&AuthProof::Password) {
            return Some(AuthProof::Password);
        }
        let Some(expected) = &self.expected else { return Some(AuthProof::None) };
        let token = request.headers().get(SECRET_KEY).map_or(&[][..], HeaderValue::as_bytes);
        expected.accepts(token).then_some(AuthProof::Secret)
    }
}

pub fn remote_addr<B>(request: &Request<B>) -> Option<SocketAddr> {
    request.extensions().get::<TcpConnectInfo>()?.remote_addr()
}

impl Middleware for ClusterSecretLayer {
    fn handle(&self, inner: &impl HttpService, mut request: Request<Body>) -> Dispatch {
        if let Some(proof) = self.authenticate(&request) {
            request.extensions_mut().insert(proof);
            return Dispatch::Pass(request);
        }
        let exemptions = self.exemptions.clone();
        let inner = inner.clone();
        let uri = request.uri().clone();
        let source = remote_addr(&request);
        Dispatch::Respond(Box::pin(async move {
            let admitted = match exemptions {
                Some(exemptions) => exemptions.admit(uri.path(), source).await,
                None => Err(Status::unauthenticated("the cluster's shared secret is missing or wrong")),
            };
            match admitted {
                Ok(proof) => request.extensions_mut().insert(proof),
                Err(status) => return status.into_http(),
            };
            call_local(inner, request).await
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::secret_proof;

    fn admits(layer: &ClusterSecretLayer, token: Option<&str>) -> bool {
        let mut request = Request::new(());
        if let Some(token) = token {
            request.headers_mut().insert(SECRET_KEY, HeaderValue::from_str(token).unwrap());
        }
        layer.authenticate(&request).is_some()
    }

    #[test]
    fn only_the_right_proof_passes_a_guarded_listener() {
        let layer = ClusterSecretLayer::new(Some("swordfish"));
        assert!(admits(&layer, Some(&secret_proof("swordfish"))));
        assert!(!admits(&layer, Some("swordfish")), "the secret itself is not the proof");
        assert!(!admits(&layer, Some(&secret_proof("Swordfish"))));
        assert!(!admits(&layer, Some("")));
        assert!(!admits(&layer, None));
        assert!(admits(&ClusterSecretLayer::new(None), None));
    }
}
