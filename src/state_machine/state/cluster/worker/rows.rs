//! Keeps the worker rows in sync with their session keys, along with the registry revision and the change history.

use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;

use roost_machine::kv::{Read, Space, Txn};

use super::counter::{counter_key, parse_counter};
use super::session::{SessionKey, SessionValue, role_name, session_prefix};
use super::version::VersionRange;
use super::{all, find, role_key};
use crate::pb::etcd::api::PutRequest;
use crate::pb::store::{self, WorkerRole};
use crate::state::engine::limits::{MAX_WORKERS, test_scaled};
use crate::state::engine::tables::{WORKER_CHANGES, WORKER_META, WORKER_REQUESTS, WORKERS};
use crate::state::{Event, keyspace};

/// Number of changes that are kept. Subscribers that missed more must read all workers.
pub(super) const HISTORY_LEN: usize = MAX_WORKERS;
/// A restored cluster skips one server id for this many revisions.
const REVISIONS_PER_ID: u64 = 1000;

/// Updates the worker rows for changed keys that may be session keys.
pub(crate) fn sync_sessions(
    txn: &mut Txn<'_>,
    events: &mut Vec<Event>,
    now_ms: u64,
    keys: &[Vec<u8>],
) -> io::Result<()> {
    let Some(mut registry) = RegistryWriter::open(txn, events, now_ms)? else { return Ok(()) };
    let before = registry.meta.revision;
    for key in keys {
        registry.refresh(key)?;
    }
    if registry.meta.revision != before {
        registry.finish();
    }
    Ok(())
}

/// Whether the worker must hand over all its work: it is stopping, an operator drains it, or its version is unsupported
/// (`refused`). A refused worker cannot just be ignored, because it may still write to the WALs that it owns.
pub(super) fn must_drain(worker: &store::Worker) -> bool {
    worker.stopping || worker.drain_ordered || worker.refused
}

/// Updates the worker registry within one command.
pub(super) struct RegistryWriter<'r, 't> {
    txn: &'r mut Txn<'t>,
    events: &'r mut Vec<Event>,
    now_ms: u64,
    meta: store::WorkerBook,
}

impl<'r, 't> RegistryWriter<'r, 't> {
    /// Returns `None` until a leader has set the session prefix.
    pub fn open(txn: &'r mut Txn<'t>, events: &'r mut Vec<Event>, now_ms: u64) -> io::Result<Option<Self>> {
        let meta = WORKER_META.get(txn, &())?;
        Ok(meta.map(|meta| RegistryWriter { txn, events, now_ms, meta }))
    }

    /// Writes the registry metadata, and returns its revision.
    pub fn finish(self) -> u64 {
        WORKER_META.put(self.txn, &(), &self.meta);
        self.meta.revision
    }

    /// Uses the sessions under `root` from now on. Returns whether the root has changed.
    pub fn set_prefix(txn: &'r mut Txn<'t>, events: &'r mut Vec<Event>, now_ms: u64, root: &str) -> io::Result<bool> {
        let session_prefix = session_prefix(root);
        let old = WORKER_META.get(txn, &())?;
        if old.as_ref().is_some_and(|meta| meta.session_prefix == session_prefix) {
            return Ok(false);
        }
        // Revision 0 is reserved: readers use it to request all workers.
        let meta = old.unwrap_or(store::WorkerBook { revision: 1, changes_from: 2, ..Default::default() });
        let mut registry = RegistryWriter { txn, events, now_ms, meta };
        for worker in all(registry.txn)? {
            registry.remove(&worker);
        }
        registry.meta.session_prefix = session_prefix;
        for key in session_keys(registry.txn, &registry.meta.session_prefix)? {
            registry.refresh(&key)?;
        }
        registry.finish();
        Ok(true)
    }

    /// Sets the supported versions, and marks the workers outside that range as refused.
    pub fn set_supported(
        txn: &'r mut Txn<'t>,
        events: &'r mut Vec<Event>,
        now_ms: u64,
        supported: Option<VersionRange>,
    ) -> io::Result<()> {
        let Some(mut registry) = RegistryWriter::open(txn, events, now_ms)? else { return Ok(()) };
        registry.meta.set_supported(supported);
        for mut worker in all(registry.txn)? {
            if worker.refused != registry.is_unsupported(&worker.version) {
                worker.refused = !worker.refused;
                worker.draining = must_drain(&worker);
                registry.put(worker);
            }
        }
        registry.finish();
        Ok(())
    }

    fn is_unsupported(&self, version: &str) -> bool {
        self.meta.supported().is_some_and(|supported| supported.excludes(version))
    }

    /// Syncs the worker row for `key`, if it is a session key.
    fn refresh(&mut self, key: &[u8]) -> io::Result<()> {
        let Some(parsed) = SessionKey::parse(key).filter(|parsed| parsed.prefix == self.meta.session_prefix) else {
            return Ok(());
        };
        let old = find(self.txn, parsed.id, parsed.role)?;
        let row = keyspace::current_row(self.txn, key)?;
        let session = row.and_then(|row| Some((SessionValue::parse(&parsed, &row)?, row)));
        match (old, session) {
            (None, None) => {}
            (Some(worker), None) => self.remove(&worker),
            (Some(worker), Some((value, row))) => self.update(parsed, &worker, value, &row),
            (None, Some(_)) if self.meta.workers >= test_scaled(MAX_WORKERS) as u64 => {}
            (None, Some((value, row))) => {
                self.meta.workers = self.meta.workers.saturating_add(1);
                let worker = self.new_worker(parsed, value, &row);
                self.put(worker);
            }
        }
        Ok(())
    }

