//! The shared secret, with which the caller of a guarded listener proves that it belongs to the cluster. Only a value
//! derived from the secret is sent, and it is compared in constant time.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{Either, Ready, ready};
use http::{HeaderValue, Request, Response};
use subtle::ConstantTimeEq;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::server::TcpConnectInfo;
use tower::{Layer, Service};

use crate::cluster::peers::{SECRET, secret_proof};
use crate::config::Network;

/// Path prefixes of the calls that Milvus' processes make to their coordinators. All other calls on the internal
/// listener are Roost's own.
const COORDINATORS: [&str; 5] = [
    "/milvus.proto.rootcoord.",
    "/milvus.proto.data.",
    "/milvus.proto.query.",
    "/milvus.proto.streaming.",
    "/grpc.health.v1.",
];

/// Accepts only calls with the right proof, or every call if no proof is expected. Calls from trusted networks to the
/// coordinators need no proof.
#[derive(Clone)]
pub struct ClusterSecretLayer {
    expected: Option<HeaderValue>,
    trusted: Arc<[Network]>,
}

impl ClusterSecretLayer {
    /// `None` accepts every call, which is only for a listener that needs no guard.
    pub fn new(secret: Option<&str>) -> Self {
        let expected = secret.and_then(|secret| HeaderValue::from_str(&secret_proof(secret)).ok());
        ClusterSecretLayer { expected, trusted: Arc::new([]) }
    }

    /// Also accepts calls from these networks to the coordinators, because Milvus' processes cannot send a secret.
    pub fn trusting(self, networks: Vec<Network>) -> Self {
        ClusterSecretLayer { trusted: networks.into(), ..self }
    }

    fn admits<B>(&self, request: &Request<B>) -> bool {
        let Some(expected) = &self.expected else { return true };
        let shown = request.headers().get(SECRET).map_or(&[][..], HeaderValue::as_bytes);
        bool::from(expected.as_bytes().ct_eq(shown)) || self.trusts(request)
    }

    fn trusts<B>(&self, request: &Request<B>) -> bool {
        let path = request.uri().path();
        COORDINATORS.iter().any(|service| path.starts_with(service))
            && caller(request).is_some_and(|caller| self.trusted.iter().any(|network| network.contains(caller)))
    }
}

/// Returns the address from which the connection comes.
fn caller<B>(request: &Request<B>) -> Option<IpAddr> {
    let connection = request.extensions().get::<TcpConnectInfo>()?;
    Some(connection.remote_addr()?.ip().to_canonical())
}

/// Returns the error, which names the setting that exempts callers without a secret.
fn refusal<B>(request: &Request<B>) -> Status {
    let from = caller(request).map_or_else(String::new, |caller| format!(" ({caller})"));
    Status::unauthenticated(format!(
        "this listener requires the cluster's shared secret (metadata roost-secret); it is missing or wrong. Milvus' \
         own processes need none if cluster.trusted_networks names their network{from}"
    ))
}

impl<S> Layer<S> for ClusterSecretLayer {
    type Service = ClusterSecretCheck<S>;

    fn layer(&self, inner: S) -> ClusterSecretCheck<S> {
        ClusterSecretCheck { layer: self.clone(), inner }
    }
}

#[derive(Clone)]
pub struct ClusterSecretCheck<S> {
    layer: ClusterSecretLayer,
    inner: S,
}

impl<S> Service<Request<Body>> for ClusterSecretCheck<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, Ready<Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if self.layer.admits(&request) {
            return Either::Left(self.inner.call(request));
        }
        Either::Right(ready(Ok(refusal(&request).into_http())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admits(layer: &ClusterSecretLayer, shown: Option<&str>) -> bool {
        let mut request = Request::new(());
        if let Some(shown) = shown {
            request.headers_mut().insert(SECRET, HeaderValue::from_str(shown).unwrap());
        }
        layer.admits(&request)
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

    #[test]
    fn milvus_processes_reach_the_coordinators_from_trusted_networks_only() {
        let layer = ClusterSecretLayer::new(Some("swordfish")).trusting(vec!["10.0.0.0/8".parse().unwrap()]);
        let request = |path: &str, from: &str| {
            let mut request = Request::builder().uri(path).body(()).unwrap();
            let remote_addr = Some(std::net::SocketAddr::new(from.parse().unwrap(), 4711));
            request.extensions_mut().insert(TcpConnectInfo { local_addr: None, remote_addr });
            request
        };
        for service in ["rootcoord.RootCoord/AllocID", "data.DataCoord/Flush", "query.QueryCoord/GetShardLeaders"] {
            let path = format!("/milvus.proto.{service}");
            assert!(layer.admits(&request(&path, "10.3.4.5")), "{path}");
            assert!(!layer.admits(&request(&path, "11.3.4.5")), "{path}");
        }
        let admin = request("/roost.admin.v1.Admin/MemberRemove", "10.3.4.5");
        assert!(!layer.admits(&admin), "Roost's own services want the secret from everybody");
        let said = refusal(&admin).message().to_owned();
        assert!(said.contains("cluster.trusted_networks") && said.contains("10.3.4.5"), "{said}");
        assert!(
            !ClusterSecretLayer::new(Some("swordfish"))
                .admits(&request("/milvus.proto.data.DataCoord/Flush", "10.3.4.5"))
        );
    }
}
