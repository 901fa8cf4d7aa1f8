//! Addresses of the form `host:port`. The host is a name, an IPv4 address, or an IPv6 address in brackets.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, de};

/// Longest host name that DNS allows, in bytes.
const HOST_LENGTH_MAX: usize = 253;
const SCHEMES: [&str; 4] = ["http", "https", "tcp", "grpc"];

/// A `host:port` to connect to. A host name is resolved for each connection, because its IP address may change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(transparent)]
pub struct HostPort(String);

impl HostPort {
    pub fn loopback(port: u16) -> Self {
        SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()
    }

    /// Creates an address from a valid host name.
    pub(super) fn from_static(host: &'static str, port: u16) -> Self {
        Self(format!("{host}:{port}"))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The port, or 0 if there is none, which cannot happen for parsed values.
    pub fn port(&self) -> u16 {
        split_host_port(&self.0).map_or(0, |(_, port)| port)
    }

    /// Parses a peer address. The port is optional and defaults to the standard peer port.
    pub fn parse_peer(text: &str) -> Result<Self, String> {
        let text = strip_url(text)?.to_ascii_lowercase();
        let default_port = super::ListenConfig::default().peer.port();
        text.parse::<HostAddr>().map(|host| host.with_port(default_port)).or_else(|_| text.parse())
    }

    /// The host, without brackets.
    pub fn host(&self) -> &str {
        split_host_port(&self.0).map_or("", |(host, _)| host)
    }

    pub(super) fn is_ip(&self) -> bool {
        self.host().parse::<IpAddr>().is_ok()
    }

    pub(super) fn with_port(&self, port: u16) -> Self {
        HostAddr(self.host().to_owned()).with_port(port)
    }

    /// Whether another process could connect to the address. False for wildcard addresses and port 0.
    pub fn is_dialable(&self) -> bool {
        let Some((host, port)) = split_host_port(&self.0) else { return false };
        port != 0 && !host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }

    /// Returns the address to bind in order to be reachable here: loopback for a loopback host, else all interfaces.
    pub(super) fn listen_addr(&self) -> SocketAddr {
        let (host, port) = split_host_port(&self.0).unwrap_or_default();
        let ip = match host.parse::<IpAddr>() {
            Ok(ip) if ip.is_loopback() => ip,
            Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            _ if host.eq_ignore_ascii_case("localhost") => Ipv4Addr::LOCALHOST.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        SocketAddr::new(ip, port)
    }
}

/// A name or an IP address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HostAddr(String);

impl HostAddr {
    pub(super) fn with_port(&self, port: u16) -> HostPort {
        HostPort(if self.0.contains(':') { format!("[{self}]:{port}") } else { format!("{self}:{port}") })
    }
}

impl FromStr for HostAddr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let inner = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let host = HostAddr(inner.unwrap_or(text).to_ascii_lowercase());
        let is_valid = split_host_port(host.with_port(1).as_str()).is_some();
        is_valid.then_some(host).ok_or_else(|| format!("`{text}` is not a host name or an IP address without a port"))
    }
}

impl fmt::Display for HostAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for HostAddr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        strip_url(&String::deserialize(deserializer)?).and_then(HostAddr::from_str).map_err(de::Error::custom)
    }
}

/// Deserializes a list of peer addresses with [`HostPort::parse_peer`].
pub(super) fn peers<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<HostPort>, D::Error> {
    let texts = Vec::<String>::deserialize(deserializer)?;
    texts.iter().map(|text| HostPort::parse_peer(text).map_err(de::Error::custom)).collect()
}

/// Splits `host:port` and removes brackets. Returns `None` for any other form.
fn split_host_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok()?;
    if let Some(inner) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return inner.parse::<Ipv6Addr>().is_ok().then_some((inner, port));
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let is_name = !host.is_empty() && host.len() <= HOST_LENGTH_MAX && host.chars().all(is_allowed);
    is_name.then_some((host, port))
}

impl FromStr for HostPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match split_host_port(text) {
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

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for HostPort {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        strip_url(&String::deserialize(deserializer)?).and_then(HostPort::from_str).map_err(de::Error::custom)
    }
}

/// Deserializes a listen address. It must be an IP, because a name may resolve to an unexpected interface.
pub(super) fn listen<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    let parse = |text: &str| match text.parse::<SocketAddr>() {
        Ok(address) => Ok(address),
        Err(_) => Err(format!("`{text}` is not IP:port (such as 127.0.0.1:19530, 0.0.0.0:19530 or [::]:19530)")),
    };
    strip_url(&String::deserialize(deserializer)?).and_then(parse).map_err(de::Error::custom)
}

/// Strips the scheme and the surrounding slashes from an address that was written as a URL.
fn strip_url(text: &str) -> Result<&str, String> {
    if text.contains(['@', '?']) {
        // User info or a query string may contain a password, so the error does not quote the input.
        return Err("an address has no user, password or query".to_owned());
    }
    let text = text.trim();
    let address = match text.split_once("://") {
        Some((scheme, rest)) if SCHEMES.iter().any(|name| name.eq_ignore_ascii_case(scheme)) => rest,
        _ => text,
    };
    Ok(address.trim_matches('/'))
}
