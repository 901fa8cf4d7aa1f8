//! Grants: a role may use a privilege on an object of a database, optionally under a condition.

use std::fmt;
use std::io;

use roost_raft::kv::Read;
use serde::{Deserialize, Serialize};

use super::cascade::unswept;
use super::command::AccessEvent;
use super::shift::{GrantStatus, ShiftCache, StoredGrant};
use super::{ANY, AccessView, check_name, count, group, origin, role};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::broadcast::outbox;
use crate::state::context::{CommandContext, Outcome, Refusal};
use crate::state::limits::{GRANTS_AT_ONCE, MAX_CONDITION_BYTES, MAX_GRANTS, scaled};
use crate::state::table::{FixedKey, Key, Name};
use crate::state::tables::{GRANTS, GROUP_GRANTS, OBJECT_GRANTS, ROLES};
use crate::state::{Event, Reply};

/// The types of objects, stored with Milvus' numbers.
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

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|object_type| object_type.name() == name)
    }

    pub fn numbered(number: i32) -> Option<Self> {
        Self::ALL.get(usize::try_from(number).ok()?).copied()
    }
}

impl Key for ObjectType {
    fn write(&self, out: &mut Vec<u8>) {
        (*self as u8).write(out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Self::numbered(u8::read(bytes)?.into())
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
        Name::write_text(&self.role, out);
        self.object_type.write(out);
        Name::write_text(&self.database, out);
        Name::write_text(&self.object, out);
        self.privilege.write(out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let role = Name::read(bytes)?.into();
        let object_type = ObjectType::read(bytes)?;
        let (database, object) = (Name::read(bytes)?.into(), Name::read(bytes)?.into());
        Some(GrantKey { role, object_type, database, object, privilege: String::read(bytes)? })
    }
}

impl fmt::Display for GrantKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GrantKey { role, object_type, database, object, privilege } = self;
        let (role, database) = (role.escape_debug(), database.escape_debug());
        let (object, privilege) = (object.escape_debug(), privilege.escape_debug());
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
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        role::must_be_there(ctx, &self.key.role)?;
        if self.of_group && AccessView::new(ctx.txn).group(&self.key.privilege)?.is_none() {
            return Err(Rejection::invalid(format!("not found the privilege name[{}]", self.key.privilege)).into());
        }
        if put(ctx, self)? {
            outbox::granted(ctx, self)?;
        } else {
            origin::confirm(ctx, &self.key)?;
        }
        Ok(Reply::AccessChanged)
    }
}

/// Writes a grant to an existing role. Returns false if the grant exists already.
pub(in crate::state) fn put(ctx: &mut CommandContext<'_, '_>, grant: &Grant) -> Result<bool, Refusal> {
    let Grant { key, grantor, of_group } = grant;
    let mut shifts = ShiftCache::read(ctx.txn)?;
    if !shifts.seen_as(ctx.txn, key)?.is_empty() {
        return Ok(false);
    }
    let parts = [("database name", &key.database), ("object name", &key.object), ("privilege", &key.privilege)];
    for (what, name) in parts.into_iter().chain([("grantor", grantor)]) {
        check_name(what, name)?;
    }
    if AccessView::new(ctx.txn).totals()?.grants >= MAX_GRANTS {
        return Err(Rejection::QuotaExceeded { detail: format!("there are {MAX_GRANTS} grants already") }.into());
    }
    let row = store::Grant { grantor: grantor.clone(), of_group: *of_group, ..store::Grant::default() };
    place(ctx, &mut shifts, key, row, 0)?;
    role::changed(ctx, &key.role);
    Ok(true)
}

/// Writes a grant at its key, unless readers see one there that takes precedence over a grant moved by shift `by`. If
/// the row at this key was itself moved, writes that row at its new key. Returns the number of rows written.
pub(super) fn place(
    ctx: &mut CommandContext<'_, '_>,
    shifts: &mut ShiftCache,
    key: &GrantKey,
    row: store::Grant,
    by: u64,
) -> io::Result<usize> {
    let (mut next, mut placed) = (Some((key.clone(), row, by)), 0);
    while let Some((key, row, by)) = next.take() {
        if shifts.is_taken(ctx.txn, &key, by)? {
            break;
        }
        if let Some(other) = GRANTS.get(ctx.txn, &key)? {
            let status = shifts.status(ctx.txn, &key, &other)?;
            remove(ctx, &key, &other, &status)?;
            if let GrantStatus::Moved { to, by } = status {
                next = Some((key.on(&to), other, by));
            }
        }
        insert(ctx, &key, row)?;
        placed += 1;
    }
    Ok(placed)
}

/// Writes a grant with its indexes.
fn insert(ctx: &mut CommandContext<'_, '_>, key: &GrantKey, mut row: store::Grant) -> io::Result<()> {
    count(ctx.txn, |totals| {
        totals.grants = totals.grants.checked_add(1)?;
        row.written = totals.shifts;
        Some(())
    })?;
    let mut of = ROLES.get(ctx.txn, &key.role)?.ok_or_else(|| ROLES.missing(&key.role))?;
    of.grants = of.grants.checked_add(1).ok_or_else(|| ROLES.corrupt(&ROLES.key(&key.role), "too many grants"))?;
    ROLES.put(ctx.txn, &key.role, &of);
    if key.object != ANY {
        OBJECT_GRANTS.put(ctx.txn, &by_object(key), &store::Present {});
    }
    if row.of_group {
        GROUP_GRANTS.put(ctx.txn, &by_group(key), &store::Present {});
    }
    GRANTS.put(ctx.txn, key, &row);
    Ok(())
}

