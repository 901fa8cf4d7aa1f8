//! Grants: a role may use a privilege on an object of a database, optionally under a condition. Reads go through
//! `ShiftCache`, because a *shift* (a lazy bulk delete or move, see shift.rs) may cover a stored grant.

use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::cascade::sweep_pending_error;
use super::command::AccessEvent;
use super::shift::{GrantStatus, ShiftCache, StoredGrant};
use super::{ANY, AccessView, check_name, group, origin, role, update_totals};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::limits::{GRANT_BATCH, MAX_CONDITION_BYTES, MAX_GRANTS, test_scaled};
use crate::state::engine::table::{FixedKey, Key, KeyName};
use crate::state::engine::tables::{GRANTS, GROUP_GRANTS, OBJECT_GRANTS, ROLES};
use crate::state::streaming::broadcast::outbox;
use crate::state::{Event, Reply};

/// The type of object that a grant applies to. Discriminants match Milvus' enum and are stored in keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ObjectType {
    Collection,
    Global,
    User,
}

impl ObjectType {
    pub const ALL: [ObjectType; 3] = [ObjectType::Collection, ObjectType::Global, ObjectType::User];

    pub fn name(self) -> &'static str {
        match self {
            ObjectType::Collection => "Collection",
            ObjectType::Global => "Global",
            ObjectType::User => "User",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|object_type| object_type.name() == name)
    }

    pub fn from_number(number: i32) -> Option<Self> {
        Self::ALL.get(usize::try_from(number).ok()?).copied()
    }
}

impl Key for ObjectType {
    fn write(&self, out: &mut Vec<u8>) {
        (*self as u8).write(out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Self::from_number(u8::read(bytes)?.into())
    }
}
impl FixedKey for ObjectType {}

/// Identifies a grant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GrantKey {
    pub role: String,
    pub object_type: ObjectType,
    /// `*` means any database.
    pub database: String,
    /// A collection or a user; `*` means any object.
    pub object: String,
    /// The privilege as Milvus stores it: `PrivilegeLoad`, a custom group's name, or `*`.
    pub privilege: String,
}

impl Key for GrantKey {
    fn write(&self, out: &mut Vec<u8>) {
        KeyName::write_text(&self.role, out);
        self.object_type.write(out);
        KeyName::write_text(&self.database, out);
        KeyName::write_text(&self.object, out);
        self.privilege.write(out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let role = KeyName::read(bytes)?.into();
        let object_type = ObjectType::read(bytes)?;
        let database = KeyName::read(bytes)?.into();
        let object = KeyName::read(bytes)?.into();
        Some(GrantKey { role, object_type, database, object, privilege: String::read(bytes)? })
    }
}

impl fmt::Display for GrantKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GrantKey { role, object_type, database, object, privilege } = self;
        let role = role.escape_debug();
        let database = database.escape_debug();
        let object = object.escape_debug();
        let privilege = privilege.escape_debug();
        write!(f, "{privilege} on {} {database}.{object} to {role}", object_type.name())
    }
}

/// Adds a grant. An existing grant keeps its grantor and condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub key: GrantKey,
    pub grantor: String,
    /// Whether the privilege is a custom group, which must exist.
    pub of_group: bool,
}

/// Removes a grant. Succeeds if the grant is missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoke {
    pub key: GrantKey,
}

/// Sets the condition of an existing grant. An empty condition always holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetCondition {
    pub key: GrantKey,
    pub condition: String,
}

impl Grant {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        role::ensure_exists(ctx, &self.key.role)?;
        if self.of_group && AccessView::new(ctx.txn).group(&self.key.privilege)?.is_none() {
            return Err(Rejection::invalid(format!("not found the privilege name[{}]", self.key.privilege)).into());
        }
        if put(ctx, self)? {
            emit_changed(ctx, &self.key);
            outbox::granted(ctx, self)?;
        } else {
            origin::add_direct(ctx, &self.key)?;
        }
        Ok(Reply::AccessChanged)
    }
}