    fn new_worker(&self, key: SessionKey<'_>, value: SessionValue, row: &store::KeyRow) -> store::Worker {
        let refused = self.is_unsupported(&value.version);
        store::Worker {
            id: key.id,
            role: key.role.into(),
            address: value.address,
            version: value.version,
            hostname: value.host_name,
            labels: value.server_labels,
            capacity: value.capacity.map(Into::into),
            lease: row.lease,
            key: super::session::key(key.prefix, key.role, key.id),
            draining: value.stopping || refused,
            refused,
            stopping: value.stopping,
            registered_ms: self.now_ms,
            created_revision: row.create_revision,
            ..store::Worker::default()
        }
    }

    fn update(&mut self, key: SessionKey<'_>, old: &store::Worker, value: SessionValue, row: &store::KeyRow) {
        let new = self.new_worker(key, value, row);
        if old.created_revision != new.created_revision || old.lease != new.lease {
            // Another process has the same id.
            self.delete_request(old);
            return self.put(new);
        }
        let new = store::Worker {
            draining: new.draining || old.drain_ordered,
            frozen: old.frozen,
            registered_ms: old.registered_ms,
            revision: old.revision,
            drain_ordered: old.drain_ordered,
            request: old.request.clone(),
            ..new
        };
        if new != *old {
            self.put(new);
        }
    }

    pub fn put(&mut self, mut worker: store::Worker) {
        worker.revision = self.record_change(worker.id, worker.role());
        WORKERS.put(self.txn, &(worker.id, role_key(worker.role())), &worker);
    }

    fn remove(&mut self, worker: &store::Worker) {
        WORKERS.delete(self.txn, &(worker.id, role_key(worker.role())));
        self.delete_request(worker);
        self.meta.workers = self.meta.workers.saturating_sub(1);
        self.record_change(worker.id, worker.role());
    }

    fn delete_request(&mut self, worker: &store::Worker) {
        if !worker.request.is_empty() {
            WORKER_REQUESTS.delete(self.txn, &worker.request);
        }
    }

    /// Records the change and emits its event. Returns the new revision.
    fn record_change(&mut self, id: i64, role: WorkerRole) -> u64 {
        let meta = &mut self.meta;
        meta.revision = meta.revision.saturating_add(1);
        WORKER_CHANGES.put(self.txn, &meta.revision, &store::WorkerName { id, role: role.into() });
        if meta.revision.saturating_sub(meta.changes_from) >= test_scaled(HISTORY_LEN) as u64 {
            WORKER_CHANGES.delete(self.txn, &meta.changes_from);
            meta.changes_from = meta.changes_from.saturating_add(1);
        }
        let event = Event::WorkerChanged { id };
        if self.events.last() != Some(&event) {
            self.events.push(event);
        }
        meta.revision
    }
}

/// Returns the worker session keys under a session prefix, a bounded number per role.
fn session_keys(read: &dyn Read, session_prefix: &str) -> io::Result<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    for role in [WorkerRole::StreamingNode, WorkerRole::QueryNode, WorkerRole::DataNode, WorkerRole::Proxy] {
        let limit = keys.len() + test_scaled(MAX_WORKERS);
        let prefix = format!("{session_prefix}{}-", role_name(role)).into_bytes();
        read.scan_prefix(Space::KEYS, &prefix, &mut |key, _| {
            keys.push(key.to_vec());
            Ok(if keys.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
    }
    Ok(keys)
}

/// After a restore: revokes all session leases, which also deletes every other key attached to them.
pub fn revoke_all(txn: &mut Txn<'_>) -> io::Result<()> {
    let leases: BTreeSet<i64> = all(txn)?.into_iter().map(|worker| worker.lease).filter(|lease| *lease != 0).collect();
    for lease in leases {
        keyspace::revoke(txn, &mut Vec::new(), 0, lease).map_err(io::Error::other)?;
    }
    Ok(())
}

/// After a restore: skips revisions, so that subscribers of the old cluster reload everything. Also skips the server
/// ids that the old cluster may have assigned after the backup.
pub fn skip_revisions(txn: &mut Txn<'_>, margin: u64) -> io::Result<()> {
    let Some(mut meta) = WORKER_META.get(txn, &())? else { return Ok(()) };
    WORKER_CHANGES.clear(txn)?;
    meta.revision = meta.revision.saturating_add(margin);
    meta.changes_from = meta.revision.saturating_add(1);
    let counter = counter_key(&meta.session_prefix);
    WORKER_META.put(txn, &(), &meta);
    let Some(row) = keyspace::current_row(txn, &counter)? else { return Ok(()) };
    let id_margin = (margin / REVISIONS_PER_ID).cast_signed();
    let Some(next) = parse_counter(&row.value).and_then(|next| next.checked_add(id_margin)) else {
        return Ok(());
    };
    let put = PutRequest { key: counter, value: next.to_string().into_bytes(), ..PutRequest::default() };
    keyspace::put_all(txn, &mut Vec::new(), 0, vec![put]).map_err(io::Error::other)?;
    Ok(())
}
