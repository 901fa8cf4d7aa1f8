//! Lazy bulk deletes and moves of grants, using marker rows that work like range tombstones.
//!
//! A collection or role may have hundreds of thousands of grants, and a long apply blocks every other command. Beyond a
//! limit, a drop or rename therefore leaves the grants in place and writes one marker:
//!
//! - a *shift* on an object: all earlier grants on the object count as deleted, or as moved to another object. A
//!   shift on the object `*` deletes all earlier grants in its database;
//! - a *cut* on a role: all earlier grants to the role belong to a dropped role of the same name. A cut also covers the
//!   role's earlier user bindings, if there were many.
//!
//! Shifts and cuts take sequence numbers from one counter (`totals.shifts`). Each grant stores the counter's value in
//! `written`, and is covered by markers with a higher number (for a cut, `before`). The leader rewrites the covered
//! rows in batches (sweep_grants.rs), and then deletes the marker.
//!
//! At most one shift moves a grant: if a shift's target is renamed or dropped, the shift itself is redirected. If two
//! grants end up with the same key, the grant that reached the object first wins: the row stored under that key, or
//! else the grant moved by the latest shift.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;

use roost_machine::kv::Read;

use super::event::AccessEvent;
use super::grant_key::{GrantKey, ObjectType};
use super::names::ANY;
use super::totals;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::limits::{MAX_GRANT_SOURCES, test_scaled};
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{GRANT_SHIFTS, GRANT_SOURCES, GRANTS, ROLE_CUTS};
use crate::state::{CommandContext, Event};

/// The rank of a grant that has not been moved. A moved grant's rank is its shift's sequence number. Higher wins.
const UNMOVED_RANK: u64 = u64::MAX;

/// A database and a collection in it, as named by grants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectName {
    pub(super) database: String,
    pub(super) object: String,
}

impl ObjectName {
    pub(super) fn new(database: &str, object: &str) -> Self {
        ObjectName { database: database.to_owned(), object: object.to_owned() }
    }

    pub(super) fn whole_database(database: &str) -> Self {
        Self::new(database, ANY)
    }

    pub(super) fn from_key(key: &GrantKey) -> Self {
        Self::new(&key.database, &key.object)
    }

    pub(super) fn key_prefix(&self) -> (KeyName, KeyName) {
        (self.database.clone().into(), self.object.clone().into())
    }

    fn to_proto(&self) -> store::GrantPlace {
        store::GrantPlace { database: self.database.clone(), object: self.object.clone() }
    }
}

impl From<store::GrantPlace> for ObjectName {
    fn from(row: store::GrantPlace) -> Self {
        ObjectName { database: row.database, object: row.object }
    }
}

impl GrantKey {
    /// Returns the same grant on another object.
    pub(super) fn with_object(&self, object: &ObjectName) -> Self {
        GrantKey { database: object.database.clone(), object: object.object.clone(), ..self.clone() }
    }
}

/// The effective status of a stored grant, given the pending shifts and cuts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GrantStatus {
    /// The grant is valid as stored.
    Current,
    /// Shift `seq` moved the grant to the object `to`.
    Moved { to: ObjectName, seq: u64 },
    /// Shift `seq` deleted the grant.
    Deleted { seq: u64 },
    /// The grant belonged to an earlier role of the same name.
    RoleDropped,
}

impl GrantStatus {
    pub(super) fn is_deleted(&self) -> bool {
        matches!(self, GrantStatus::Deleted { .. } | GrantStatus::RoleDropped)
    }
}

#[derive(Clone, Debug)]
pub(super) struct StoredGrant {
    pub(super) rank: u64,
    pub(super) key: GrantKey,
    pub(super) row: store::Grant,
}

/// A read-through cache of shifts and cuts. An instance is valid only until the shifts change.
pub(super) struct ShiftCache {
    /// Whether any shift or cut is left to sweep.
    has_markers: bool,
    cuts: BTreeMap<String, store::RoleCut>,
    /// The sequence number and target of each shift, by source object.
    shifts: BTreeMap<ObjectName, Vec<(u64, Option<ObjectName>)>>,
}

impl ShiftCache {
    pub(super) fn read(read: &dyn Read) -> io::Result<Self> {
        let has_markers = totals::get(read)?.sweeps > 0;
        Ok(ShiftCache { has_markers, cuts: BTreeMap::new(), shifts: BTreeMap::new() })
    }

