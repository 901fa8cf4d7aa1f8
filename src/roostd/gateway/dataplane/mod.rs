//! Passes calls about rows, and Milvus' REST API, from the client listener to a live proxy, byte for byte. The rows are
//! on Milvus' own nodes.
//!
//! A proxy registers only the address of its internal listener. Its client address is configured, or assumed to be the
//! same host at the usual port. Either is tested before use, because a Roost node may listen there.

mod proxies;
mod relay;

/// Follows the name of the rejected request.
pub const NO_PROXY: &str = "is answered by Milvus' proxies, and this node reaches none: start a proxy on this cluster, \
                            or say in milvus.proxy_addresses where clients reach it";

pub use proxies::{Proxies, ProxyAddresses};
pub use relay::{DataPlane, ForwardedRequest, Protocol, RELAYED, announced_length};
