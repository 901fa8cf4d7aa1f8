//! Who may use the routes below `/management`: those who may call the coordinators. Tools such as milvus-backup neither
//! send the secret nor log in at the etcd API, so an address in a trusted network is enough here.

use std::net::{IpAddr, SocketAddr};

use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use roost_core::access::Credential;
use roost_core::cluster::keyring::Keyring;
use roost_core::cluster::peers::{SECRET, secret_proof};
use roost_core::config::{Config, Network};
use roost_core::process::metrics::Metrics;
use roost_core::rpc::Proof;
use roost_raft::network::Secret;

use crate::server::ingress::Denials;

const UNKNOWN_CALLER: &str = "the routes below /management require an address in cluster.trusted_networks, \
     an operator (Authorization: Basic), or the cluster's secret (Authorization: Bearer); it is missing or wrong";
const BROWSER: &str = "the routes below /management refuse browsers, because any web page could use them; \
     use curl, or send the cluster's secret (Authorization: Bearer)";

pub struct ManagementGuard {
    /// The cluster's secret, if there is one.
    expected: Option<Secret>,
    networks: Vec<Network>,
    is_open_on_loopback: bool,
    denials: Denials,
}

impl ManagementGuard {
    pub fn new(config: &Config, keyring: &Keyring, metrics: &Metrics) -> Self {
        ManagementGuard {
            expected: config.cluster.secret.is_some().then(|| keyring.cluster.clone()),
            networks: config.cluster.trusted_networks.clone(),
            is_open_on_loopback: !config.internal_needs_secret(),
            denials: Denials::new(metrics, "http"),
        }
    }

    /// Decides before the body is read. A refusal leaves a line in the audit log.
    pub fn admit(&self, request: &Parts, source: Option<SocketAddr>) -> Result<Proof, (StatusCode, &'static str)> {
        if self.has_secret(&request.headers) {
            return Ok(Proof::Secret);
        }
        let refusal = match source.and_then(|source| self.proof_of(source.ip().to_canonical())) {
            None => (StatusCode::UNAUTHORIZED, UNKNOWN_CALLER),
            Some(_) if is_of_browser(&request.headers) => (StatusCode::FORBIDDEN, BROWSER),
            Some(proof) => return Ok(proof),
        };
        self.denials.record("", source, request.uri.path(), refusal.1);
        Err(refusal)
    }

    /// Returns the login of an operator. That of a browser does not count, because it repeats it for any web page.
    pub fn operator_login(headers: &HeaderMap) -> Option<Credential> {
        Credential::of_basic(headers.get(header::AUTHORIZATION)?.as_bytes()).filter(|_| !is_of_browser(headers))
    }

    fn proof_of(&self, caller: IpAddr) -> Option<Proof> {
        if self.is_open_on_loopback && caller.is_loopback() {
            return Some(Proof::None);
        }
        self.networks.iter().any(|network| network.contains(caller)).then_some(Proof::Address)
    }

    /// Accepts the proof that Roost's programs send, and the secret itself, because a script cannot derive the proof.
    fn has_secret(&self, headers: &HeaderMap) -> bool {
        let Some(expected) = &self.expected else { return false };
        let bearer = headers.get(header::AUTHORIZATION).and_then(bearer).map(secret_proof);
        let shown = [headers.get(SECRET).map(HeaderValue::as_bytes), bearer.as_deref().map(str::as_bytes)];
        shown.into_iter().flatten().any(|proof| expected.accepts(proof))
    }
}

fn bearer(authorization: &HeaderValue) -> Option<&str> {
    let (scheme, token) = std::str::from_utf8(authorization.as_bytes()).ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

/// Some routes change the cluster with a GET. For an image from a plain HTTP address, a browser may send none of the
/// headers that name a page, but the page cannot hide the browser's name.
fn is_of_browser(headers: &HeaderMap) -> bool {
    let names_page = ["origin", "referer", "sec-fetch-site"].iter().any(|name| headers.contains_key(*name));
    names_page || headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}

#[cfg(test)]
mod tests {
    use roost_core::config::Secret;

    use super::*;

    fn admit(config: &Config, caller: &str, headers: &[(&str, &str)]) -> Result<Proof, u16> {
        let request = headers.iter().fold(http::Request::builder(), |all, (name, value)| all.header(*name, *value));
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let source = SocketAddr::new(caller.parse().unwrap(), 40_000);
        ManagementGuard::new(config, &Keyring::of(config), &Metrics::new())
            .admit(&parts, Some(source))
            .map_err(|(status, _)| status.as_u16())
    }

    #[test]
    fn loopback_suffices_only_where_it_does_for_the_coordinators() {
        let mut config = Config::default();
        assert_eq!(admit(&config, "127.0.0.1", &[]), Ok(Proof::None));
        assert_eq!(admit(&config, "10.0.0.7", &[]), Err(401));
        assert_eq!(admit(&config, "10.0.0.7", &[("authorization", "Bearer ")]), Err(401), "there is no secret");
        config.cluster.secret = Some(Secret::new("swordfish"));
        config.security.authorization_enabled = true;
        assert_eq!(admit(&config, "127.0.0.1", &[]), Err(401));
        config.security.authorization_enabled = false;
        config.listen.internal = "0.0.0.0:22125".parse().unwrap();
        assert_eq!(admit(&config, "127.0.0.1", &[]), Err(401));
    }

    #[test]
    fn other_callers_need_a_trusted_network_or_the_secret() {
        let mut config = Config::default();
        config.cluster.secret = Some(Secret::new("swordfish"));
        config.cluster.trusted_networks = vec!["10.0.0.0/24".parse().unwrap()];
        assert_eq!(admit(&config, "10.0.0.7", &[]), Ok(Proof::Address));
        assert_eq!(admit(&config, "::ffff:10.0.0.7", &[]), Ok(Proof::Address));
        assert_eq!(admit(&config, "10.0.0.7", &[("user-agent", "Mozilla/5.0")]), Err(403));
        assert_eq!(admit(&config, "10.0.1.7", &[("x-forwarded-for", "10.0.0.7")]), Err(401));
        assert_eq!(admit(&config, "10.0.1.7", &[("authorization", "Bearer Swordfish")]), Err(401));
        assert_eq!(admit(&config, "10.0.1.7", &[("authorization", "bearer swordfish")]), Ok(Proof::Secret));
        assert_eq!(admit(&config, "10.0.1.7", &[(SECRET, &secret_proof("swordfish"))]), Ok(Proof::Secret));
    }
}
