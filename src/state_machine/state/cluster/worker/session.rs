//! Session keys: `<root>/meta/session/<role>-<server id>`, with a value in Milvus' JSON format, attached to a lease.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::pb::store::{self, WorkerRole};
use crate::state::engine::limits::{MAX_NAME_BYTES, MAX_SESSION_BYTES, MAX_WORKER_LABELS, MAX_WORKER_TEXT_BYTES};

/// The path between Milvus' root and the name of a session.
const SESSION_INFIX: &str = "/meta/session/";

/// Milvus' names of the roles.
const ROLES: [(WorkerRole, &str); 4] = [
    (WorkerRole::StreamingNode, "streamingnode"),
    (WorkerRole::QueryNode, "querynode"),
    (WorkerRole::DataNode, "datanode"),
    (WorkerRole::Proxy, "proxy"),
];

/// The resources of a node; 0 means unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeCapacity {
    pub cpu_millis: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub network_bytes_per_s: u64,
}

impl From<NodeCapacity> for store::WorkerCapacity {
    fn from(capacity: NodeCapacity) -> Self {
        let NodeCapacity { cpu_millis, memory_bytes, disk_bytes, network_bytes_per_s } = capacity;
        store::WorkerCapacity { cpu_millis, memory_bytes, disk_bytes, network_bytes_per_s }
    }
}

/// The value of a session key, without the fields that Roost does not need. Milvus' processes ignore unknown fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SessionValue {
    #[serde(rename = "ServerID")]
    pub server_id: i64,
    pub server_name: String,
    pub address: String,
    pub exclusive: bool,
    /// Whether the node is shutting down.
    pub stopping: bool,
    pub trigger_kill: bool,
    pub version: String,
    #[serde(rename = "LeaseID")]
    pub lease_id: i64,
    pub host_name: String,
    #[serde(deserialize_with = "or_empty", skip_serializing_if = "BTreeMap::is_empty")]
    pub server_labels: BTreeMap<String, String>,
    /// A Roost extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<NodeCapacity>,
}

/// Go encodes a nil map as null.
fn or_empty<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, String>, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Returns the session prefix for a root path, with a trailing `/`.
pub fn session_prefix(root: &str) -> String {
    format!("{root}{SESSION_INFIX}")
}

/// Extracts the root path from a session prefix.
pub(super) fn root_path(prefix: &str) -> Option<&str> {
    prefix.strip_suffix(SESSION_INFIX)
}

/// Returns Milvus' name of a role, or an empty name for an unspecified role.
pub fn role_name(role: WorkerRole) -> &'static str {
    ROLES.iter().find(|(other, _)| *other == role).map_or("", |(_, name)| name)
}

pub fn parse_role(name: &str) -> Option<WorkerRole> {
    ROLES.iter().find(|(_, other)| *other == name).map(|(role, _)| *role)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SessionKey<'k> {
    /// The session prefix, with a trailing `/`.
    pub prefix: &'k str,
    pub role: WorkerRole,
    pub id: i64,
}

/// Whether a key is directly under a session prefix. Reads no state, because it runs for every put and delete.
pub fn may_be_session(key: &[u8]) -> bool {
    let end = key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    key.get(..end).is_some_and(|prefix| prefix.ends_with(SESSION_INFIX.as_bytes()))
}

/// Whether a key is at any depth under the session prefix of any root path.
pub fn is_under_session_prefix(key: &[u8]) -> bool {
    key.windows(SESSION_INFIX.len()).any(|part| part == SESSION_INFIX.as_bytes())
}

impl<'k> SessionKey<'k> {
    pub fn parse(key: &'k [u8]) -> Option<Self> {
        let key = std::str::from_utf8(key).ok()?;
        let (prefix, name) = key.split_at(key.rfind('/')? + 1);
        let (role, id) = name.rsplit_once('-')?;
        let role = parse_role(role)?;
        let number: i64 = id.parse().ok()?;
        // Rejects `+5` and `05`, so that an id has only one key.
        (number > 0 && number.to_string() == id).then_some(SessionKey { prefix, role, id: number })
    }
}

pub(super) fn key(prefix: &str, role: WorkerRole, id: i64) -> Vec<u8> {
    format!("{prefix}{}-{id}", role_name(role)).into_bytes()
}

impl SessionValue {
    pub fn encode(&self) -> Vec<u8> {
        // Serializing this struct cannot fail.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Parses the row of a session key. Returns `None` if it is not a valid session for this key.
    pub(super) fn parse(key: &SessionKey<'_>, row: &store::KeyRow) -> Option<Self> {
        if row.lease == 0 || row.value.len() > MAX_SESSION_BYTES {
            return None;
        }
        let value: SessionValue = serde_json::from_slice(&row.value).ok()?;
        (value.server_id == key.id && value.validation_error().is_none()).then_some(value)
    }

    /// Returns the reason why the session is invalid, in one sentence.
    pub(super) fn validation_error(&self) -> Option<String> {
        let too_long = |what: &str, text: &str, max: usize| {
            (text.len() > max).then(|| format!("the {what} has {} bytes, at most {max} are allowed", text.len()))
        };
        let bad_address = match self.address.rsplit_once(':') {
            Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) => None,
            _ => Some(format!("the address `{}` is not host:port", self.address)),
        };
        let too_many = self.server_labels.len() > MAX_WORKER_LABELS;
        let labels = || self.server_labels.iter();
        too_long("address", &self.address, MAX_NAME_BYTES)
            .or(bad_address)
            .or_else(|| too_long("version", &self.version, MAX_WORKER_TEXT_BYTES))
            .or_else(|| too_long("host's name", &self.host_name, MAX_NAME_BYTES))
            .or_else(|| too_many.then(|| format!("it has {} labels of {MAX_WORKER_LABELS}", self.server_labels.len())))
            .or_else(|| labels().find_map(|(key, _)| too_long("name of a label", key, MAX_NAME_BYTES)))
            .or_else(|| labels().find_map(|(_, value)| too_long("value of a label", value, MAX_WORKER_TEXT_BYTES)))
    }
}
