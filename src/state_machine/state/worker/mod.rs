//! Worker nodes: query, data and streaming nodes, and proxies.
//!
//! A worker is defined by its session key in the key space. Nodes that write the key with the etcd API and nodes that
//! register with Roost's own API are therefore treated alike. The worker's row contains the key's data and the
//! operators' orders. The same apply that puts or deletes the key updates the row.
//!
//! One process may have several roles under one server id, each with its own session.

mod command;
mod feature;
mod patch;
mod register;
mod rows;
mod session;
mod version;

use std::collections::BTreeSet;
use std::io;

use roost_raft::kv::Read;

use super::limits::{MAX_WORKERS, scaled};
use super::tables::{WORKER_BOOK, WORKER_CHANGES, WORKERS};
use crate::pb::store::{self, WorkerRole};

pub use command::{WorkerCommand, WorkerReply};
pub use feature::{Feature, MILVUS_3, check_open, first_uses, has_way_back_ended, is_3, knows_3, obstacle, runs_3};
pub(super) use feature::{begin_use, record_use};
pub use patch::{PatchChange, exact_version, tested_before};
pub use register::{Capacity, RegisterWorker, counted, counter_key};
pub(super) use rows::follow;
pub use rows::{forget_all, skip_revisions};
pub use session::{SessionValue, folder, role_name, role_named};
pub(super) use session::{is_below_sessions, may_be_session};
pub use version::{VersionRange, parse_version};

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
    pub gone: Vec<(i64, WorkerRole)>,
}

/// Returns the live worker with this id and role.
pub fn find(read: &dyn Read, id: i64, role: WorkerRole) -> io::Result<Option<store::Worker>> {
    WORKERS.get(read, &(id, number(role)))
}

/// Returns every role of a server id, in the order of their numbers.
pub fn of_server(read: &dyn Read, id: i64) -> io::Result<Vec<store::Worker>> {
    let page = WORKERS.page(read, &id, None, scaled(MAX_WORKERS))?;
    Ok(page.into_iter().map(|(_, row)| row).collect())
}

/// Returns all workers by id and role.
pub fn all(read: &dyn Read) -> io::Result<Vec<store::Worker>> {
    let page = WORKERS.page(read, &(), None, scaled(MAX_WORKERS))?;
    Ok(page.into_iter().map(|(_, row)| row).collect())
}

/// Returns the session prefix, the revision and the number of the workers.
pub fn book(read: &dyn Read) -> io::Result<store::WorkerBook> {
    WORKER_BOOK.get_or_default(read, &())
}

/// Returns Milvus' root path, once a leader has set it.
pub(super) fn root(read: &dyn Read) -> io::Result<Option<String>> {
    Ok(session::root_of(&book(read)?.session_prefix).map(str::to_owned))
}

/// Returns the changes after the revision `after`. Revision 0 requests all workers.
pub fn changes(read: &dyn Read, after: u64) -> io::Result<WorkerChanges> {
    let book = book(read)?;
    let revision = book.revision;
    if after == revision && after > 0 {
        return Ok(WorkerChanges { revision, ..WorkerChanges::default() });
    }
    let known = after > 0 && after < revision && after.saturating_add(1) >= book.changes_from;
    if !known {
        return Ok(WorkerChanges { revision, reset: true, changed: all(read)?, gone: Vec::new() });
    }
    let named = WORKER_CHANGES.page(read, &(), Some(&after), scaled(rows::KEPT_CHANGES))?;
    let named: BTreeSet<(i64, u8)> = named.into_iter().map(|(_, name)| (name.id, number(name.role()))).collect();
    let mut changes = WorkerChanges { revision, ..WorkerChanges::default() };
    for (id, role) in named {
        match WORKERS.get(read, &(id, role))? {
            Some(row) => changes.changed.push(row),
            None => changes.gone.push((id, WorkerRole::try_from(i32::from(role)).unwrap_or_default())),
        }
    }
    Ok(changes)
}

/// Returns the role as encoded in keys.
fn number(role: WorkerRole) -> u8 {
    u8::try_from(i32::from(role)).unwrap_or_default()
}
