//! Reads the sessions of proxies. A proxy registers by writing its address as JSON to the etcd key
//! `<root>/meta/session/proxy-<id>`, under a lease. When the lease ends, the key is deleted and the proxy is gone.

use std::io;

use roost_raft::kv::Read;
use roost_state_machine::limits;
use roost_state_machine::pb::etcd::api::RangeRequest;
use roost_state_machine::pb::etcd::kv::{Event as KeyEvent, KeyValue};
use roost_state_machine::state::Event;
use roost_state_machine::state::cluster::worker::{SessionValue, session_prefix};
use roost_state_machine::state::keyspace::{self, MvccError};

use super::publish::{is_roost_session, parse_session};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxySession {
    /// Milvus' ServerID.
    pub id: i64,
    /// `host:port` of its internal listener.
    pub address: String,
    pub version: String,
    /// The revision at which the proxy registered. It distinguishes successive registrations under the same id.
    pub create_revision: i64,
    pub lease: i64,
}

/// The etcd key prefix under which Milvus' processes register their sessions.
#[derive(Clone, Debug)]
pub struct SessionPrefix {
    /// Ends with `/`.
    prefix: String,
}

impl SessionPrefix {
    /// `root` is Milvus' etcd.rootPath.
    pub fn new(root: &str) -> Self {
        SessionPrefix { prefix: session_prefix(root) }
    }

    fn proxy_prefix(&self) -> Vec<u8> {
        format!("{}proxy-", self.prefix).into_bytes()
    }

    /// Returns whether a change of this key may change the result of [`SessionPrefix::sessions`].
    pub fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix.as_bytes())
    }

    /// Returns whether this event may change the result of [`SessionPrefix::sessions`].
    pub fn is_affected_by(&self, event: &Event) -> bool {
        let Event::KeysChanged(changes) = event else { return false };
        let is_relevant = |event: &KeyEvent| event.kv.as_ref().is_some_and(|row| self.contains(&row.key));
        changes.events.as_ref().is_none_or(|events| events.iter().any(is_relevant))
    }

    /// Returns whether a coordinator other than Roost is registered. The other sessions then belong to it,
    /// because a stock Milvus may use this cluster as its etcd.
    pub fn has_another_coordinator(&self, read: &dyn Read) -> io::Result<bool> {
        for coordinator in ["rootcoord", "mixcoord"] {
            let key = format!("{}{coordinator}", self.prefix).into_bytes();
            let rows = range(read, RangeRequest { key, limit: 1, ..RangeRequest::default() })?;
            if rows.iter().any(|row| parse(row).is_some() && !is_roost_session(&parse_session(row))) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the registered proxies in the order of their keys, or none if they belong to another coordinator.
    pub fn sessions(&self, read: &dyn Read) -> io::Result<Vec<ProxySession>> {
        if self.has_another_coordinator(read)? {
            return Ok(Vec::new());
        }
        let key = self.proxy_prefix();
        let mut range_end = self.proxy_prefix();
        // The last byte is `-`, so incrementing it cannot overflow.
        if let Some(last) = range_end.last_mut() {
            *last += 1;
        }
        let limit = i64::try_from(limits::PROXIES_MAX).unwrap_or(i64::MAX);
        let rows = range(read, RangeRequest { key, range_end, limit, ..RangeRequest::default() })?;
        if rows.len() == limits::PROXIES_MAX {
            tracing::warn!(most = limits::PROXIES_MAX, "too many proxies: cache invalidations are not sent to all");
        }
        Ok(rows.iter().filter_map(parse).collect())
    }
}

fn range(read: &dyn Read, request: RangeRequest) -> io::Result<Vec<KeyValue>> {
    match keyspace::range(read, &request) {
        Ok(response) => Ok(response.kvs),
        Err(MvccError::Storage(error)) => Err(error),
        Err(MvccError::Rejected(error)) => Err(io::Error::other(error.to_string())),
    }
}

/// Returns `None` if the row is not a valid session.
fn parse(row: &KeyValue) -> Option<ProxySession> {
    let key = String::from_utf8_lossy(&row.key);
    if row.lease == 0 {
        tracing::debug!(%key, "ignoring a session key without a lease");
        return None;
    }
    match serde_json::from_slice(&row.value) {
        Ok(SessionValue { address, .. }) if address.is_empty() => {
            tracing::warn!(%key, "ignoring a session without an address");
            None
        }
        Ok(SessionValue { server_id: id, address, version, .. }) => {
            Some(ProxySession { id, address, version, create_revision: row.create_revision, lease: row.lease })
        }
        Err(error) => {
            tracing::warn!(%key, %error, "ignoring an unreadable session");
            None
        }
    }
}
