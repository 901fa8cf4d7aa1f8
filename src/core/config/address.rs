//! Addresses of the form `host:port`. The host is a name, an IPv4 address, or an IPv6 address in brackets.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Longest host name that DNS allows, in bytes.
const HOST_LENGTH_MAX: usize = 253;
const SCHEMES: [&str; 4] = ["http", "https", "tcp", "grpc"];

/// A `host:port` to connect to. Names are resolved for each connection, because they may change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort(String);

impl HostPort {
    /// `127.0.0.1:port`.
    pub fn loopback(port: u16) -> Self {
        SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()
    }

    /// Creates an address from a valid host name.
    pub(super) fn named(host: &'static str, port: u16) -> Self {
        Self(format!("{host}:{port}"))
    }

    /// The text, as configured.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The port, or 0 if there is none, which cannot happen for parsed values.
    pub fn port(&self) -> u16 {
        split(&self.0).map_or(0, |(_, port)| port)
    }

    /// Whether another process could connect to the address. False for wildcard addresses and port 0.
    pub fn dialable(&self) -> bool {
        let Some((host, port)) = split(&self.0) else { return false };
        port != 0 && !host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }

    /// Where to listen in order to be reached at this address: on loopback if it is there, else on all interfaces.
    pub(super) fn listener(&self) -> SocketAddr {
        let (host, port) = split(&self.0).unwrap_or_default();
        let ip = match host.parse::<IpAddr>() {
            Ok(ip) if ip.is_loopback() => ip,
            Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            _ if host.eq_ignore_ascii_case("localhost") => Ipv4Addr::LOCALHOST.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        SocketAddr::new(ip, port)
    }
}

/// Splits `host:port` and removes brackets. Returns `None` for any other form.
fn split(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok()?;
    if let Some(inner) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return inner.parse::<Ipv6Addr>().is_ok().then_some((inner, port));
    }
    let valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let named = !host.is_empty() && host.len() <= HOST_LENGTH_MAX && host.chars().all(valid);
    named.then_some((host, port))
}

impl FromStr for HostPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match split(text) {
            Some(_) => Ok(Self(text.to_owned())),
            None => Err(format!("`{text}` is not host:port (such as 10.0.0.7:23125, node-1:23125 or [::1]:23125)")),
        }
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        Self(address.to_string())
    }
}

impl Serialize for HostPort {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for HostPort {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        bare(&String::deserialize(deserializer)?).and_then(HostPort::from_str).map_err(de::Error::custom)
    }
}

/// Parses an address to listen on. It must be an IP, because a name may resolve to an unexpected interface.
pub(super) fn listen<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    let parse = |text: &str| match text.parse::<SocketAddr>() {
        Ok(address) => Ok(address),
        Err(_) => Err(format!("`{text}` is not IP:port (such as 127.0.0.1:19530, 0.0.0.0:19530 or [::]:19530)")),
    };
    bare(&String::deserialize(deserializer)?).and_then(parse).map_err(de::Error::custom)
}

/// Removes what a URL has around its address.
fn bare(text: &str) -> Result<&str, String> {
    if text.contains(['@', '?']) {
        // Either may go with a password, so the text is not quoted.
        return Err("an address has no user, password or query".to_owned());
    }
    let text = text.trim();
    let address = match text.split_once("://") {
        Some((scheme, rest)) if SCHEMES.iter().any(|known| known.eq_ignore_ascii_case(scheme)) => rest,
        _ => text,
    };
    Ok(address.trim_matches('/'))
}
