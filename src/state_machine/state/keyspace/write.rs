//! The MVCC write path: applies puts and deletes under one main revision, and collects their watch events.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use prost::Message;
use roost_machine::kv::{Read, Space, Txn};

use super::budget::Budget;
use super::error::{KeyspaceError, MvccError};
use super::lease;
use super::range::{KV_FRAMING_BYTES, header};
use super::rows::{self, KeySpan, Revision, Revisions, decode, key_space, key_value, version_key, walk_rows};
use super::versions::{deletion_value, is_indexed, link_to, put_change};
use crate::pb::etcd::api::{DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse};
use crate::pb::etcd::kv;
use crate::pb::store;
use crate::state::cluster::{settings, worker};
use crate::state::engine::event::KeysChanged;
use crate::state::engine::limits::{MAX_CHANGED_KEYS, MAX_DELETED_KEY_BYTES, MAX_EVENT_BYTES};
use crate::state::engine::tables::KEY_SPACE;
use crate::state::{Event, Rules};

const PREV_KV_OVERHEAD_BYTES: usize = 64;

/// An existing key that is about to be deleted.
struct DeletedKey {
    key: Vec<u8>,
    lease: i64,
    link: store::ChangeHead,
    index_value: Vec<u8>,
    /// `None` if its value is not kept in memory, and so cannot be reported.
    old: Option<store::KeyRow>,
}

impl DeletedKey {
    fn new(key: Vec<u8>, old: store::KeyRow) -> Self {
        DeletedKey { key, lease: old.lease, link: link_to(&old), index_value: deletion_value(&old), old: Some(old) }
    }
}

/// The changes of one main revision. Reads at earlier revisions do not see them. [`Writer::finish`] makes the revision
/// current.
pub(super) struct Writer<'w, 't> {
    txn: &'w mut Txn<'t>,
    space: store::KeySpace,
    /// Whether a put gives a chain to a key that has none (versions.rs).
    starts_chains: bool,
    /// The number of changes so far, which is also the next sub revision.
    changed: i64,
    /// `None` once the events are too large to buffer.
    events: Option<Vec<kv::Event>>,
    event_bytes: usize,
    /// Changed keys that may be sessions of worker nodes.
    sessions: Vec<Vec<u8>>,
    /// Changed keys that may be settings of Milvus.
    settings: Vec<Vec<u8>>,
}

impl<'w, 't> Writer<'w, 't> {
    pub fn new(txn: &'w mut Txn<'t>) -> io::Result<Self> {
        Ok(Writer {
            space: key_space(txn)?,
            txn,
            starts_chains: false,
            changed: 0,
            events: Some(Vec::new()),
            event_bytes: 0,
            sessions: Vec::new(),
            settings: Vec::new(),
        })
    }

    /// Returns a writer for a client's request. Roost's own writes are too few to gain from chains.
    pub fn for_request(txn: &'w mut Txn<'t>, rules: Rules) -> io::Result<Self> {
        Ok(Writer { starts_chains: rules.chains_versions(), ..Writer::new(txn)? })
    }

    pub fn read(&self) -> &dyn Read {
        self.txn
    }

    /// Returns the revisions of the key space, including the changes so far.
    pub fn revisions(&self) -> Revisions {
        let Revisions { current, compacted } = Revisions::from_row(&self.space);
        Revisions { current: current + i64::from(self.changed > 0), compacted }
    }

    /// Makes the changes the newest revision and emits their event. Returns the current revision.
    pub fn finish(self, events: &mut Vec<Event>, now_ms: u64) -> io::Result<i64> {
        let Writer { txn, mut space, changed, events: changes, sessions, settings, .. } = self;
        if changed > 0 {
            space.revision += 1;
            KEY_SPACE.put(txn, &(), &space);
            let changed = KeysChanged { revision: space.revision, events: changes };
            events.push(Event::KeysChanged(Arc::new(changed)));
        }
        if !sessions.is_empty() {
            worker::sync_sessions(txn, events, now_ms, &sessions)?;
        }
        if !settings.is_empty() {
            settings::emit_changes(txn, events, &settings)?;
        }
        Ok(space.revision)
    }

