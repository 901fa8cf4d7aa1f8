//! Worker nodes: query, data and streaming nodes, and proxies.
//!
//! A worker is defined by its session key in the key space, so nodes that write the key through the etcd API and nodes
//! that register through Roost's own API are treated alike. The worker's row holds the session data and the operator's
//! drain and freeze flags. The same apply that puts or deletes the key updates the row.
//!
//! One process may have several roles under one server id, each with its own session.

mod alter;
mod configure;
mod counter;
mod deregister;
mod drain;
mod feature;
mod freeze;
mod patch;
mod register;
mod rows;
pub(crate) mod session;
mod set_prefix;
mod version;

use std::collections::BTreeSet;
use std::io;

use roost_machine::kv::Read;

use crate::pb::store::{self, WorkerRole};
use crate::state::engine::limits::{MAX_WORKERS, test_scaled};
use crate::state::engine::registry::{commands, replies};
use crate::state::engine::tables::{WORKER_CHANGES, WORKER_META, WORKERS};

pub use configure::ConfigureWorkers;
pub use counter::{counter_key, parse_counter};
pub use deregister::DeregisterWorker;
pub use drain::DrainWorker;
pub use feature::{
    Feature, MILVUS_3, blocker, check_available, first_uses, has_milvus3, is_milvus3, is_rollback_blocked,
    runs_milvus3, was_used,
};
pub(crate) use feature::{record_use, use_feature};
pub use freeze::FreezeWorkers;
pub use patch::{PatchChange, exact_version, last_tested_before};
pub use register::RegisterWorker;
pub(crate) use rows::sync_sessions;
pub use rows::{revoke_all, skip_revisions};
pub use session::{NodeCapacity, SessionValue, parse_role, role_name, session_prefix};
pub(crate) use session::{is_under_session_prefix, may_be_session};
pub use set_prefix::SetWorkerPrefix;
pub use version::{VersionRange, parse_version};

commands! {
    pub enum WorkerCommand in Command {
        0 => SetPrefix(SetWorkerPrefix),
        1 => Register(RegisterWorker),
        2 => Drain(DrainWorker),
        3 => Freeze(FreezeWorkers),
        4 => Leave(DeregisterWorker),
        5 => Configure(ConfigureWorkers),
    }
}

replies! {
    pub enum WorkerReply in Reply::Worker {
        0 => Founded {
            /// Whether the root path changed.
            changed: bool,
        },
        1 => Registered {
            server_id: i64,
            lease: i64,
            ttl_s: i64,
            revision: u64,
            /// Whether an earlier request with the same id registered the worker.
            existed: bool,
        },
        2 => Altered { revision: u64, changed: bool },
        3 => Left { existed: bool },
    }
}

/// The changes of workers since a revision.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WorkerChanges {
    /// The revision up to which the changes are complete.
    pub revision: u64,
    /// Whether `changed` contains all workers, because the changes since the revision are no longer available.
    pub reset: bool,
    /// Sorted by id and role.
    pub changed: Vec<store::Worker>,
    /// Server ids and roles of the removed workers.
    pub removed: Vec<(i64, WorkerRole)>,
}

/// Returns the live worker with this id and role.
pub fn find(read: &dyn Read, id: i64, role: WorkerRole) -> io::Result<Option<store::Worker>> {
    WORKERS.get(read, &(id, role_key(role)))
}

/// Returns a server's workers, one per role, in role order.
pub fn by_server_id(read: &dyn Read, id: i64) -> io::Result<Vec<store::Worker>> {
    WORKERS.rows(read, &id, None, test_scaled(MAX_WORKERS))
}

/// Returns all workers, ordered by id and role.
pub fn all(read: &dyn Read) -> io::Result<Vec<store::Worker>> {
    WORKERS.rows(read, &(), None, test_scaled(MAX_WORKERS))
}

/// Returns the worker registry's session prefix, revision and worker count.
pub fn meta(read: &dyn Read) -> io::Result<store::WorkerBook> {
    WORKER_META.get_or_default(read, &())
}

/// Returns Milvus' root path, once a leader has set it.
pub fn root(read: &dyn Read) -> io::Result<Option<String>> {
    Ok(session::root_path(&meta(read)?.session_prefix).map(str::to_owned))
}

/// Returns the changes after the revision `after`. Revision 0 requests all workers.
pub fn changes(read: &dyn Read, after: u64) -> io::Result<WorkerChanges> {
    let meta = meta(read)?;
    let revision = meta.revision;
    if after == revision && after > 0 {
        return Ok(WorkerChanges { revision, ..WorkerChanges::default() });
    }
    let has_history = after > 0 && after < revision && after.saturating_add(1) >= meta.changes_from;
    if !has_history {
        return Ok(WorkerChanges { revision, reset: true, changed: all(read)?, removed: Vec::new() });
    }
    let keys = WORKER_CHANGES.page(read, &(), Some(&after), test_scaled(rows::HISTORY_LEN))?;
    let keys: BTreeSet<(i64, u8)> = keys.into_iter().map(|(_, name)| (name.id, role_key(name.role()))).collect();
    let mut changes = WorkerChanges { revision, ..WorkerChanges::default() };
    for (id, role) in keys {
        match WORKERS.get(read, &(id, role))? {
            Some(row) => changes.changed.push(row),
            None => changes.removed.push((id, WorkerRole::try_from(i32::from(role)).unwrap_or_default())),
        }
    }
    Ok(changes)
}

/// Returns the role as encoded in keys.
fn role_key(role: WorkerRole) -> u8 {
    u8::try_from(i32::from(role)).unwrap_or_default()
}