    pub(super) fn status(&mut self, read: &dyn Read, key: &GrantKey, row: &store::Grant) -> io::Result<GrantStatus> {
        if !self.has_markers {
            return Ok(GrantStatus::Current);
        }
        if row.written < self.role_cut(read, &key.role)?.before {
            return Ok(GrantStatus::RoleDropped);
        }
        let mut first_shift = |object| -> io::Result<_> {
            Ok(self.object_shifts(read, object)?.iter().find(|(seq, _)| row.written < *seq).cloned())
        };
        let of_object = if is_on_collection(key) { first_shift(ObjectName::from_key(key))? } else { None };
        let of_database = first_shift(ObjectName::whole_database(&key.database))?;
        Ok(match of_object.into_iter().chain(of_database).min() {
            None => GrantStatus::Current,
            Some((seq, Some(to))) => GrantStatus::Moved { to, seq },
            Some((seq, None)) => GrantStatus::Deleted { seq },
        })
    }

    /// Whether the user of this binding still has the role.
    pub(super) fn has_role(&mut self, read: &dyn Read, role: &str, row: &store::Binding) -> io::Result<bool> {
        Ok(!self.has_markers || row.written >= self.role_cut(read, role)?.users_before)
    }

    fn role_cut(&mut self, read: &dyn Read, role: &str) -> io::Result<&store::RoleCut> {
        match self.cuts.entry(role.to_owned()) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => {
                let cut = ROLE_CUTS.get_or_default(read, entry.key())?;
                Ok(entry.insert(cut))
            }
        }
    }

    /// Returns the shifts of an object, the earliest first.
    fn object_shifts(&mut self, read: &dyn Read, object: ObjectName) -> io::Result<&[(u64, Option<ObjectName>)]> {
        match self.shifts.entry(object) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => {
                let page = GRANT_SHIFTS.page(read, &entry.key().key_prefix(), None, usize::MAX)?;
                let shifts = page.into_iter().map(|((_, seq), row)| (seq, row.to.map(ObjectName::from)));
                Ok(entry.insert(shifts.collect()))
            }
        }
    }

    /// Returns every stored grant that resolves to `key`, highest rank first. There are several only if moves have made
    /// grants collide.
    pub(super) fn lookup(&mut self, read: &dyn Read, key: &GrantKey) -> io::Result<Vec<StoredGrant>> {
        let mut grants = Vec::new();
        if let Some(row) = GRANTS.get(read, key)?
            && self.status(read, key, &row)? == GrantStatus::Current
        {
            grants.push(StoredGrant { rank: UNMOVED_RANK, key: key.clone(), row });
        }
        if !self.has_markers || !is_on_collection(key) {
            return Ok(grants);
        }
        for (seq, from) in sources(read, &ObjectName::from_key(key))?.into_iter().rev() {
            let stored_key = key.with_object(&from);
            if let Some(row) = GRANTS.get(read, &stored_key)?
                && matches!(self.status(read, &stored_key, &row)?, GrantStatus::Moved { seq: by, .. } if by == seq)
            {
                grants.push(StoredGrant { rank: seq, key: stored_key, row });
            }
        }
        Ok(grants)
    }

    /// Whether a visible grant for `key` has a higher rank than `rank`.
    pub(super) fn is_outranked(&mut self, read: &dyn Read, key: &GrantKey, rank: u64) -> io::Result<bool> {
        Ok(self.lookup(read, key)?.first().is_some_and(|grant| grant.rank > rank))
    }

    /// Applies pending shifts and cuts to stored rows, and returns the visible grants in key order.
    pub(super) fn resolve_visible(
        &mut self,
        read: &dyn Read,
        rows: Vec<(GrantKey, store::Grant)>,
    ) -> io::Result<Vec<(GrantKey, store::Grant)>> {
        if !self.has_markers {
            return Ok(rows);
        }
        let mut visible: BTreeMap<Vec<u8>, StoredGrant> = BTreeMap::new();
        for (key, row) in rows {
            let (key, rank) = match self.status(read, &key, &row)? {
                GrantStatus::Current => (key, UNMOVED_RANK),
                GrantStatus::Moved { to, seq } => (key.with_object(&to), seq),
                GrantStatus::Deleted { .. } | GrantStatus::RoleDropped => continue,
            };
            let encoded_key = GRANTS.key(&key);
            if visible.get(&encoded_key).is_none_or(|other| other.rank < rank) {
                visible.insert(encoded_key, StoredGrant { rank, key, row });
            }
        }
        Ok(visible.into_values().map(|grant| (grant.key, grant.row)).collect())
    }
}

