//! Consistency checks for users, roles and grants. Cuts and shifts are the markers of lazy drops and renames (see
//! access/shift.rs). A row with `written < cut.before` belongs to a dropped role, not to a new role of the same name.

use std::io;

use roost_machine::kv::Read;

use super::checker::{Checker, index_entry};
use crate::pb::store;
use crate::state::access::{ANY, GrantKey};
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::*;

pub(super) fn check(checker: &mut Checker<'_>) {
    let users = checker.count(&USERS);
    let roles = check_roles(checker);
    let grants = check_grants(checker);
    let sweeps = checker.count(&ROLE_CUTS) + check_shifts(checker);
    checker.singleton(&ACCESS_TOTALS, |row, totals| {
        row.require_count("users", totals.users, users);
        row.require_count("roles", totals.roles, roles);
        row.require_count("grants", totals.grants, grants);
        row.require_count("sweeps", totals.sweeps, sweeps);
        Ok(())
    });
    checker.count(&PRIVILEGE_GROUPS);
    checker.for_each(&PREVIOUS_PASSWORDS, |row, user, _| row.require_key(&USERS, user));
    check_bindings(checker);
}

fn role_cut(read: &dyn Read, role: &String) -> io::Result<store::RoleCut> {
    ROLE_CUTS.get_or_default(read, role)
}

/// Returns the number of roles.
fn check_roles(checker: &mut Checker<'_>) -> u64 {
    checker.for_each(&ROLES, |row, name, role| {
        let cut = role_cut(row.read, name)?;
        let mut grants = 0;
        let count = |_, grant: store::Grant| grants += u64::from(grant.written >= cut.before);
        GRANTS.for_each(row.read, &KeyName::from(name.clone()), count)?;
        row.require_count("grants", role.grants, grants);
        Ok(())
    })
}

/// Returns the number of grants.
fn check_grants(checker: &mut Checker<'_>) -> u64 {
    let by_object = |key: &GrantKey, _| {
        let object = (key.database.clone().into(), key.object.clone().into());
        (key.object != ANY).then(|| index_entry((object, key.clone())))
    };
    checker.check_index((&GRANTS, &OBJECT_GRANTS), by_object, |(_, key), _| key.clone());
    let by_group = |key: &GrantKey, grant: store::Grant| {
        grant.of_group.then(|| index_entry((key.privilege.clone().into(), key.clone())))
    };
    checker.check_index((&GRANTS, &GROUP_GRANTS), by_group, |(_, key), _| key.clone());
    checker.for_each(&GRANTS, |row, key, grant| {
        if grant.written < role_cut(row.read, &key.role)?.before { Ok(()) } else { row.require_key(&ROLES, &key.role) }
    })
}

/// Returns the number of shifts.
fn check_shifts(checker: &mut Checker<'_>) -> u64 {
    let name = |obj: &store::GrantPlace| (KeyName::from(obj.database.clone()), KeyName::from(obj.object.clone()));
    let source = |((database, object), seq): &((KeyName, KeyName), u64), shift: store::GrantShift| {
        let from = store::GrantPlace { database: database.clone().into(), object: object.clone().into() };
        shift.to.map(|to| ((name(&to), *seq), from))
    };
    checker.check_index((&GRANT_SHIFTS, &GRANT_SOURCES), source, |(_, seq), from| (name(from), *seq));
    checker.count(&GRANT_SHIFTS)
}

fn check_bindings(checker: &mut Checker<'_>) {
    let swap = |(first, second): &(KeyName, String)| (KeyName::from(second.clone()), String::from(first.clone()));
    checker.check_index((&USER_ROLES, &ROLE_USERS), |key, binding| [(swap(key), binding)], |key, _| swap(key));
    checker.for_each(&USER_ROLES, |row, (user, role), binding| {
        if binding.written >= role_cut(row.read, role)?.users_before {
            row.require_key(&ROLES, role)?;
        }
        row.require_key(&USERS, &user.clone().into())
    });
}
