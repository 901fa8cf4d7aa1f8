//! Keeps Milvus from starting on an etcd whose metadata has moved to Roost. Its coordinator would work with outdated
//! metadata on the same WAL and files, and delete the newer files.

use roost_state_machine::state::cluster::worker::{self, SessionValue};

/// Milvus' processes log the value that they cannot parse, so it says what to do.
const PREFIX: &str = "moved to Roost, see `roostctl import milvus --abandon`: ";
/// Milvus' first server id.
const FIRST_ID: &str = "1";

/// The value of the counter of server ids in a fenced etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// Of the import, in hex.
    digest: String,
    /// The value that the fence has replaced; empty: there was none.
    counter: String,
}

impl Fence {
    pub fn new(digest: &[u8], counter: Option<&[u8]>) -> Self {
        Fence { digest: to_hex(digest), counter: String::from_utf8_lossy(counter.unwrap_or_default()).into_owned() }
    }

    pub fn decode(value: &[u8]) -> Option<Self> {
        let (digest, counter) = str::from_utf8(value).ok()?.strip_prefix(PREFIX)?.split_once(' ')?;
        Some(Fence { digest: digest.to_owned(), counter: counter.to_owned() })
    }

    pub fn encode(&self) -> Vec<u8> {
        format!("{PREFIX}{} {}", self.digest, self.counter).into_bytes()
    }

    pub fn counter(&self) -> Option<&str> {
        Some(self.counter.as_str()).filter(|counter| !counter.is_empty())
    }

    /// Returns the counter's value once the fence is lifted.
    pub fn next_id(&self) -> &str {
        self.counter().unwrap_or(FIRST_ID)
    }

    /// Whether the import with this digest has set the fence.
    pub fn is_of(&self, digest: &[u8]) -> bool {
        self.digest == to_hex(digest)
    }
}

fn to_hex(digest: &[u8]) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the key that holds back a `mixcoord` that already has a server id. It stays a standby while any session of
/// the separate coordinators of Milvus 2.5 exists, whereas an active one goes on.
pub fn barrier_key(root_path: &str) -> Vec<u8> {
    format!("{}querycoord-roost", worker::session_prefix(root_path)).into_bytes()
}

/// Milvus ignores a session that it cannot parse.
pub fn barrier_value() -> Vec<u8> {
    SessionValue { server_name: "moved to Roost".to_owned(), ..SessionValue::default() }.encode()
}