/// Returns the retriable rejection for requests that must wait for the grant sweep to make progress.
pub(super) fn sweep_pending_error() -> Rejection {
    Rejection::Unavailable { detail: "grants of what was dropped or renamed are being swept".to_owned() }
}

/// Whether the grant is on a collection. Grants on users have the same key fields, but are not renamed with a
/// collection.
pub(super) fn is_on_collection(key: &GrantKey) -> bool {
    key.object != ANY && key.object_type != ObjectType::User
}

/// Returns the shifts that move grants to `object`, as sequence numbers and source objects in ascending order.
pub(super) fn sources(read: &dyn Read, object: &ObjectName) -> io::Result<Vec<(u64, ObjectName)>> {
    let page = GRANT_SOURCES.page(read, &object.key_prefix(), None, test_scaled(MAX_GRANT_SOURCES))?;
    Ok(page.into_iter().map(|((_, seq), from)| (seq, from.into())).collect())
}

/// Allocates a sequence number for a shift or cut. If `is_new`, also counts one more pending sweep.
fn next_seq(ctx: &mut CommandContext<'_, '_>, is_new: bool) -> io::Result<u64> {
    let mut seq = 0;
    totals::update(ctx.txn, |totals| {
        totals.shifts = totals.shifts.checked_add(1)?;
        totals.sweeps = totals.sweeps.checked_add(is_new.into())?;
        seq = totals.shifts;
        Some(())
    })?;
    Ok(seq)
}

/// Writes a shift that moves all existing grants on `object` to `to`, or deletes them if `to` is `None`.
pub(super) fn record(ctx: &mut CommandContext<'_, '_>, object: &ObjectName, to: Option<&ObjectName>) -> io::Result<()> {
    let seq = next_seq(ctx, true)?;
    let row = store::GrantShift { to: to.map(ObjectName::to_proto), after: Vec::new() };
    GRANT_SHIFTS.put(ctx.txn, &(object.key_prefix(), seq), &row);
    if let Some(to) = to {
        GRANT_SOURCES.put(ctx.txn, &(to.key_prefix(), seq), &object.to_proto());
    }
    emit_full_reload(ctx);
    Ok(())
}

/// Redirects the shifts that target `object` to `to`. If `to` is `None`, they delete their grants instead.
pub(super) fn redirect(
    ctx: &mut CommandContext<'_, '_>,
    object: &ObjectName,
    to: Option<&ObjectName>,
) -> io::Result<()> {
    for (seq, from) in sources(ctx.txn, object)? {
        GRANT_SOURCES.delete(ctx.txn, &(object.key_prefix(), seq));
        let key = (from.key_prefix(), seq);
        let mut row = GRANT_SHIFTS.require(ctx.txn, &key)?;
        row.to = to.map(ObjectName::to_proto);
        GRANT_SHIFTS.put(ctx.txn, &key, &row);
        if let Some(to) = to {
            GRANT_SOURCES.put(ctx.txn, &(to.key_prefix(), seq), &from.to_proto());
        }
        emit_full_reload(ctx);
    }
    Ok(())
}

/// Marks all existing grants of the role as deleted.
pub(super) fn cut_grants(ctx: &mut CommandContext<'_, '_>, role: &str) -> io::Result<()> {
    put_cut(ctx, role, |cut, before| store::RoleCut { before, after: Vec::new(), ..cut })
}

/// Marks all existing user bindings of the role as deleted.
pub(super) fn cut_users(ctx: &mut CommandContext<'_, '_>, role: &str) -> io::Result<()> {
    put_cut(ctx, role, |cut, users_before| store::RoleCut { users_before, after_user: String::new(), ..cut })?;
    emit_full_reload(ctx);
    Ok(())
}

/// Creates or updates the role's cut with a new sequence number.
fn put_cut(
    ctx: &mut CommandContext<'_, '_>,
    role: &str,
    update: impl FnOnce(store::RoleCut, u64) -> store::RoleCut,
) -> io::Result<()> {
    let existing = ROLE_CUTS.get(ctx.txn, &role.to_owned())?;
    let seq = next_seq(ctx, existing.is_none())?;
    ROLE_CUTS.put(ctx.txn, &role.to_owned(), &update(existing.unwrap_or_default(), seq));
    Ok(())
}

/// Makes subscribers reload everything, because the affected roles are not looked up here.
fn emit_full_reload(ctx: &mut CommandContext<'_, '_>) {
    let event = Event::Access(AccessEvent::Everything);
    if ctx.events.last() != Some(&event) {
        ctx.events.push(event);
    }
}