/// Deletes a grant with its indexes. The role does not count grants of an earlier role of the same name.
pub(super) fn remove(
    ctx: &mut CommandContext<'_, '_>,
    key: &GrantKey,
    row: &store::Grant,
    status: &GrantStatus,
) -> io::Result<()> {
    GRANTS.delete(ctx.txn, key);
    if key.object != ANY {
        OBJECT_GRANTS.delete(ctx.txn, &by_object(key));
    }
    if row.of_group {
        GROUP_GRANTS.delete(ctx.txn, &by_group(key));
    }
    if *status != GrantStatus::Cut {
        let mut of = ROLES.get(ctx.txn, &key.role)?.ok_or_else(|| ROLES.missing(&key.role))?;
        of.grants = of.grants.checked_sub(1).ok_or_else(|| GRANTS.missing(key))?;
        ROLES.put(ctx.txn, &key.role, &of);
    }
    count(ctx.txn, |totals| {
        totals.grants = totals.grants.checked_sub(1)?;
        Some(())
    })
}

impl Revoke {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        role::must_be_there(ctx, &self.key.role)?;
        revoke(ctx, &self.key)?;
        if let Some(renamed) = origin::forget(ctx, &self.key)? {
            revoke(ctx, &renamed)?;
        }
        Ok(Reply::AccessChanged)
    }
}

fn revoke(ctx: &mut CommandContext<'_, '_>, key: &GrantKey) -> Result<(), Refusal> {
    let found = ShiftCache::read(ctx.txn)?.seen_as(ctx.txn, key)?;
    for one in &found {
        remove(ctx, &one.key, &one.row, &GrantStatus::Current)?;
        role::changed(ctx, &key.role);
    }
    if let Some(StoredGrant { row, .. }) = found.into_iter().next() {
        let was = Grant { key: key.clone(), grantor: row.grantor, of_group: row.of_group };
        outbox::revoked(ctx, &was)?;
    }
    Ok(())
}

impl SetCondition {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        if self.condition.len() > MAX_CONDITION_BYTES {
            let detail = format!("a condition of {} bytes, at most {MAX_CONDITION_BYTES}", self.condition.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let missing = || Rejection::invalid(format!("there is no grant of {}", self.key));
        let found = ShiftCache::read(ctx.txn)?.seen_as(ctx.txn, &self.key)?;
        let StoredGrant { key, mut row, .. } = found.into_iter().next().ok_or_else(missing)?;
        row.condition = self.condition.clone();
        GRANTS.put(ctx.txn, &key, &row);
        role::changed(ctx, &self.key.role);
        Ok(Reply::AccessChanged)
    }
}

/// Database and object, then the grant's whole key.
type ByObject = ((Name, Name), GrantKey);

fn by_object(key: &GrantKey) -> ByObject {
    ((key.database.clone().into(), key.object.clone().into()), key.clone())
}

fn by_group(key: &GrantKey) -> (Name, GrantKey) {
    (key.privilege.clone().into(), key.clone())
}

/// Returns the visible grants of a role, in the order of their keys.
pub(super) fn of_role(read: &dyn Read, role: &str) -> io::Result<Vec<(GrantKey, store::Grant)>> {
    let rows = GRANTS.page(read, &Name::from(role.to_owned()), None, usize::MAX)?;
    ShiftCache::read(read)?.seen(read, rows)
}

/// Returns a role that was granted the group, if any.
pub(super) fn a_role_with(read: &dyn Read, group: &str) -> Result<Option<String>, Refusal> {
    let mut shifts = ShiftCache::read(read)?;
    let page = GROUP_GRANTS.page(read, &Name::from(group.to_owned()), None, scaled(GRANTS_AT_ONCE))?;
    let is_full = page.len() == scaled(GRANTS_AT_ONCE);
    for ((_, key), _) in page {
        let row = GRANTS.get(read, &key)?.ok_or_else(|| GRANTS.missing(&key))?;
        if !shifts.status(read, &key, &row)?.is_gone() {
            return Ok(Some(key.role));
        }
    }
    if is_full { Err(unswept().into()) } else { Ok(None) }
}

/// Emits the event that members of privilege groups changed.
pub(super) fn groups_changed(ctx: &mut CommandContext<'_, '_>) {
    ctx.events.push(Event::Access(AccessEvent::Groups));
}

/// Writes a restored grant unless it exists already.
pub(super) fn restore(ctx: &mut CommandContext<'_, '_>, grant: &Grant) -> Result<(), Refusal> {
    if grant.of_group && group::lookup(ctx.txn, &grant.key.privilege)?.is_none() {
        return Err(Rejection::invalid(format!("privilege [{}] does not exist", grant.key.privilege)).into());
    }
    put(ctx, grant)?;
    Ok(())
}
