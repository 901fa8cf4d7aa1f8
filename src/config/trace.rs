//! The `trace` section: trace export to an OpenTelemetry collector.

use std::collections::BTreeMap;
use std::path::PathBuf;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};

use super::Secret;
use super::validate::ErrorList;

/// Milvus' settings `trace.*`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct TraceConfig {
    /// `host:port` of the collector. Empty: no spans are recorded.
    pub endpoint: String,
    pub protocol: TraceProtocol,
    pub tls: bool,
    /// The CA certificates used to verify the collector. Defaults to the system roots.
    pub authority: Option<PathBuf>,
    /// Headers sent with each export request: a JSON object, optionally base64-encoded.
    pub headers: Secret,
    /// The fraction of requests without a `traceparent` header that start a new trace.
    pub sample_fraction: f64,
}

impl Default for TraceConfig {
    /// Milvus' defaults.
    fn default() -> Self {
        Self {
            endpoint: String::new(),
            protocol: TraceProtocol::Grpc,
            tls: true,
            authority: None,
            headers: Secret::new(""),
            sample_fraction: 0.0,
        }
    }
}

/// The transport of OTLP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TraceProtocol {
    Grpc,
    Http,
}

impl TraceConfig {
    /// Returns the endpoint with its port, or `None` if the export is off.
    pub fn address(&self) -> Option<String> {
        let endpoint = parse_endpoint(&self.endpoint)?;
        let port = endpoint.port_u16().unwrap_or(if self.tls { 443 } else { 80 });
        Some(format!("{}:{port}", endpoint.host()))
    }

    pub fn header_map(&self) -> HeaderMap {
        parse_headers(self.headers.expose()).unwrap_or_default()
    }

    pub(super) fn check(&self, errors: &mut ErrorList) {
        errors.check(self.endpoint.is_empty() || self.address().is_some(), "trace.endpoint", || {
            "must be HOST:PORT, and no URL; trace.tls and trace.protocol say how it is called".to_owned()
        });
        errors.check(parse_headers(self.headers.expose()).is_some(), "trace.headers", || {
            "must be a JSON object with the names and values of headers, or its base64".to_owned()
        });
        errors.check_range("trace.sample_fraction", self.sample_fraction, 0.0..=1.0);
    }
}

/// Accepts a host with or without a port.
pub(super) fn parse_endpoint(text: &str) -> Option<Authority> {
    let parsed: Authority = text.parse().ok().filter(|_| !text.contains('@'))?;
    let has_wrong_port = parsed.host() != text && parsed.port_u16().is_none_or(|port| port == 0);
    (!parsed.host().is_empty() && !has_wrong_port).then_some(parsed)
}

pub(super) fn parse_headers(text: &str) -> Option<HeaderMap> {
    if text.is_empty() {
        return Some(HeaderMap::new());
    }
    let json = BASE64_STANDARD.decode(text).unwrap_or_else(|_| text.into());
    let mut headers = HeaderMap::new();
    for (name, value) in serde_json::from_slice::<BTreeMap<String, String>>(&json).ok()? {
        headers.try_insert(HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?).ok()?;
    }
    Some(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_host_with_or_without_a_port() {
        let address =
            |endpoint: &str| TraceConfig { endpoint: endpoint.to_owned(), ..TraceConfig::default() }.address();
        assert_eq!(address("[::1]:4317").unwrap(), "[::1]:4317");
        assert_eq!(address("otlp.example").unwrap(), "otlp.example:443");
        for wrong in ["", ":4317", "a:0", "a:x", "a:99999", "http://a:4317", "a:4318/v1/traces", "user@a:4317"] {
            assert_eq!(address(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn headers_are_json_or_its_base64() {
        let json = r#"{"Api-Key": "a b"}"#;
        assert_eq!(parse_headers(json).unwrap()["api-key"], "a b");
        assert_eq!(parse_headers(&BASE64_STANDARD.encode(json)), parse_headers(json));
        for wrong in ["a=b", "[]", r#"{"a": 1}"#, r#"{"a b": "c"}"#, r#"{"a": "b\n"}"#] {
            assert_eq!(parse_headers(wrong), None, "{wrong}");
        }
    }
}