/// Writes a grant to an existing role, without an event. Returns false if the grant exists already.
pub(crate) fn put(ctx: &mut CommandContext<'_, '_>, grant: &Grant) -> Result<bool, ApplyError> {
    let Grant { key, grantor, of_group } = grant;
    let mut shifts = ShiftCache::read(ctx.txn)?;
    if !shifts.lookup(ctx.txn, key)?.is_empty() {
        return Ok(false);
    }
    let parts = [("database name", &key.database), ("object name", &key.object), ("privilege", &key.privilege)];
    for (label, name) in parts.into_iter().chain([("grantor", grantor)]) {
        check_name(label, name)?;
    }
    if AccessView::new(ctx.txn).totals()?.grants >= MAX_GRANTS {
        return Err(Rejection::QuotaExceeded { detail: format!("there are {MAX_GRANTS} grants already") }.into());
    }
    let row = store::Grant { grantor: grantor.clone(), of_group: *of_group, ..store::Grant::default() };
    put_ranked(ctx, &mut shifts, key, row, 0)?;
    Ok(true)
}

/// Writes a grant at `key`, unless a visible grant there has a higher rank. `rank` is the sequence number of the shift
/// that moved the grant, or 0. If the overwritten row was itself waiting to be moved, it is moved now. Returns the
/// number of rows written.
pub(super) fn put_ranked(
    ctx: &mut CommandContext<'_, '_>,
    shifts: &mut ShiftCache,
    key: &GrantKey,
    row: store::Grant,
    rank: u64,
) -> io::Result<usize> {
    let mut next = Some((key.clone(), row, rank));
    let mut rows_written = 0;
    while let Some((key, row, rank)) = next.take() {
        if shifts.is_outranked(ctx.txn, &key, rank)? {
            break;
        }
        if let Some(existing) = GRANTS.get(ctx.txn, &key)? {
            let status = shifts.status(ctx.txn, &key, &existing)?;
            remove(ctx, &key, &existing, &status)?;
            if let GrantStatus::Moved { to, seq: rank } = status {
                next = Some((key.with_object(&to), existing, rank));
            }
        }
        insert(ctx, &key, row)?;
        rows_written += 1;
    }
    Ok(rows_written)
}

/// Writes a grant and its index entries, and updates the counts.
fn insert(ctx: &mut CommandContext<'_, '_>, key: &GrantKey, mut row: store::Grant) -> io::Result<()> {
    update_totals(ctx.txn, |totals| {
        totals.grants = totals.grants.checked_add(1)?;
        row.written = totals.shifts;
        Some(())
    })?;
    let mut role = ROLES.get(ctx.txn, &key.role)?.ok_or_else(|| ROLES.missing(&key.role))?;
    role.grants = role.grants.checked_add(1).ok_or_else(|| ROLES.corrupt(&ROLES.key(&key.role), "too many grants"))?;
    ROLES.put(ctx.txn, &key.role, &role);
    if key.object != ANY {
        OBJECT_GRANTS.put(ctx.txn, &object_index_key(key), &store::Present {});
    }
    if row.of_group {
        GROUP_GRANTS.put(ctx.txn, &group_index_key(key), &store::Present {});
    }
    GRANTS.put(ctx.txn, key, &row);
    Ok(())
}

/// Deletes a grant and its index entries. A role's count excludes the grants of a dropped role of the same name.
pub(super) fn remove(
    ctx: &mut CommandContext<'_, '_>,
    key: &GrantKey,
    row: &store::Grant,
    status: &GrantStatus,
) -> io::Result<()> {
    GRANTS.delete(ctx.txn, key);
    if key.object != ANY {
        OBJECT_GRANTS.delete(ctx.txn, &object_index_key(key));
    }
    if row.of_group {
        GROUP_GRANTS.delete(ctx.txn, &group_index_key(key));
    }
    if *status != GrantStatus::RoleDropped {
        let mut role = ROLES.get(ctx.txn, &key.role)?.ok_or_else(|| ROLES.missing(&key.role))?;
        role.grants = role.grants.checked_sub(1).ok_or_else(|| GRANTS.missing(key))?;
        ROLES.put(ctx.txn, &key.role, &role);
    }
    update_totals(ctx.txn, |totals| {
        totals.grants = totals.grants.checked_sub(1)?;
        Some(())
    })
}

