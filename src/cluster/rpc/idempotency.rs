//! The names under which a client's idempotency key travels to the coordinator.

use http::HeaderMap;

/// The gRPC metadata and HTTP header. Proxies pass it on since Milvus 2.6.24 and 3.0.2.
pub const HEADER: &str = "idempotency-key";
/// An option of an import. Proxies of every release pass options on.
pub const IMPORT_OPTION: &str = "idempotency_key";

/// Returns the key of a call, unchecked. As in Milvus, an empty key counts as none.
pub fn key(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(HEADER).filter(|value| !value.is_empty())?;
    Some(String::from_utf8_lossy(value.as_bytes()).into_owned())
}
