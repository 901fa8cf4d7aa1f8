//! Shifts and cuts: single rows that drop or move many grants at once.
//!
//! A collection or a role may have hundreds of thousands of grants, and every other command waits for the one that is
//! applied. Beyond a limit, a drop or rename therefore leaves the grants in place and writes one row:
//!
//! - a *shift* of an object: all grants on it that were written earlier are deleted, or moved to another object;
//! - a *cut* of a role: all grants to it that were written earlier belonged to a previous role of the same name. The
//!   same applies to the role's earlier users, if there were many.
//!
//! Shifts and cuts share one counter. A grant stores the count at which it was written, so comparing two numbers shows
//! which is older. Readers look up the status of each grant here. The leader updates the rows in steps (`sweep`), and
//! then the shift is deleted.
//!
//! At most one shift moves a grant: if the target of a shift is renamed or dropped, the shift itself is changed. Two
//! grants may become the same one. Then the one that was first on the object wins: the row stored there, or else the
//! one of the latest shift.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;

use roost_raft::kv::Read;

use super::command::AccessEvent;
use super::grant::{GrantKey, ObjectType};
use super::{ANY, count};
use crate::pb::store;
use crate::state::Event;
use crate::state::context::CommandContext;
use crate::state::limits::{MAX_GRANT_SOURCES, scaled};
use crate::state::table::Name;
use crate::state::tables::{ACCESS_TOTALS, GRANT_SHIFTS, GRANT_SOURCES, GRANTS, ROLE_CUTS};

/// The first apply version in which drops and renames leave grants in place if there are many.
pub(super) const SHIFTS_SINCE: u32 = 7;

/// The first apply version in which a dropped role leaves its users' rows in place if there are many.
pub(super) const USERS_CUT_SINCE: u32 = 8;

/// The rank of a grant that has not been moved. The rank of a moved grant is the number of its shift.
const AT_HOME: u64 = u64::MAX;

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

    pub(super) fn of(key: &GrantKey) -> Self {
        Self::new(&key.database, &key.object)
    }

    /// Returns the prefix of keys about this place.
    pub(super) fn name(&self) -> (Name, Name) {
        (self.database.clone().into(), self.object.clone().into())
    }

    fn row(&self) -> store::GrantPlace {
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
    pub(super) fn on(&self, place: &ObjectName) -> Self {
        GrantKey { database: place.database.clone(), object: place.object.clone(), ..self.clone() }
    }
}

/// The present meaning of a stored grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GrantStatus {
    /// The grant is valid as stored.
    Current,
    /// The grant was moved to this object by this shift.
    Moved { to: ObjectName, by: u64 },
    /// The grant was deleted by this shift.
    Gone { by: u64 },
    /// The grant belonged to an earlier role of the same name.
    Cut,
}

impl GrantStatus {
    pub(super) fn is_gone(&self) -> bool {
        matches!(self, GrantStatus::Gone { .. } | GrantStatus::Cut)
    }
}

/// A grant as stored in the tables.
#[derive(Clone, Debug)]
pub(super) struct StoredGrant {
    pub(super) rank: u64,
    pub(super) key: GrantKey,
    pub(super) row: store::Grant,
}

/// Reads shifts and cuts. Caches them, so an instance is valid only while the shifts do not change.
pub(super) struct ShiftCache {
    /// Whether any shift or cut is left to sweep.
    any: bool,
    cuts: BTreeMap<String, store::RoleCut>,
    /// Numbers and targets of the shifts, by object.
    of: BTreeMap<ObjectName, Vec<(u64, Option<ObjectName>)>>,
}

impl ShiftCache {
    pub(super) fn read(read: &dyn Read) -> io::Result<Self> {
        let any = ACCESS_TOTALS.get_or_default(read, &())?.sweeps > 0;
        Ok(ShiftCache { any, cuts: BTreeMap::new(), of: BTreeMap::new() })
    }

