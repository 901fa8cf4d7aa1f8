//! Registers a node through Roost's own API: allocates a server id from Milvus' counter, a lease, and a session key.

use std::collections::BTreeMap;
use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::counter::{FIRST_SERVER_ID, counter_key, parse_counter};
use super::session::{NodeCapacity, SessionValue, key, role_name};
use super::{Registered, by_server_id, find, role_key};
use crate::error::Rejection;
use crate::pb::etcd::api::PutRequest;
use crate::pb::store::{self, WorkerRole};
use crate::state::catalog::name;
use crate::state::engine::limits::{
    MAX_SESSION_BYTES, MAX_WORKER_REQUEST_BYTES, MAX_WORKER_TTL_S, MAX_WORKERS, MIN_WORKER_TTL_S, test_scaled,
};
use crate::state::engine::tables::{LEASES, WORKER_META, WORKER_REQUESTS, WORKERS};
use crate::state::keyspace::{self, MvccError};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Registers a worker node. Idempotent by `request`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterWorker {
    /// The node's own id for this registration, 1 to 64 bytes. While the worker lives, a repeated request gets the same
    /// reply, even if other fields differ.
    #[serde(with = "serde_bytes")]
    pub request: Vec<u8>,
    /// A `store::WorkerRole`.
    pub role: i32,
    pub address: String,
    pub version: String,
    pub hostname: String,
    pub labels: BTreeMap<String, String>,
    pub capacity: Option<NodeCapacity>,
    /// The TTL in seconds, 2 to 3600.
    pub ttl_s: i64,
}

impl Apply for RegisterWorker {
    const NAME: &'static str = "register_worker";
    type Reply = Registered;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Registered, ApplyError> {
        let role = self.check()?;
        let Some(meta) = WORKER_META.get(ctx.txn, &())? else {
            return Err(Rejection::NotReady { detail: "the leader has yet to say where sessions are".into() }.into());
        };
        if let Some(name) = WORKER_REQUESTS.get(ctx.txn, &self.request)?
            && let Some(worker) = find(ctx.txn, name.id, name.role())?
        {
            let lease = LEASES.require(ctx.txn, &worker.lease)?;
            return Ok(registered_reply(&worker, lease.granted_ttl_s, true));
        }
        if meta.workers >= test_scaled(MAX_WORKERS) as u64 {
            let detail = format!("there are {MAX_WORKERS} worker nodes, as many as there may be");
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        let counter = counter_key(&meta.session_prefix);
        let (id, next) = next_id(ctx, &counter)?;
        let lease = keyspace::grant_lease(ctx.txn, ctx.events, self.ttl_s).map_err(to_apply_error)?;
        let key = key(&meta.session_prefix, role, id);
        let value = self.session_value(role, id, lease).encode();
        let bump = PutRequest { key: counter, value: next.to_string().into_bytes(), ..PutRequest::default() };
        let session = PutRequest { key, value, lease, ..PutRequest::default() };
        keyspace::put_all(ctx.txn, ctx.events, ctx.now_ms, vec![bump, session]).map_err(to_apply_error)?;
        let worker = find(ctx.txn, id, role)?;
        let mut worker = worker.ok_or_else(|| io::Error::other("the new session was not recognised as a worker"))?;
        worker.request = self.request.clone();
        let name = store::WorkerName { id, role: role.into() };
        WORKER_REQUESTS.put(ctx.txn, &self.request, &name);
        WORKERS.put(ctx.txn, &(id, role_key(role)), &worker);
        Ok(registered_reply(&worker, self.ttl_s, false))
    }

    fn is_registration(&self) -> bool {
        true
    }
}

impl fmt::Display for RegisterWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "register worker role={} address={}", self.role, name::escape(&self.address))
    }
}

impl RegisterWorker {
    /// Checks everything that does not depend on the state.
    pub fn check(&self) -> Result<WorkerRole, Rejection> {
        let role = WorkerRole::try_from(self.role).unwrap_or_default();
        if role == WorkerRole::Unspecified {
            return Err(Rejection::invalid(format!("there is no role of number {}", self.role)));
        }
        if self.request.is_empty() || self.request.len() > MAX_WORKER_REQUEST_BYTES {
            let length = self.request.len();
            let detail = format!("the request id has {length} bytes, expected 1 to {MAX_WORKER_REQUEST_BYTES}");
            return Err(Rejection::invalid(detail));
        }
        if !(MIN_WORKER_TTL_S..=MAX_WORKER_TTL_S).contains(&self.ttl_s) {
            let detail = format!("the TTL of {} s must be from {MIN_WORKER_TTL_S} to {MAX_WORKER_TTL_S}", self.ttl_s);
            return Err(Rejection::invalid(detail));
        }
        let value = self.session_value(role, i64::MAX, i64::MAX);
        if let Some(problem) = value.validation_error() {
            return Err(Rejection::invalid(problem));
        }
        let bytes = value.encode().len();
        if bytes > MAX_SESSION_BYTES {
            let detail = format!("the session takes {bytes} bytes, at most {MAX_SESSION_BYTES} are allowed");
            return Err(Rejection::ParameterTooLarge { detail });
        }
        Ok(role)
    }

    fn session_value(&self, role: WorkerRole, server_id: i64, lease_id: i64) -> SessionValue {
        SessionValue {
            server_id,
            server_name: role_name(role).to_owned(),
            address: self.address.clone(),
            trigger_kill: true,
            version: self.version.clone(),
            lease_id,
            host_name: self.hostname.clone(),
            server_labels: self.labels.clone(),
            capacity: self.capacity.clone(),
            ..SessionValue::default()
        }
    }
}

fn registered_reply(worker: &store::Worker, ttl_s: i64, existed: bool) -> Registered {
    Registered { server_id: worker.id, lease: worker.lease, ttl_s, revision: worker.revision, existed }
}

/// Returns the server id to assign and the new value of the counter. Skips ids that are in use although the counter is
/// lower.
fn next_id(ctx: &CommandContext<'_, '_>, counter: &[u8]) -> Result<(i64, i64), ApplyError> {
    let bad_counter = || Rejection::Internal { detail: "the counter of server ids holds no number".into() };
    let mut id = match keyspace::current_row(ctx.txn, counter)? {
        Some(row) => parse_counter(&row.value).ok_or_else(bad_counter)?,
        None => FIRST_SERVER_ID,
    };
    while !by_server_id(ctx.txn, id)?.is_empty() {
        id = id.checked_add(1).ok_or_else(bad_counter)?;
    }
    Ok((id, id.checked_add(1).ok_or_else(bad_counter)?))
}

pub(super) fn to_apply_error(error: MvccError) -> ApplyError {
    match error {
        MvccError::Storage(error) => error.into(),
        MvccError::Rejected(reason) => Rejection::invalid(format!("the key space refuses: {reason}")).into(),
    }
}
