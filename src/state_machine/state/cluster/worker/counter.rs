//! The key from which Milvus' processes and Roost take server ids.

/// The name of Milvus' server id counter, under the session prefix.
const COUNTER_NAME: &str = "id";
/// The first server id. The counter contains the next id.
pub(super) const FIRST_SERVER_ID: i64 = 1;

/// Returns the key of the server id counter under a session prefix.
pub fn counter_key(prefix: &str) -> Vec<u8> {
    format!("{prefix}{COUNTER_NAME}").into_bytes()
}

/// Parses a counter's value, the next id in decimal digits.
pub fn parse_counter(value: &[u8]) -> Option<i64> {
    std::str::from_utf8(value).ok()?.parse().ok().filter(|id| *id >= FIRST_SERVER_ID)
}
