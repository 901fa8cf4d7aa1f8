//! The rows of workers, which follow their session keys. Also maintains the worker book and the latest changes.

use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;

use roost_raft::kv::{Read, Space, Txn};

use super::session::{SessionKey, SessionValue, folder, role_name};
use super::version::VersionRange;
use super::{all, find, number};
use crate::pb::etcd::api::PutRequest;
use crate::pb::store::{self, WorkerRole};
use crate::state::limits::{MAX_WORKERS, scaled};
use crate::state::tables::{WORKER_BOOK, WORKER_CHANGES, WORKER_REQUESTS, WORKERS};
use crate::state::{Event, keyspace};

/// Number of changes that are kept. Subscribers that missed more must read all workers.
pub(super) const KEPT_CHANGES: usize = MAX_WORKERS;
/// Number of server ids that a cluster created from a backup skips, more than nodes register after any backup.
const ID_MARGIN: i64 = 1_000_000;

/// Updates the rows of workers after keys were changed that may be sessions.
pub(in crate::state) fn follow(
    txn: &mut Txn<'_>,
    events: &mut Vec<Event>,
    now_ms: u64,
    keys: &[Vec<u8>],
) -> io::Result<()> {
    let Some(mut rows) = Rows::open(txn, events, now_ms)? else { return Ok(()) };
    let before = rows.book.revision;
    for key in keys {
        rows.refresh(key)?;
    }
    if rows.book.revision != before {
        rows.close();
    }
    Ok(())
}

/// Whether the worker has a reason to hand over all its work. A refused worker is not simply ignored: it may still
/// write to the logs that it had before.
pub(super) fn must_drain(worker: &store::Worker) -> bool {
    worker.stopping || worker.drain_ordered || worker.refused
}

/// The rows of workers within one command.
pub(super) struct Rows<'r, 't> {
    txn: &'r mut Txn<'t>,
    events: &'r mut Vec<Event>,
    now_ms: u64,
    book: store::WorkerBook,
}

impl<'r, 't> Rows<'r, 't> {
    /// Returns `None` until a leader has set the prefix of sessions.
    pub fn open(txn: &'r mut Txn<'t>, events: &'r mut Vec<Event>, now_ms: u64) -> io::Result<Option<Self>> {
        let book = WORKER_BOOK.get(txn, &())?;
        Ok(book.map(|book| Rows { txn, events, now_ms, book }))
    }

    /// Stores the workers' revision counter, and returns its value.
    pub fn close(self) -> u64 {
        WORKER_BOOK.put(self.txn, &(), &self.book);
        self.book.revision
    }

    /// Uses the sessions under `root` from now on. Returns whether the root has changed.
    pub fn set_prefix(txn: &'r mut Txn<'t>, events: &'r mut Vec<Event>, now_ms: u64, root: &str) -> io::Result<bool> {
        let (session_prefix, known) = (folder(root), WORKER_BOOK.get(txn, &())?);
        if known.as_ref().is_some_and(|book| book.session_prefix == session_prefix) {
            return Ok(false);
        }
        // Revision 0 is reserved: readers use it to request all workers.
        let book = known.unwrap_or(store::WorkerBook { revision: 1, changes_from: 2, ..Default::default() });
        let mut rows = Rows { txn, events, now_ms, book };
        for worker in all(rows.txn)? {
            rows.remove(&worker);
        }
        rows.book.session_prefix = session_prefix;
        for key in sessions_in(rows.txn, &rows.book.session_prefix)? {
            rows.refresh(&key)?;
        }
        rows.close();
        Ok(true)
    }

    /// Refuses the workers outside these versions from now on.
    pub fn set_served(
        txn: &'r mut Txn<'t>,
        events: &'r mut Vec<Event>,
        now_ms: u64,
        served: Option<VersionRange>,
    ) -> io::Result<()> {
        let Some(mut rows) = Rows::open(txn, events, now_ms)? else { return Ok(()) };
        rows.book.set_served(served);
        for mut worker in all(rows.txn)? {
            if worker.refused != rows.refuses(&worker.version) {
                worker.refused = !worker.refused;
                worker.draining = must_drain(&worker);
                rows.put(worker);
            }
        }
        rows.close();
        Ok(())
    }

    fn refuses(&self, version: &str) -> bool {
        self.book.served().is_some_and(|served| served.excludes(version))
    }

    /// Updates the worker whose session this key may be.
    fn refresh(&mut self, key: &[u8]) -> io::Result<()> {
        let Some(place) = SessionKey::of(key).filter(|place| place.folder == self.book.session_prefix) else {
            return Ok(());
        };
        let known = find(self.txn, place.id, place.role)?;
        let row = keyspace::current(self.txn, key)?;
        let session = row.and_then(|row| Some((SessionValue::of(&place, &row)?, row)));
        match (known, session) {
            (None, None) => {}
            (Some(worker), None) => self.remove(&worker),
            (Some(worker), Some((value, row))) => self.update(place, &worker, value, &row),
            (None, Some(_)) if self.book.workers >= scaled(MAX_WORKERS) as u64 => {}
            (None, Some((value, row))) => {
                self.book.workers = self.book.workers.saturating_add(1);
                let worker = self.registered(place, value, &row);
                self.put(worker);
            }
        }
        Ok(())
    }

