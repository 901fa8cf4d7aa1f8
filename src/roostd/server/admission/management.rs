//! Access control for the `/management` routes. Tools such as milvus-backup send no credential, so their addresses can
//! be listed for the pause of garbage collection alone.

use std::net::{IpAddr, SocketAddr};

use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use roost_cluster::keyring::Keyring;
use roost_cluster::peers::{SECRET_KEY, secret_proof};
use roost_cluster::rpc::AuthProof;
use roost_config::{Config, IpNetwork};
use roost_milvus::access::Credential;
use roost_platform::process::metrics::Metrics;
use roost_raft::network::SharedSecret;
use tonic::Status;

use crate::server::ingress::DenialLog;

const PAUSE_ROUTES: [&str; 2] =
    ["/management/datacoord/garbage_collection/pause", "/management/datacoord/garbage_collection/resume"];
const UNKNOWN_CALLER: &str = "the routes below /management require an operator (Authorization: Basic) or the cluster's \
     secret (Authorization: Bearer); it is missing or wrong. The pause is also open to cluster.gc_pause_networks";
const BROWSER_DENIED: &str = "the routes below /management refuse browsers, because any web page could use them; \
     use curl, or send the cluster's secret (Authorization: Bearer)";

pub struct ManagementGuard {
    /// The cluster's secret, if there is one.
    secret: Option<SharedSecret>,
    pause_networks: Vec<IpNetwork>,
    is_open_on_loopback: bool,
    denials: DenialLog,
}

impl ManagementGuard {
    pub fn new(config: &Config, keyring: &Keyring, metrics: &Metrics) -> Self {
        let trusts_addresses = !config.security.admin_auth_enabled;
        ManagementGuard {
            secret: config.cluster.secret.is_some().then(|| keyring.cluster.clone()),
            pause_networks: if trusts_addresses { config.cluster.gc_pause_networks.clone() } else { Vec::new() },
            is_open_on_loopback: trusts_addresses && !config.internal_needs_secret(),
            denials: DenialLog::new(metrics, "http"),
        }
    }

    /// Runs before the body is read. A denial is written to the audit log.
    pub fn admit(&self, request: &Parts, source: Option<SocketAddr>) -> Result<AuthProof, (StatusCode, &'static str)> {
        if self.has_secret(&request.headers) {
            return Ok(AuthProof::Secret);
        }
        let error = match source.and_then(|source| self.address_proof(source.ip().to_canonical(), request.uri.path())) {
            None => (StatusCode::UNAUTHORIZED, UNKNOWN_CALLER),
            Some(_) if is_from_browser(&request.headers) => (StatusCode::FORBIDDEN, BROWSER_DENIED),
            Some(proof) => return Ok(proof),
        };
        self.denials.record("", source, request.uri.path(), error.1);
        Err(error)
    }

    pub fn record_failed_login(&self, user: &str, source: Option<SocketAddr>, path: &str, error: &Status) {
        self.denials.record_status(user, source, path, error);
    }

    /// Returns an operator's credential. Browsers are ignored, because they resend credentials for any web page (CSRF).
    pub fn operator_login(headers: &HeaderMap) -> Option<Credential> {
        Credential::from_basic_auth(headers.get(header::AUTHORIZATION)?.as_bytes())
            .filter(|_| !is_from_browser(headers))
    }

    fn address_proof(&self, caller: IpAddr, path: &str) -> Option<AuthProof> {
        if self.is_open_on_loopback && caller.is_loopback() {
            return Some(AuthProof::None);
        }
        let is_listed = self.pause_networks.iter().any(|network| network.contains(caller));
        (is_listed && PAUSE_ROUTES.contains(&path)).then_some(AuthProof::Address)
    }

    /// Accepts the digest of the secret that Roost's programs send, and the plain secret, which scripts send.
    fn has_secret(&self, headers: &HeaderMap) -> bool {
        let Some(secret) = &self.secret else { return false };
        let bearer = headers.get(header::AUTHORIZATION).and_then(bearer).map(secret_proof);
        let proofs = [headers.get(SECRET_KEY).map(HeaderValue::as_bytes), bearer.as_deref().map(str::as_bytes)];
        proofs.into_iter().flatten().any(|proof| secret.accepts(proof))
    }
}

fn bearer(authorization: &HeaderValue) -> Option<&str> {
    let (scheme, token) = std::str::from_utf8(authorization.as_bytes()).ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

/// Some routes change the cluster on GET. When a browser loads an image over plain HTTP it may omit all origin headers,
/// but a page cannot hide the user agent.
fn is_from_browser(headers: &HeaderMap) -> bool {
    let has_origin = ["origin", "referer", "sec-fetch-site"].iter().any(|name| headers.contains_key(*name));
    has_origin || headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}

#[cfg(test)]
mod tests {
    use roost_config::Secret;

    use super::*;

    fn admit(config: &Config, caller: &str, headers: &[(&str, &str)]) -> Result<AuthProof, u16> {
        admit_to(PAUSE_ROUTES[0], config, caller, headers)
    }

    fn admit_to(path: &str, config: &Config, caller: &str, headers: &[(&str, &str)]) -> Result<AuthProof, u16> {
        let request =
            headers.iter().fold(http::Request::builder().uri(path), |all, (name, value)| all.header(*name, *value));
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let source = SocketAddr::new(caller.parse().unwrap(), 40_000);
        ManagementGuard::new(config, &Keyring::from_config(config), &Metrics::new())
            .admit(&parts, Some(source))
            .map_err(|(status, _)| status.as_u16())
    }

    #[test]
    fn loopback_suffices_only_where_it_does_for_the_coordinators() {
        let mut config = Config::default();
        assert_eq!(admit(&config, "127.0.0.1", &[]), Ok(AuthProof::None));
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
    fn a_listed_address_may_only_pause_and_other_callers_need_the_secret() {
        let mut config = Config::default();
        config.cluster.secret = Some(Secret::new("swordfish"));
        config.cluster.trusted_networks = vec!["10.0.1.0/24".parse().unwrap()];
        config.cluster.gc_pause_networks = vec!["10.0.0.0/24".parse().unwrap()];
        assert_eq!(admit_to("/management/querycoord/node/suspend", &config, "10.0.0.7", &[]), Err(401));
        assert_eq!(admit(&config, "10.0.0.7", &[]), Ok(AuthProof::Address));
        assert_eq!(admit(&config, "::ffff:10.0.0.7", &[]), Ok(AuthProof::Address));
        assert_eq!(admit(&config, "10.0.0.7", &[("user-agent", "Mozilla/5.0")]), Err(403));
        assert_eq!(admit(&config, "10.0.1.7", &[("x-forwarded-for", "10.0.0.7")]), Err(401));
        assert_eq!(admit(&config, "10.0.1.7", &[("authorization", "Bearer Swordfish")]), Err(401));
        assert_eq!(admit(&config, "10.0.1.7", &[("authorization", "bearer swordfish")]), Ok(AuthProof::Secret));
        assert_eq!(admit(&config, "10.0.1.7", &[(SECRET_KEY, &secret_proof("swordfish"))]), Ok(AuthProof::Secret));
        config.security.admin_auth_enabled = true;
        assert_eq!(["10.0.0.7", "127.0.0.1"].map(|caller| admit(&config, caller, &[])), [Err(401); 2]);
    }
}