impl Revoke {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        role::ensure_exists(ctx, &self.key.role)?;
        revoke(ctx, &self.key)?;
        if let Some(imported_key) = origin::remove(ctx, &self.key)? {
            revoke(ctx, &imported_key)?;
        }
        Ok(Reply::AccessChanged)
    }
}

fn revoke(ctx: &mut CommandContext<'_, '_>, key: &GrantKey) -> Result<(), ApplyError> {
    let grants = ShiftCache::read(ctx.txn)?.lookup(ctx.txn, key)?;
    for grant in &grants {
        remove(ctx, &grant.key, &grant.row, &GrantStatus::Current)?;
        emit_changed(ctx, key);
    }
    if let Some(StoredGrant { row, .. }) = grants.into_iter().next() {
        let revoked = Grant { key: key.clone(), grantor: row.grantor, of_group: row.of_group };
        outbox::revoked(ctx, &revoked)?;
    }
    Ok(())
}

impl SetCondition {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        if self.condition.len() > MAX_CONDITION_BYTES {
            let detail = format!("a condition of {} bytes, at most {MAX_CONDITION_BYTES}", self.condition.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let missing = || Rejection::invalid(format!("there is no grant of {}", self.key));
        let grants = ShiftCache::read(ctx.txn)?.lookup(ctx.txn, &self.key)?;
        let StoredGrant { key, mut row, .. } = grants.into_iter().next().ok_or_else(missing)?;
        row.condition = self.condition.clone();
        GRANTS.put(ctx.txn, &key, &row);
        emit_changed(ctx, &self.key);
        Ok(Reply::AccessChanged)
    }
}

/// Database and object, then the grant's whole key.
type ObjectIndexKey = ((KeyName, KeyName), GrantKey);

fn object_index_key(key: &GrantKey) -> ObjectIndexKey {
    ((key.database.clone().into(), key.object.clone().into()), key.clone())
}

fn group_index_key(key: &GrantKey) -> (KeyName, GrantKey) {
    (key.privilege.clone().into(), key.clone())
}

/// Returns the visible grants of a role, in the order of their keys.
pub(super) fn list_by_role(read: &dyn Read, role: &str) -> io::Result<Vec<(GrantKey, store::Grant)>> {
    let rows = GRANTS.page(read, &KeyName::from(role.to_owned()), None, usize::MAX)?;
    ShiftCache::read(read)?.resolve_visible(read, rows)
}

/// Returns a role that was granted the group, if any.
pub(super) fn find_role_with_group(read: &dyn Read, group: &str) -> Result<Option<String>, ApplyError> {
    let mut shifts = ShiftCache::read(read)?;
    let page = GROUP_GRANTS.page(read, &KeyName::from(group.to_owned()), None, test_scaled(GRANT_BATCH))?;
    let is_full = page.len() == test_scaled(GRANT_BATCH);
    for ((_, key), _) in page {
        let row = GRANTS.get(read, &key)?.ok_or_else(|| GRANTS.missing(&key))?;
        if !shifts.status(read, &key, &row)?.is_deleted() {
            return Ok(Some(key.role));
        }
    }
    if is_full { Err(sweep_pending_error().into()) } else { Ok(None) }
}

/// Returns the visible grant with this key.
pub(super) fn find(read: &dyn Read, key: &GrantKey) -> io::Result<Option<store::Grant>> {
    Ok(ShiftCache::read(read)?.lookup(read, key)?.into_iter().next().map(|grant| grant.row))
}

pub(super) fn emit_changed(ctx: &mut CommandContext<'_, '_>, key: &GrantKey) {
    ctx.events.push(Event::Access(AccessEvent::Grant(Box::new(key.clone()))));
}

pub(super) fn emit_groups_changed(ctx: &mut CommandContext<'_, '_>) {
    ctx.events.push(Event::Access(AccessEvent::Groups));
}

/// Writes a restored grant unless it exists already.
pub(super) fn restore(ctx: &mut CommandContext<'_, '_>, grant: &Grant) -> Result<(), ApplyError> {
    if grant.of_group && group::lookup(ctx.txn, &grant.key.privilege)?.is_none() {
        return Err(Rejection::invalid(format!("privilege [{}] does not exist", grant.key.privilege)).into());
    }
    put(ctx, grant)?;
    Ok(())
}
