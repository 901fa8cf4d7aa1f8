//! Session keys: `<root>/meta/session/<role>-<server id>`, with a value in Milvus' JSON format, attached to a lease.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::register::Capacity;
use crate::pb::store::{self, WorkerRole};
use crate::state::limits::{MAX_NAME_BYTES, MAX_SESSION_BYTES, MAX_WORKER_LABELS, MAX_WORKER_TEXT_BYTES};

/// The path between Milvus' root and the name of a session.
const FOLDER: &str = "/meta/session/";

/// Milvus' names of the roles.
const ROLES: [(WorkerRole, &str); 4] = [
    (WorkerRole::StreamingNode, "streamingnode"),
    (WorkerRole::QueryNode, "querynode"),
    (WorkerRole::DataNode, "datanode"),
    (WorkerRole::Proxy, "proxy"),
];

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
    /// An addition by Roost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
}

/// Go encodes a nil map as null.
fn or_empty<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, String>, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Returns the folder of the sessions under a root path, with a trailing `/`.
pub fn folder(root: &str) -> String {
    format!("{root}{FOLDER}")
}

/// Returns the root path of a folder of sessions.
pub(super) fn root_of(folder: &str) -> Option<&str> {
    folder.strip_suffix(FOLDER)
}

/// Returns Milvus' name of a role, or an empty name for an unspecified role.
pub fn role_name(role: WorkerRole) -> &'static str {
    ROLES.iter().find(|(known, _)| *known == role).map_or("", |(_, name)| name)
}

/// Parses Milvus' name of a role.
pub fn role_named(name: &str) -> Option<WorkerRole> {
    ROLES.iter().find(|(_, known)| *known == name).map(|(role, _)| *role)
}

/// The parts of a session key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SessionKey<'k> {
    /// The folder with a trailing `/`.
    pub folder: &'k str,
    pub role: WorkerRole,
    pub id: i64,
}

/// Whether a key may be a session, judged by its bytes alone. Called for every key that is put or deleted.
pub fn may_be_session(key: &[u8]) -> bool {
    let end = key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    key.get(..end).is_some_and(|folder| folder.ends_with(FOLDER.as_bytes()))
}

/// Whether a key is below the folder of sessions of any root.
pub fn is_below_sessions(key: &[u8]) -> bool {
    key.windows(FOLDER.len()).any(|part| part == FOLDER.as_bytes())
}

impl<'k> SessionKey<'k> {
    pub fn of(key: &'k [u8]) -> Option<Self> {
        let key = std::str::from_utf8(key).ok()?;
        let (folder, name) = key.split_at(key.rfind('/')? + 1);
        let (role, id) = name.rsplit_once('-')?;
        let role = role_named(role)?;
        let number: i64 = id.parse().ok()?;
        // Rejects `+5` and `05`, so that an id has only one key.
        (number > 0 && number.to_string() == id).then_some(SessionKey { folder, role, id: number })
    }
}

/// Returns the key of a session.
pub(super) fn key(folder: &str, role: WorkerRole, id: i64) -> Vec<u8> {
    format!("{folder}{}-{id}", role_name(role)).into_bytes()
}

impl SessionValue {
    pub fn encode(&self) -> Vec<u8> {
        // Plain data always has a JSON form.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Parses the row of a session key. Returns `None` if it is not a valid session for this key.
    pub(super) fn of(place: &SessionKey<'_>, row: &store::KeyRow) -> Option<Self> {
        if row.lease == 0 || row.value.len() > MAX_SESSION_BYTES {
            return None;
        }
        let value: SessionValue = serde_json::from_slice(&row.value).ok()?;
        (value.server_id == place.id && value.problem().is_none()).then_some(value)
    }

    /// Returns the reason why the session is invalid, in one sentence.
    pub(super) fn problem(&self) -> Option<String> {
        let long = |what: &str, text: &str, most: usize| {
            (text.len() > most).then(|| format!("the {what} has {} bytes, at most {most} are allowed", text.len()))
        };
        let address = match self.address.rsplit_once(':') {
            Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) => None,
            _ => Some(format!("the address `{}` is not host:port", self.address)),
        };
        let many = self.server_labels.len() > MAX_WORKER_LABELS;
        let labels = || self.server_labels.iter();
        long("address", &self.address, MAX_NAME_BYTES)
            .or(address)
            .or_else(|| long("version", &self.version, MAX_WORKER_TEXT_BYTES))
            .or_else(|| long("host's name", &self.host_name, MAX_NAME_BYTES))
            .or_else(|| many.then(|| format!("it has {} labels of {MAX_WORKER_LABELS}", self.server_labels.len())))
            .or_else(|| labels().find_map(|(key, _)| long("name of a label", key, MAX_NAME_BYTES)))
            .or_else(|| labels().find_map(|(_, value)| long("value of a label", value, MAX_WORKER_TEXT_BYTES)))
    }
}
