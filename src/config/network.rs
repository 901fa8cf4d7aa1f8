//! IP ranges for matching callers: CIDR blocks such as `10.0.0.0/8` or `fd00::/8`, or a single address.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct IpNetwork(IpNet);

impl IpNetwork {
    /// Also matches IPv4 addresses that an IPv6 socket reports as `::ffff:10.0.0.1`.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for IpNetwork {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let network = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        network.map(IpNetwork).map_err(|_| format!("`{text}` is not a network (such as 10.0.0.0/8 or fd00::/8)"))
    }
}

impl TryFrom<String> for IpNetwork {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<IpNetwork> for String {
    fn from(network: IpNetwork) -> Self {
        network.to_string()
    }
}

impl fmt::Display for IpNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_contains_only_its_addresses() {
        let network: IpNetwork = " 10.1.0.0/16".parse().unwrap();
        for (address, inside) in
            [("10.1.2.3", true), ("10.2.0.1", false), ("::ffff:10.1.9.9", true), ("::1", false), ("127.0.0.1", false)]
        {
            assert_eq!(network.contains(address.parse().unwrap()), inside, "{address}");
        }
        let single: IpNetwork = "192.168.7.4".parse().unwrap();
        assert!(single.contains("192.168.7.4".parse().unwrap()) && !single.contains("192.168.7.5".parse().unwrap()));
        for text in ["", "10.0.0.0/33", "10.0.0", "all", "10.0.0.0/8,fd00::/8"] {
            let error = text.parse::<IpNetwork>().unwrap_err();
            assert!(error.contains("is not a network"), "{error}");
        }
    }
}