    pub(super) fn status(&mut self, read: &dyn Read, key: &GrantKey, row: &store::Grant) -> io::Result<GrantStatus> {
        if !self.any {
            return Ok(GrantStatus::Current);
        }
        if row.written < self.cut(read, &key.role)?.before {
            return Ok(GrantStatus::Cut);
        }
        if !is_on_collection(key) {
            return Ok(GrantStatus::Current);
        }
        let shift = self.shifts_of(read, ObjectName::of(key))?.iter().find(|(number, _)| row.written < *number);
        Ok(match shift {
            None => GrantStatus::Current,
            Some((by, Some(to))) => GrantStatus::Moved { to: to.clone(), by: *by },
            Some((by, None)) => GrantStatus::Gone { by: *by },
        })
    }

    /// Whether the user of this binding still has the role.
    pub(super) fn has_role(&mut self, read: &dyn Read, role: &str, row: &store::Binding) -> io::Result<bool> {
        Ok(!self.any || row.written >= self.cut(read, role)?.users_before)
    }

    fn cut(&mut self, read: &dyn Read, role: &str) -> io::Result<&store::RoleCut> {
        match self.cuts.entry(role.to_owned()) {
            Entry::Occupied(known) => Ok(known.into_mut()),
            Entry::Vacant(new) => {
                let cut = ROLE_CUTS.get_or_default(read, new.key())?;
                Ok(new.insert(cut))
            }
        }
    }

    /// Returns the shifts of an object, the earliest first.
    fn shifts_of(&mut self, read: &dyn Read, place: ObjectName) -> io::Result<&[(u64, Option<ObjectName>)]> {
        match self.of.entry(place) {
            Entry::Occupied(known) => Ok(known.into_mut()),
            Entry::Vacant(new) => {
                let page = GRANT_SHIFTS.page(read, &new.key().name(), None, usize::MAX)?;
                let shifts = page.into_iter().map(|((_, number), row)| (number, row.to.map(ObjectName::from)));
                Ok(new.insert(shifts.collect()))
            }
        }
    }

    /// Returns every visible grant for this key, the valid one first. There are several only if equal grants have been
    /// moved.
    pub(super) fn seen_as(&mut self, read: &dyn Read, key: &GrantKey) -> io::Result<Vec<StoredGrant>> {
        let mut found = Vec::new();
        if let Some(row) = GRANTS.get(read, key)?
            && self.status(read, key, &row)? == GrantStatus::Current
        {
            found.push(StoredGrant { rank: AT_HOME, key: key.clone(), row });
        }
        if !self.any || !is_on_collection(key) {
            return Ok(found);
        }
        for (number, from) in sources(read, &ObjectName::of(key))?.into_iter().rev() {
            let lies = key.on(&from);
            if let Some(row) = GRANTS.get(read, &lies)?
                && matches!(self.status(read, &lies, &row)?, GrantStatus::Moved { by, .. } if by == number)
            {
                found.push(StoredGrant { rank: number, key: lies, row });
            }
        }
        Ok(found)
    }

    /// Whether a visible grant for the key takes precedence over one of this shift.
    pub(super) fn is_taken(&mut self, read: &dyn Read, key: &GrantKey, by: u64) -> io::Result<bool> {
        Ok(self.seen_as(read, key)?.first().is_some_and(|found| found.rank > by))
    }

    /// Returns the visible grants of stored rows, by key.
    pub(super) fn seen(
        &mut self,
        read: &dyn Read,
        rows: Vec<(GrantKey, store::Grant)>,
    ) -> io::Result<Vec<(GrantKey, store::Grant)>> {
        if !self.any {
            return Ok(rows);
        }
        let mut seen: BTreeMap<Vec<u8>, StoredGrant> = BTreeMap::new();
        for (key, row) in rows {
            let (key, rank) = match self.status(read, &key, &row)? {
                GrantStatus::Current => (key, AT_HOME),
                GrantStatus::Moved { to, by } => (key.on(&to), by),
                GrantStatus::Gone { .. } | GrantStatus::Cut => continue,
            };
            let place = GRANTS.key(&key);
            if seen.get(&place).is_none_or(|other| other.rank < rank) {
                seen.insert(place, StoredGrant { rank, key, row });
            }
        }
        Ok(seen.into_values().map(|found| (found.key, found.row)).collect())
    }
}