    /// Remembers a key that may be a worker's session or a setting, so that `finish` updates the derived rows.
    fn track_key(&mut self, key: &[u8]) {
        if worker::may_be_session(key) {
            self.sessions.push(key.to_vec());
        }
        if settings::may_be_setting(key) {
            self.settings.push(key.to_vec());
        }
    }

    pub fn put(&mut self, request: PutRequest, budget: &mut Budget) -> Result<PutResponse, MvccError> {
        let PutRequest { key, mut value, mut lease, prev_kv, ignore_value, ignore_lease } = request;
        if key.is_empty() {
            return Err(KeyspaceError::Malformed.into());
        }
        if lease != 0 && !lease::is_active(self.txn, lease)? {
            return Err(KeyspaceError::LeaseNotFound.into());
        }
        budget.charge_key()?;
        let old = rows::current(self.txn, &key)?;
        if ignore_value || ignore_lease {
            let old = old.as_ref().ok_or(KeyspaceError::KeyNotFound)?;
            if ignore_value {
                budget.charge_copy(old.value.len())?;
                value.clone_from(&old.value);
            }
            if ignore_lease {
                lease = old.lease;
            }
        }
        let previous = match &old {
            Some(old) if prev_kv => {
                budget.charge_bytes(key.len() + old.value.len() + PREV_KV_OVERHEAD_BYTES)?;
                Some(key_value(key.clone(), old.clone()))
            }
            _ => None,
        };
        self.set(key, value, lease, old)?;
        Ok(PutResponse { header: header(self.revisions().current), prev_kv: previous })
    }

    fn set(&mut self, key: Vec<u8>, value: Vec<u8>, lease: i64, old: Option<store::KeyRow>) -> Result<(), MvccError> {
        let rev = self.next_revision()?;
        self.track_key(&key);
        lease::attach(self.txn, &key, old.as_ref().map_or(0, |old| old.lease), lease);
        let has_chain = self.starts_chains || old.as_ref().is_some_and(|old| old.mod_sub.is_some());
        let row = store::KeyRow {
            create_revision: old.as_ref().map_or(rev.main, |old| old.create_revision),
            mod_revision: rev.main,
            version: old.as_ref().map_or(0, |old| old.version) + 1,
            value,
            lease,
            mod_sub: has_chain.then_some(rev.sub),
        };
        self.txn.put(Space::KEYS, key.as_slice(), row.encode_to_vec());
        if is_indexed(&row) {
            self.txn.put(Space::VERSIONS, version_key(&key, rev), Vec::new());
        }
        let kv = key_value(key, row);
        put_change(self.txn, rev, &kv, &old.as_ref().map_or_default(link_to))?;
        self.push_event(kv::event::EventType::Put, kv, old);
        Ok(())
    }

    /// Stores a key of another etcd as it is. Its change is indexed, because its row names another revision.
    pub fn adopt(&mut self, kv: kv::KeyValue) -> Result<(), MvccError> {
        let rev = self.next_revision()?;
        self.track_key(&kv.key);
        let old = rows::current(self.txn, &kv.key)?;
        lease::attach(self.txn, &kv.key, old.as_ref().map_or(0, |old| old.lease), kv.lease);
        put_change(self.txn, rev, &kv, &old.as_ref().map_or_default(link_to))?;
        let kv::KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
        let row = store::KeyRow { create_revision, mod_revision, version, value, lease, mod_sub: None };
        self.txn.put(Space::VERSIONS, version_key(&key, rev), Vec::new());
        self.txn.put(Space::KEYS, key, row.encode_to_vec());
        self.events = None;
        Ok(())
    }

