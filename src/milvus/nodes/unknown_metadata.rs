//! Notices gRPC metadata from Milvus' processes that Roost does not know. Patch releases have added promises this way,
//! such as the idempotency key of an import, and a coordinator that ignores them breaks them silently.

use std::collections::BTreeMap;
use std::time::Duration;

use http::HeaderMap;
use parking_lot::Mutex;
use roost_cluster::call::RESERVED_PREFIX;
use roost_cluster::rpc::idempotency;
use tokio::time::Instant;

/// The calls that carry a key may be rare.
const EXPIRE_AFTER: Duration = Duration::from_secs(60 * 60);
const KEYS_MAX: usize = 16;
const KEY_BYTES_MAX: usize = 128;

/// What Roost reads, and what only concerns transport, logs and traces.
const KNOWN: [&str; 20] = [
    "content-type",
    "te",
    "user-agent",
    "cluster",
    "serverid",
    "authorization",
    "cluster-id",
    "dbname",
    idempotency::HEADER,
    "log-level",
    "client_request_id",
    "client-request-id",
    "traceparent",
    "tracestate",
    "baggage",
    "b3",
    "content-length",
    "forwarded",
    "host",
    "via",
];
/// The keys of gRPC itself, of Milvus' log fields, and those that service meshes add on the way.
const KNOWN_PREFIXES: [&str; 6] = ["grpc-", RESERVED_PREFIX, "mlog-", "x-", "l5d-", "accept"];

/// When each unknown key was last seen.
#[derive(Debug, Default)]
pub struct UnknownMetadata(Mutex<BTreeMap<String, Instant>>);

impl UnknownMetadata {
    pub(super) fn record(&self, headers: &HeaderMap) {
        let is_known = |key: &str| KNOWN.contains(&key) || KNOWN_PREFIXES.iter().any(|start| key.starts_with(start));
        for key in headers.keys().map(|key| key.as_str()).filter(|key| !is_known(key) && key.len() <= KEY_BYTES_MAX) {
            let mut keys = self.0.lock();
            keys.retain(|_, seen| seen.elapsed() < EXPIRE_AFTER);
            if keys.len() < KEYS_MAX || keys.contains_key(key) {
                keys.insert(key.to_owned(), Instant::now());
            }
        }
    }

    /// Returns the keys of the last hour, except those that the operator has declared harmless.
    pub fn recent(&self, ignored: &[String]) -> Vec<String> {
        let counts = |key: &String, seen: &Instant| seen.elapsed() < EXPIRE_AFTER && !ignored.contains(key);
        self.0.lock().iter().filter(|(key, seen)| counts(key, seen)).map(|(key, _)| key.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_new_keys_are_reported_and_for_an_hour() {
        let keys = ["cluster", "grpc-timeout", "mlog-s-traceid", "x-envoy-attempt-count", "tenant", "write-fence"];
        let header = |key| (http::HeaderName::from_static(key), http::HeaderValue::from_static("1"));
        let unknown = UnknownMetadata::default();
        unknown.record(&keys.into_iter().map(header).collect());
        assert_eq!(unknown.recent(&[]), ["tenant", "write-fence"]);
        assert_eq!(unknown.recent(&["tenant".into()]), ["write-fence"]);
        tokio::time::advance(EXPIRE_AFTER).await;
        assert!(unknown.recent(&[]).is_empty());
    }
}
