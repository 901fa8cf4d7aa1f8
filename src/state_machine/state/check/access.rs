//! Checks users, roles and grants. Rows of a dropped role stay until they are swept, and do not count for its name.

use std::io;

use roost_raft::kv::Read;

use super::checker::{Checker, listed};
use crate::pb::store;
use crate::state::access::{ANY, GrantKey};
use crate::state::table::Name;
use crate::state::tables::*;

pub(super) fn check(checker: &mut Checker<'_>) {
    let (users, roles, grants) = (checker.count(&USERS), roles(checker), grants(checker));
    let sweeps = checker.count(&ROLE_CUTS) + shifts(checker);
    checker.only(&ACCESS_TOTALS, |row, totals| {
        row.counts("users", totals.users, users);
        row.counts("roles", totals.roles, roles);
        row.counts("grants", totals.grants, grants);
        row.counts("sweeps", totals.sweeps, sweeps);
        Ok(())
    });
    checker.count(&PRIVILEGE_GROUPS);
    bindings(checker);
}

fn cut_of(read: &dyn Read, role: &String) -> io::Result<store::RoleCut> {
    ROLE_CUTS.get_or_default(read, role)
}

/// Returns the number of roles.
fn roles(checker: &mut Checker<'_>) -> u64 {
    checker.each(&ROLES, |row, name, role| {
        let (cut, mut grants) = (cut_of(row.read, name)?, 0);
        let count = |_, grant: store::Grant| grants += u64::from(grant.written >= cut.before);
        GRANTS.for_each(row.read, &Name::from(name.clone()), count)?;
        row.counts("grants", role.grants, grants);
        Ok(())
    })
}

/// Returns the number of grants.
fn grants(checker: &mut Checker<'_>) -> u64 {
    let by_object = |key: &GrantKey, _| {
        let object = (key.database.clone().into(), key.object.clone().into());
        (key.object != ANY).then(|| listed((object, key.clone())))
    };
    checker.index((&GRANTS, &OBJECT_GRANTS), by_object, |(_, key), _| key.clone());
    let by_group = |key: &GrantKey, grant: store::Grant| {
        grant.of_group.then(|| listed((key.privilege.clone().into(), key.clone())))
    };
    checker.index((&GRANTS, &GROUP_GRANTS), by_group, |(_, key), _| key.clone());
    checker.each(&GRANTS, |row, key, grant| match grant.written < cut_of(row.read, &key.role)?.before {
        true => Ok(()),
        false => row.needs(&ROLES, &key.role),
    })
}

/// Returns the number of shifts.
fn shifts(checker: &mut Checker<'_>) -> u64 {
    let name = |place: &store::GrantPlace| (Name::from(place.database.clone()), Name::from(place.object.clone()));
    let source = |((database, object), number): &((Name, Name), u64), shift: store::GrantShift| {
        let from = store::GrantPlace { database: database.clone().into(), object: object.clone().into() };
        shift.to.map(|to| ((name(&to), *number), from))
    };
    checker.index((&GRANT_SHIFTS, &GRANT_SOURCES), source, |(_, number), from| (name(from), *number));
    checker.count(&GRANT_SHIFTS)
}

fn bindings(checker: &mut Checker<'_>) {
    let mirrored = |(first, second): &(Name, String)| (Name::from(second.clone()), String::from(first.clone()));
    checker.index((&USER_ROLES, &ROLE_USERS), |key, binding| [(mirrored(key), binding)], |key, _| mirrored(key));
    checker.each(&USER_ROLES, |row, (user, role), binding| {
        if binding.written >= cut_of(row.read, role)?.users_before {
            row.needs(&ROLES, role)?;
        }
        row.needs(&USERS, &user.clone().into())
    });
}
