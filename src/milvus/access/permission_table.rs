//! An index of grants by database and object, which tells in four lookups whether they confer a privilege.

use std::collections::HashMap;
use std::sync::Arc;

use roost_state_machine::state::access::{ANY, GrantKey, ObjectType};

use super::condition::Condition;
use super::policy::{GrantCondition, GroupMembers, Permission, compile_grant, effective_object};
use super::privilege::PrivilegeSet;

/// The permissions of a role, or of several roles together.
#[derive(Debug, Default)]
pub(super) struct PermissionTable {
    by_database: HashMap<Box<str>, ByObject>,
}

type ByObject = HashMap<Box<str>, Vec<CompiledGrant>>;

#[derive(Clone, Debug)]
struct CompiledGrant {
    key: Arc<GrantKey>,
    by_type: [PrivilegeSet; ObjectType::ALL.len()],
    condition: GrantCondition,
}

impl CompiledGrant {
    fn new(key: &Arc<GrantKey>, condition: &GrantCondition, groups: &GroupMembers) -> Self {
        let mut by_type = [PrivilegeSet::NONE; ObjectType::ALL.len()];
        for entry in compile_grant(key, groups) {
            let set = &mut by_type[entry.object_type as usize];
            *set = set.union(entry.privileges);
        }
        CompiledGrant { key: key.clone(), by_type, condition: condition.clone() }
    }

    fn privileges(&self, object_type: ObjectType) -> PrivilegeSet {
        self.by_type[object_type as usize]
    }
}

impl PermissionTable {
    /// Adds or replaces a grant, or removes it if `grant` is `None`.
    pub(super) fn set(&mut self, key: &Arc<GrantKey>, grant: Option<&GrantCondition>, groups: &GroupMembers) {
        let object = effective_object(key);
        let by_object = self.by_database.entry(key.database.as_str().into()).or_default();
        // Most objects have one grant.
        let grants = by_object.entry(object.into()).or_insert_with(|| Vec::with_capacity(1));
        grants.retain(|other| other.key != *key);
        grants.extend(grant.map(|condition| CompiledGrant::new(key, condition, groups)));
        if grants.is_empty() {
            by_object.remove(object);
        }
        if by_object.is_empty() {
            self.by_database.remove(key.database.as_str());
        }
    }

    pub(super) fn extend(&mut self, other: &PermissionTable) {
        for (database, by_object) in &other.by_database {
            let own = self.by_database.entry(database.clone()).or_default();
            for (object, grants) in by_object {
                own.entry(object.clone()).or_default().extend_from_slice(grants);
            }
        }
    }

    /// Evaluates conditions only if no grant without one has the permission.
    pub(super) fn allows(&self, required: &Permission<'_>, holds: &mut dyn FnMut(&Condition) -> bool) -> bool {
        let &Permission { object_type, privilege, database, object } = required;
        let mut matching =
            self.lookup(database, object).filter(|grant| grant.privileges(object_type).contains(privilege));
        matching.clone().any(|grant| grant.condition.is_none())
            || matching.any(|grant| grant.condition.as_deref().is_some_and(&mut *holds))
    }

    /// Whether any of the privileges is granted on the object, which is not a user.
    pub(super) fn grants_any(
        &self,
        privileges: PrivilegeSet,
        database: &str,
        object: &str,
        holds: &mut dyn FnMut(&Condition) -> bool,
    ) -> bool {
        self.lookup(database, object).any(|grant| {
            let granted = grant.privileges(ObjectType::Collection).union(grant.privileges(ObjectType::Global));
            !granted.intersection(privileges).is_empty() && grant.condition.as_deref().is_none_or(&mut *holds)
        })
    }

    /// Returns the grants that apply: in this database or `*`, on this object or `*`.
    fn lookup(&self, database: &str, object: &str) -> impl Iterator<Item = &CompiledGrant> + Clone {
        let databases = [ANY, database].map(|name| self.by_database.get(name)).into_iter().flatten();
        databases.flat_map(move |by_object| [ANY, object].map(|name| by_object.get(name))).flatten().flatten()
    }
}