    /// Returns the row of a newly registered worker.
    fn registered(&self, place: SessionKey<'_>, value: SessionValue, row: &store::KeyRow) -> store::Worker {
        let refused = self.refuses(&value.version);
        store::Worker {
            id: place.id,
            role: place.role.into(),
            address: value.address,
            version: value.version,
            hostname: value.host_name,
            labels: value.server_labels,
            capacity: value.capacity.map(Into::into),
            lease: row.lease,
            key: super::session::key(place.folder, place.role, place.id),
            draining: value.stopping || refused,
            refused,
            stopping: value.stopping,
            registered_ms: self.now_ms,
            created_revision: row.create_revision,
            ..store::Worker::default()
        }
    }

    fn update(&mut self, place: SessionKey<'_>, known: &store::Worker, value: SessionValue, row: &store::KeyRow) {
        let now = self.registered(place, value, row);
        if known.created_revision != now.created_revision || known.lease != now.lease {
            // Another process has the same id.
            self.delete_request(known);
            return self.put(now);
        }
        let now = store::Worker {
            draining: now.draining || known.drain_ordered,
            frozen: known.frozen,
            registered_ms: known.registered_ms,
            revision: known.revision,
            drain_ordered: known.drain_ordered,
            request: known.request.clone(),
            ..now
        };
        if now != *known {
            self.put(now);
        }
    }

    /// Writes a changed row.
    pub fn put(&mut self, mut worker: store::Worker) {
        worker.revision = self.changed(worker.id, worker.role());
        WORKERS.put(self.txn, &(worker.id, number(worker.role())), &worker);
    }

    fn remove(&mut self, worker: &store::Worker) {
        WORKERS.delete(self.txn, &(worker.id, number(worker.role())));
        self.delete_request(worker);
        self.book.workers = self.book.workers.saturating_sub(1);
        self.changed(worker.id, worker.role());
    }

    fn delete_request(&mut self, worker: &store::Worker) {
        if !worker.request.is_empty() {
            WORKER_REQUESTS.delete(self.txn, &worker.request);
        }
    }

    /// Records the change and emits its event. Returns the new revision.
    fn changed(&mut self, id: i64, role: WorkerRole) -> u64 {
        let book = &mut self.book;
        book.revision = book.revision.saturating_add(1);
        WORKER_CHANGES.put(self.txn, &book.revision, &store::WorkerName { id, role: role.into() });
        if book.revision.saturating_sub(book.changes_from) >= scaled(KEPT_CHANGES) as u64 {
            WORKER_CHANGES.delete(self.txn, &book.changes_from);
            book.changes_from = book.changes_from.saturating_add(1);
        }
        let event = Event::WorkerChanged { id };
        if self.events.last() != Some(&event) {
            self.events.push(event);
        }
        book.revision
    }
}

/// Returns the keys in a folder whose names are those of workers' sessions, a bounded number per role.
fn sessions_in(read: &dyn Read, folder: &str) -> io::Result<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    for role in [WorkerRole::StreamingNode, WorkerRole::QueryNode, WorkerRole::DataNode, WorkerRole::Proxy] {
        let most = keys.len() + scaled(MAX_WORKERS);
        let prefix = format!("{folder}{}-", role_name(role)).into_bytes();
        read.scan_prefix(Space::KEYS, &prefix, &mut |key, _| {
            keys.push(key.to_vec());
            Ok(if keys.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
    }
    Ok(keys)
}

/// For a new cluster from a backup: ends all sessions, with everything else that is bound to their leases.
pub fn forget_all(txn: &mut Txn<'_>) -> io::Result<()> {
    let leases: BTreeSet<i64> = all(txn)?.into_iter().map(|worker| worker.lease).filter(|lease| *lease != 0).collect();
    for lease in leases {
        keyspace::revoke(txn, &mut Vec::new(), 0, lease).map_err(io::Error::other)?;
    }
    Ok(())
}

/// For a new cluster from a backup: skips revisions, so that subscribers of the old cluster read everything again. Also
/// skips server ids that the old cluster may have assigned after the backup.
pub fn skip_revisions(txn: &mut Txn<'_>, margin: u64) -> io::Result<()> {
    let Some(mut book) = WORKER_BOOK.get(txn, &())? else { return Ok(()) };
    WORKER_CHANGES.clear(txn)?;
    book.revision = book.revision.saturating_add(margin);
    book.changes_from = book.revision.saturating_add(1);
    let counter = super::register::counter_key(&book.session_prefix);
    WORKER_BOOK.put(txn, &(), &book);
    let Some(row) = keyspace::current(txn, &counter)? else { return Ok(()) };
    let Some(next) = super::register::counted(&row.value).and_then(|next| next.checked_add(ID_MARGIN)) else {
        return Ok(());
    };
    let put = PutRequest { key: counter, value: next.to_string().into_bytes(), ..PutRequest::default() };
    keyspace::put_all(txn, &mut Vec::new(), 0, vec![put]).map_err(io::Error::other)?;
    Ok(())
}
