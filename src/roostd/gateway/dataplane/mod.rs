//! Forwards data plane calls (insert, search, ...) and Milvus' REST API from the client listener to a live Milvus
//! proxy. Roost itself stores no rows. Only `import_key` changes a request.
//!
//! A proxy registers only the address of its internal listener. Its client address is configured, or assumed to be the
//! same host at the usual port. Either is tested before use, because a Roost node may listen there.

mod import_key;
mod proxies;
mod relay;

/// Error text that is appended to the name of the rejected request.
pub const NO_PROXY: &str = "is answered by Milvus' proxies, and this node reaches none: start a proxy on this cluster, \
                            or say in milvus.proxy_addresses where clients reach it";

pub use proxies::{ProxyAddresses, ProxyPool};
pub use relay::{DataPlane, ForwardedRequest, ProxyProtocol, RELAYED_HEADER, declared_length};
