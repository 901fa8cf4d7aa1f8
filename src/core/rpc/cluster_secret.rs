//! The shared secret, with which the caller of a guarded listener proves that it belongs to the cluster. Only a value
//! derived from the secret is sent, and it is compared in constant time.

use std::net::SocketAddr;
use std::sync::Arc;

use http::{HeaderValue, Request};
use roost_raft::network::Secret;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::server::TcpConnectInfo;

use super::{Handling, HttpService, Middleware, local};
use crate::cluster::peers::SECRET;

/// What a caller has shown to get in. It is an extension of the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Proof {
    #[default]
    None,
    /// The password of a user or of an operator.
    Password,
    /// The cluster's secret, or the etcd API's token for it.
    Secret,
    /// The etcd API's token for `milvus.password`.
    Milvus,
    /// The address of one of Milvus' processes.
    Address,
}

/// Decides about calls without the secret, before their body is read.
#[tonic::async_trait]
pub trait Exemptions: Send + Sync {
    async fn admit(&self, path: &str, source: Option<SocketAddr>) -> Result<Proof, Status>;
}

/// Accepts only calls with the right proof, or every call if no proof is expected.
#[derive(Clone)]
pub struct ClusterSecretLayer {
    expected: Option<Secret>,
    exemptions: Option<Arc<dyn Exemptions>>,
}

impl ClusterSecretLayer {
    /// `None` accepts every call, which is only for a listener that needs no guard.
    pub fn new(secret: Option<&str>) -> Self {
        Self::sharing(secret.map(Secret::derive))
    }

    /// Accepts the values that the secret has at the time of each call.
    pub fn sharing(expected: Option<Secret>) -> Self {
        ClusterSecretLayer { expected, exemptions: None }
    }

    pub fn except(self, exemptions: Arc<dyn Exemptions>) -> Self {
        ClusterSecretLayer { exemptions: Some(exemptions), ..self }
    }

    /// Returns `None` if the secret is missing or wrong.
    fn proof<B>(&self, request: &Request<B>) -> Option<Proof> {
        // An earlier layer has verified an operator.
        if request.extensions().get() == Some(&Proof::Password) {
            return Some(Proof::Password);
        }
        let Some(expected) = &self.expected else { return Some(Proof::None) };
        let shown = request.headers().get(SECRET).map_or(&[][..], HeaderValue::as_bytes);
        expected.accepts(shown).then_some(Proof::Secret)
    }
}

/// Returns the address from which the connection comes.
pub fn source<B>(request: &Request<B>) -> Option<SocketAddr> {
    request.extensions().get::<TcpConnectInfo>()?.remote_addr()
}

impl Middleware for ClusterSecretLayer {
    fn handle(&self, inner: &impl HttpService, mut request: Request<Body>) -> Handling {
        if let Some(proof) = self.proof(&request) {
            request.extensions_mut().insert(proof);
            return Handling::Pass(request);
        }
        let (exemptions, inner) = (self.exemptions.clone(), inner.clone());
        let (uri, source) = (request.uri().clone(), source(&request));
        Handling::Answer(Box::pin(async move {
            let admitted = match exemptions {
                Some(exemptions) => exemptions.admit(uri.path(), source).await,
                None => Err(Status::unauthenticated("the cluster's shared secret is missing or wrong")),
            };
            match admitted {
                Ok(proof) => request.extensions_mut().insert(proof),
                Err(refusal) => return refusal.into_http(),
            };
            local(inner, request).await
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::peers::secret_proof;

    fn admits(layer: &ClusterSecretLayer, shown: Option<&str>) -> bool {
        let mut request = Request::new(());
        if let Some(shown) = shown {
            request.headers_mut().insert(SECRET, HeaderValue::from_str(shown).unwrap());
        }
        layer.proof(&request).is_some()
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