/// Whether the grant is on a collection. Grants on users have the same key fields, but are not renamed with a
/// collection.
pub(super) fn is_on_collection(key: &GrantKey) -> bool {
    key.object != ANY && key.object_type != ObjectType::User
}

/// Returns the objects whose grants were moved to this one, by number of the shift.
pub(super) fn sources(read: &dyn Read, place: &ObjectName) -> io::Result<Vec<(u64, ObjectName)>> {
    let page = GRANT_SOURCES.page(read, &place.name(), None, scaled(MAX_GRANT_SOURCES))?;
    Ok(page.into_iter().map(|((_, number), from)| (number, from.into())).collect())
}

/// Allocates the number of a shift or cut.
fn next(ctx: &mut CommandContext<'_, '_>, is_new: bool) -> io::Result<u64> {
    let mut number = 0;
    count(ctx.txn, |totals| {
        totals.shifts = totals.shifts.checked_add(1)?;
        totals.sweeps = totals.sweeps.checked_add(is_new.into())?;
        number = totals.shifts;
        Some(())
    })?;
    Ok(number)
}

/// Deletes all present grants on the object, or moves them to another one.
pub(super) fn record(ctx: &mut CommandContext<'_, '_>, place: &ObjectName, to: Option<&ObjectName>) -> io::Result<()> {
    let number = next(ctx, true)?;
    let row = store::GrantShift { to: to.map(ObjectName::row), after: Vec::new() };
    GRANT_SHIFTS.put(ctx.txn, &(place.name(), number), &row);
    if let Some(to) = to {
        GRANT_SOURCES.put(ctx.txn, &(to.name(), number), &place.row());
    }
    everything(ctx);
    Ok(())
}

/// Redirects earlier shifts to this object to its new place, or deletes their grants.
pub(super) fn redirect(
    ctx: &mut CommandContext<'_, '_>,
    place: &ObjectName,
    to: Option<&ObjectName>,
) -> io::Result<()> {
    for (number, from) in sources(ctx.txn, place)? {
        GRANT_SOURCES.delete(ctx.txn, &(place.name(), number));
        let key = (from.name(), number);
        let mut row = GRANT_SHIFTS.get(ctx.txn, &key)?.ok_or_else(|| GRANT_SHIFTS.missing(&key))?;
        row.to = to.map(ObjectName::row);
        GRANT_SHIFTS.put(ctx.txn, &key, &row);
        if let Some(to) = to {
            GRANT_SOURCES.put(ctx.txn, &(to.name(), number), &from.row());
        }
        everything(ctx);
    }
    Ok(())
}

/// Deletes all present grants of the role.
pub(super) fn cut(ctx: &mut CommandContext<'_, '_>, role: &str) -> io::Result<()> {
    put_cut(ctx, role, |cut, before| store::RoleCut { before, after: Vec::new(), ..cut })
}

/// Removes the role from all its present users.
pub(super) fn cut_users(ctx: &mut CommandContext<'_, '_>, role: &str) -> io::Result<()> {
    put_cut(ctx, role, |cut, users_before| store::RoleCut { users_before, after_user: String::new(), ..cut })?;
    everything(ctx);
    Ok(())
}

/// Writes the cut with a new number.
fn put_cut(
    ctx: &mut CommandContext<'_, '_>,
    role: &str,
    with: impl FnOnce(store::RoleCut, u64) -> store::RoleCut,
) -> io::Result<()> {
    let known = ROLE_CUTS.get(ctx.txn, &role.to_owned())?;
    let number = next(ctx, known.is_none())?;
    ROLE_CUTS.put(ctx.txn, &role.to_owned(), &with(known.unwrap_or_default(), number));
    Ok(())
}

/// Emits the event for unknown changes, because the roles with such grants are not looked up here.
fn everything(ctx: &mut CommandContext<'_, '_>) {
    let event = Event::Access(AccessEvent::Everything);
    if ctx.events.last() != Some(&event) {
        ctx.events.push(event);
    }
}
