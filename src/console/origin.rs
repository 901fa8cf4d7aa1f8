//! Protects the console against cross-site request forgery (CSRF) and DNS rebinding.

use std::net::IpAddr;

use http::{HeaderMap, Uri, header};

/// Forms and images cannot set headers, and a cross-origin script needs a CORS preflight, which is never granted.
const CSRF_HEADER: &str = "roost-console";

/// Rejects cross-origin requests.
pub fn check(headers: &HeaderMap) -> Result<(), &'static str> {
    if !headers.contains_key(CSRF_HEADER) {
        return Err("calls of the console need the header Roost-Console");
    }
    // Browsers send this header only over TLS or to loopback. Comparing Origin to Host would fail behind many proxies.
    match headers.get("sec-fetch-site") {
        Some(site) if site != "same-origin" => Err("the console answers only its own pages"),
        _ => Ok(()),
    }
}

/// Returns whether the browser addressed a loopback host directly. This excludes a page whose domain was rebound to
/// loopback, and a request forwarded by a reverse proxy on this machine.
pub fn is_loopback(headers: &HeaderMap) -> bool {
    let is_local = |value: &header::HeaderValue| {
        let uri = Uri::try_from(value.as_bytes()).ok();
        uri.as_ref().and_then(Uri::host).is_some_and(is_loopback_host)
    };
    let is_forwarded = ["forwarded", "x-forwarded-for", "x-real-ip"].iter().any(|name| headers.contains_key(*name));
    !is_forwarded && headers.get(header::HOST).is_some_and(is_local) && headers.get(header::ORIGIN).is_none_or(is_local)
}

fn is_loopback_host(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn only_same_origin_requests_with_the_csrf_header_pass() {
        assert!(check(&headers(&[(CSRF_HEADER, "1")])).is_ok());
        assert!(check(&headers(&[(CSRF_HEADER, "1"), ("sec-fetch-site", "same-origin")])).is_ok());
        assert!(check(&headers(&[(CSRF_HEADER, "1"), ("sec-fetch-site", "same-site")])).is_err(), "another port");
        assert!(check(&headers(&[("sec-fetch-site", "same-origin")])).is_err());
    }

    #[test]
    fn only_a_name_of_loopback_counts_as_this_machine() {
        for host in ["127.0.0.1:9091", "LocalHost:9091", "[::1]:9091", "localhost"] {
            assert!(is_loopback(&headers(&[("host", host), ("origin", &format!("http://{host}"))])), "{host}");
        }
        for host in ["rebound.example:9091", "127.0.0.1.example", "localhost.example", "10.0.0.7", ""] {
            assert!(!is_loopback(&headers(&[("host", host)])), "{host}");
        }
        for proxied in [("origin", "https://roost.example"), ("origin", "null"), ("x-forwarded-for", "10.0.0.7")] {
            assert!(!is_loopback(&headers(&[("host", "127.0.0.1:9091"), proxied])), "{proxied:?}");
        }
    }
}