    pub fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        budget: &mut Budget,
    ) -> Result<DeleteRangeResponse, MvccError> {
        if request.key.is_empty() {
            return Err(KeyspaceError::Malformed.into());
        }
        let span = KeySpan::new(&request.key, &request.range_end);
        let rows = self.collect_range(span, request.prev_kv, budget)?;
        let deleted = i64::try_from(rows.len()).unwrap_or(i64::MAX);
        let mut prev_kvs = Vec::new();
        for key in rows {
            if request.prev_kv {
                prev_kvs.extend(key.old.clone().map(|old| key_value(key.key.clone(), old)));
            }
            self.delete(key)?;
        }
        Ok(DeleteRangeResponse { header: header(self.revisions().current), deleted, prev_kvs })
    }

    /// Returns the keys to delete. A large deletion must not load all values into memory.
    fn collect_range(
        &self,
        span: KeySpan<'_>,
        with_values: bool,
        budget: &mut Budget,
    ) -> Result<Vec<DeletedKey>, MvccError> {
        let mut rows = Vec::new();
        let mut key_bytes = 0;
        let mut event_bytes = self.event_bytes;
        walk_rows(self.txn, span, false, &mut |key, row| {
            budget.charge_key()?;
            key_bytes += key.len();
            if rows.len() >= MAX_CHANGED_KEYS || key_bytes > MAX_DELETED_KEY_BYTES {
                return Err(MvccError::Rejected(KeyspaceError::TooManyKeys));
            }
            let old: store::KeyRow = decode(row)?;
            if with_values {
                budget.charge_bytes(key_value(key.to_vec(), old.clone()).encoded_len() + KV_FRAMING_BYTES)?;
            }
            event_bytes += 2 * key.len() + old.value.len();
            let mut deleted = DeletedKey::new(key.to_vec(), old);
            deleted.old.take_if(|_| !with_values && event_bytes > MAX_EVENT_BYTES);
            rows.push(deleted);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(rows)
    }

    fn delete(&mut self, DeletedKey { key, lease, link, index_value, old }: DeletedKey) -> Result<(), MvccError> {
        let rev = self.next_revision()?;
        self.track_key(&key);
        lease::attach(self.txn, &key, lease, 0);
        self.txn.delete(Space::KEYS, key.as_slice());
        self.txn.put(Space::VERSIONS, version_key(&key, rev), index_value);
        let mut tombstone = kv::KeyValue { key, ..kv::KeyValue::default() };
        put_change(self.txn, rev, &tombstone, &link)?;
        tombstone.mod_revision = rev.main;
        if old.is_some() {
            self.push_event(kv::event::EventType::Delete, tombstone, old);
        } else {
            self.events = None;
        }
        Ok(())
    }

    /// Deletes a key whose lease was revoked or has expired.
    pub fn delete_key(&mut self, key: Vec<u8>) -> Result<(), MvccError> {
        match rows::current(self.txn, &key)? {
            Some(old) => self.delete(DeletedKey::new(key, old)),
            None => Err(rows::corrupt("a lease refers to a missing key").into()),
        }
    }

    fn next_revision(&mut self) -> Result<Revision, MvccError> {
        let rev = Revision::new(self.space.revision + 1, self.changed);
        self.changed += 1;
        if self.changed > MAX_CHANGED_KEYS as i64 {
            return Err(KeyspaceError::TooManyKeys.into());
        }
        Ok(rev)
    }

    fn push_event(&mut self, kind: kv::event::EventType, kv: kv::KeyValue, old: Option<store::KeyRow>) {
        let Some(events) = &mut self.events else { return };
        let old_bytes = old.as_ref().map_or(0, |old| kv.key.len() + old.value.len());
        self.event_bytes += kv.key.len() + kv.value.len() + old_bytes;
        if self.event_bytes > MAX_EVENT_BYTES {
            self.events = None;
            return;
        }
        let prev_kv = match old {
            // This command changed the key before. As in etcd, the event has the value from before the revision.
            Some(old) if old.mod_revision == kv.mod_revision => {
                let earlier =
                    events.iter().find(|event| event.kv.as_ref().is_some_and(|earlier| earlier.key == kv.key));
                earlier.and_then(|event| event.prev_kv.clone())
            }
            old => old.map(|old| key_value(kv.key.clone(), old)),
        };
        events.push(kv::Event { r#type: kind.into(), kv: Some(kv), prev_kv });
    }
}
