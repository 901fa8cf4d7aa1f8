//! The compiled policy: each role's permissions, indexed in memory so that checks do not read the state machine.
//!
//! A grant becomes entries (object type, database, object) -> privileges, with groups expanded and implied privileges
//! added. A check reads at most four entries for each role of its user: the named or any database, with the named or
//! any object. A user with many roles gets one merged table, which is built when it is first needed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Deref;
use std::sync::{Arc, LazyLock, OnceLock};

use parking_lot::Mutex;

use super::built_in::{BuiltInGroup, legacy_group};
use super::condition::Condition;
use super::privilege::{Privilege, PrivilegeSet};
use super::public_grants;
use crate::state::access::{ADMIN, ANY, GrantKey, ObjectType, PUBLIC, PrivilegeLevel};

/// Users with more roles get a merged table; with fewer, the roles are checked one by one.
const ROLE_MERGE_THRESHOLD: usize = 8;

static VISIBILITY_PRIVILEGES: LazyLock<PrivilegeSet> =
    LazyLock::new(|| PrivilegeSet::from_level(PrivilegeLevel::Collection).union(PrivilegeSet::VISIBILITY));

/// The members of custom groups, and of built-in groups that differ from the Milvus 2.6 defaults, by API name.
#[derive(Debug, Default)]
pub struct GroupMembers {
    members: BTreeMap<String, Vec<String>>,
    /// Caches expansions, because many grants may refer to a group with many nested groups.
    expanded: Mutex<HashMap<String, PrivilegeSet>>,
}

impl GroupMembers {
    pub fn new() -> Self {
        GroupMembers::default()
    }

    pub fn insert(&mut self, name: String, members: Vec<String>) {
        self.expanded.get_mut().clear();
        self.members.insert(name, members);
    }

    fn expand(&self, name: &str) -> PrivilegeSet {
        *self.expanded.lock().entry(name.to_owned()).or_insert_with(|| expand_group(name, self))
    }
}

impl Deref for GroupMembers {
    type Target = BTreeMap<String, Vec<String>>;

    fn deref(&self) -> &Self::Target {
        &self.members
    }
}

impl FromIterator<(String, Vec<String>)> for GroupMembers {
    fn from_iter<I: IntoIterator<Item = (String, Vec<String>)>>(groups: I) -> Self {
        GroupMembers { members: groups.into_iter().collect(), ..GroupMembers::default() }
    }
}

/// A privilege on a specific object.
#[derive(Clone, Copy, Debug)]
pub struct Permission<'a> {
    pub object_type: ObjectType,
    pub privilege: Privilege,
    pub database: &'a str,
    /// `*` if the request names no object.
    pub object: &'a str,
}

/// The permissions of a role, or of several roles together.
#[derive(Debug, Default)]
pub struct PermissionTable {
    by_type: [ByDatabase; 3],
    allow_all: bool,
}

#[derive(Debug, Default)]
struct ByDatabase {
    any: ByObject,
    by_name: HashMap<Box<str>, ByObject>,
}

#[derive(Debug, Default)]
struct ByObject {
    any: GrantedPrivileges,
    by_name: HashMap<Box<str>, GrantedPrivileges>,
}

#[derive(Clone, Debug, Default)]
struct GrantedPrivileges {
    unconditional: PrivilegeSet,
    conditional: Vec<(PrivilegeSet, Arc<Condition>)>,
}

/// A role with its grants compiled.
#[derive(Debug)]
pub struct RolePolicy {
    pub name: Box<str>,
    grants: Vec<(GrantKey, Option<Arc<Condition>>)>,
    /// The databases that the grants name.
    databases: BTreeSet<Box<str>>,
    permissions: PermissionTable,
    /// Only for the role `public`: the permissions granted beyond its default grants.
    non_default: PermissionTable,
}

/// A user's password hash and compiled roles.
#[derive(Debug)]
pub struct UserPolicy {
    pub password_hash: Arc<str>,
    /// The password's version number, which is never reused.
    pub generation: u64,
    /// The roles granted to the user, without `public`.
    pub roles: Vec<Arc<RolePolicy>>,
    merged: OnceLock<PermissionTable>,
}

impl RolePolicy {
    pub fn compile(name: &str, grants: Vec<(GrantKey, Option<Arc<Condition>>)>, groups: &GroupMembers) -> Self {
        let mut permissions = PermissionTable { allow_all: name == ADMIN, ..PermissionTable::default() };
        for (key, condition) in &grants {
            permissions.add(key, condition.as_ref(), groups);
        }
        let mut non_default = PermissionTable::default();
        if name == PUBLIC {
            let defaults = public_grants();
            for (key, condition) in grants.iter().filter(|(key, _)| defaults.iter().all(|grant| grant.key != *key)) {
                non_default.add(key, condition.as_ref(), groups);
            }
        }
        let databases = grants.iter().map(|(key, _)| key.database.as_str().into()).collect();
        RolePolicy { name: name.into(), grants, databases, permissions, non_default }
    }

    pub fn has_custom_groups(&self) -> bool {
        self.grants.iter().any(|(key, _)| key.privilege != ANY && Privilege::from_stored_name(&key.privilege).is_none())
    }

    /// Compiles the same grants with new groups.
    pub fn recompile(&self, groups: &GroupMembers) -> Self {
        Self::compile(&self.name, self.grants.clone(), groups)
    }

    pub fn grants(&self) -> &[(GrantKey, Option<Arc<Condition>>)] {
        &self.grants
    }

    pub fn allows(&self, required: &Permission<'_>, holds: &mut dyn FnMut(&Condition) -> bool) -> bool {
        self.permissions.allows(required, holds)
    }
}

impl UserPolicy {
    pub fn new(password_hash: Arc<str>, generation: u64, roles: Vec<Arc<RolePolicy>>) -> Self {
        UserPolicy { password_hash, generation, roles, merged: OnceLock::new() }
    }

    pub fn has_role(&self, name: &str) -> bool {
        self.roles.iter().any(|role| *role.name == *name)
    }

    /// Whether any of the user's roles has any privilege on the collection, even a conditional one. As in Milvus, a
    /// custom group counts regardless of its members.
    pub fn has_collection_grant(&self, database: &str, collection: &str, groups: &GroupMembers) -> bool {
        self.any_role(groups, |permissions| permissions.grants_any(*VISIBILITY_PRIVILEGES, database, collection))
    }

    /// Whether the user has any grant on the collection, or `public` has a non-default grant on it. Clients describe a
    /// collection before they use it, so any grant must also allow describing it.
    pub fn may_describe(&self, public: &RolePolicy, database: &str, collection: &str, groups: &GroupMembers) -> bool {
        // A group without collection-level privileges must not expose collections to every user.
        static COLLECTION_PRIVILEGES: LazyLock<PrivilegeSet> =
            LazyLock::new(|| PrivilegeSet::from_level(PrivilegeLevel::Collection));
        self.has_collection_grant(database, collection, groups)
            || public.non_default.grants_any(*COLLECTION_PRIVILEGES, database, collection)
    }

    /// Whether any of the user's roles has a grant in the database.
    pub fn has_database_grant(&self, database: &str) -> bool {
        self.roles.iter().any(|role| role.databases.contains(ANY) || role.databases.contains(database))
    }

    /// Whether any of the user's roles has the permission. `holds` evaluates the condition of a matching grant.
    pub fn allows(
        &self,
        required: &Permission<'_>,
        groups: &GroupMembers,
        holds: &mut dyn FnMut(&Condition) -> bool,
    ) -> bool {
        self.any_role(groups, |permissions| permissions.allows(required, holds))
    }

    fn any_role(&self, groups: &GroupMembers, mut predicate: impl FnMut(&PermissionTable) -> bool) -> bool {
        if self.roles.len() <= ROLE_MERGE_THRESHOLD {
            return self.roles.iter().any(|role| predicate(&role.permissions));
        }
        let merged = self.merged.get_or_init(|| {
            let allow_all = self.roles.iter().any(|role| role.permissions.allow_all);
            let mut merged = PermissionTable { allow_all, ..PermissionTable::default() };
            for (key, condition) in self.roles.iter().flat_map(|role| role.grants.iter()) {
                merged.add(key, condition.as_ref(), groups);
            }
            merged
        });
        predicate(merged)
    }
}

impl PermissionTable {
    fn add(&mut self, key: &GrantKey, condition: Option<&Arc<Condition>>, groups: &GroupMembers) {
        for entry in compile_grant(key, groups) {
            let by_object = self.by_type[entry.object_type as usize].entry_mut(entry.database);
            by_object.entry_mut(entry.object).add(entry.privileges, condition);
        }
    }

    fn allows(&self, required: &Permission<'_>, holds: &mut dyn FnMut(&Condition) -> bool) -> bool {
        let &Permission { object_type, privilege, database, object } = required;
        self.allow_all || self.lookup(object_type, database, object).any(|granted| granted.allows(privilege, holds))
    }

    /// Whether any of the privileges is granted on the object, even under a condition. The object is not a user.
    fn grants_any(&self, privileges: PrivilegeSet, database: &str, object: &str) -> bool {
        let for_type =
            |object_type| self.lookup(object_type, database, object).any(|granted| granted.has_any(privileges));
        self.allow_all || for_type(ObjectType::Collection) || for_type(ObjectType::Global)
    }

    /// Returns the up to four entries that apply: this database or `*`, combined with this object or `*`.
    fn lookup(
        &self,
        object_type: ObjectType,
        database: &str,
        object: &str,
    ) -> impl Iterator<Item = &GrantedPrivileges> {
        let by_database = &self.by_type[object_type as usize];
        let databases = [Some(&by_database.any), by_database.by_name.get(database)].into_iter().flatten();
        databases.flat_map(move |by_object| [Some(&by_object.any), by_object.by_name.get(object)].into_iter().flatten())
    }
}

impl ByDatabase {
    fn entry_mut(&mut self, database: &str) -> &mut ByObject {
        if database == ANY { &mut self.any } else { self.by_name.entry(database.into()).or_default() }
    }
}

impl ByObject {
    fn entry_mut(&mut self, object: &str) -> &mut GrantedPrivileges {
        if object == ANY { &mut self.any } else { self.by_name.entry(object.into()).or_default() }
    }
}

impl GrantedPrivileges {
    fn add(&mut self, privileges: PrivilegeSet, condition: Option<&Arc<Condition>>) {
        match condition {
            None => self.unconditional = self.unconditional.union(privileges),
            Some(condition) => self.conditional.push((privileges, condition.clone())),
        }
    }

    fn has_any(&self, privileges: PrivilegeSet) -> bool {
        let sets = self.conditional.iter().map(|(set, _)| *set).chain([self.unconditional]);
        sets.into_iter().any(|set| !set.intersection(privileges).is_empty())
    }

    fn allows(&self, privilege: Privilege, holds: &mut dyn FnMut(&Condition) -> bool) -> bool {
        self.unconditional.contains(privilege)
            || self.conditional.iter().any(|(set, condition)| set.contains(privilege) && holds(condition))
    }
}

/// The privileges that a grant confers on one object type.
#[derive(Clone, Copy, Debug)]
pub struct PolicyEntry<'a> {
    pub object_type: ObjectType,
    pub database: &'a str,
    pub object: &'a str,
    pub privileges: PrivilegeSet,
}

/// Compiles a grant: one entry for each object type that it applies to.
pub fn compile_grant<'a>(key: &'a GrantKey, groups: &GroupMembers) -> Vec<PolicyEntry<'a>> {
    let GrantKey { object_type, database, object, privilege, .. } = key;
    let (database, object) = (database.as_str(), object.as_str());
    let for_type = |object_type, object, privileges| PolicyEntry { object_type, database, object, privileges };
    let for_all_types =
        |object: &'a str, privileges| ObjectType::ALL.map(|kind| for_type(kind, object, privileges)).into();
    match privilege.as_str() {
        ANY => vec![for_type(*object_type, object, PrivilegeSet::ALL)],
        // For these groups Milvus checks only the database.
        "PrivilegeAll" => for_all_types(ANY, PrivilegeSet::ALL),
        "PrivilegeGroupAdmin" => for_all_types(ANY, legacy_set(privilege, groups)),
        "PrivilegeGroupReadOnly" | "PrivilegeGroupReadWrite" => for_all_types(object, legacy_set(privilege, groups)),
        name => match (BuiltInGroup::from_stored_name(name), Privilege::from_stored_name(name)) {
            (Some(group), _) => split_by_type(built_in_set(group, groups), database, object),
            (None, Some(privilege)) => vec![for_type(*object_type, object, privilege.with_implied())],
            (None, None) => {
                let mut entries = split_by_type(groups.expand(name), database, object);
                entries.push(for_type(ObjectType::Global, object, PrivilegeSet::VISIBILITY));
                entries
            }
        },
    }
}

fn built_in_set(group: &BuiltInGroup, groups: &GroupMembers) -> PrivilegeSet {
    override_set(group.name, groups).unwrap_or_else(|| group.privilege_set())
}

fn legacy_set(stored_name: &str, groups: &GroupMembers) -> PrivilegeSet {
    let configured = Privilege::from_stored_name(stored_name).and_then(|group| override_set(group.name(), groups));
    configured.or_else(|| legacy_group(stored_name)).unwrap_or_default()
}

fn override_set(name: &str, groups: &GroupMembers) -> Option<PrivilegeSet> {
    let names: Vec<&str> = groups.get(name)?.iter().map(String::as_str).collect();
    Some(PrivilegeSet::from_names(&names))
}

/// Splits a set by object type and adds implied privileges.
fn split_by_type<'a>(set: PrivilegeSet, database: &'a str, object: &'a str) -> Vec<PolicyEntry<'a>> {
    let for_type = |object_type| {
        let matching = set.iter().filter(|privilege| privilege.object_type() == object_type);
        let privileges = matching.fold(PrivilegeSet::NONE, |all, privilege| all.union(privilege.with_implied()));
        PolicyEntry { object_type, database, object, privileges }
    };
    ObjectType::ALL.map(for_type).into_iter().filter(|entry| !entry.privileges.is_empty()).collect()
}

/// The privileges of a custom group, with nested groups expanded. Groups may contain each other.
fn expand_group(group: &str, groups: &GroupMembers) -> PrivilegeSet {
    let (mut seen, mut pending, mut all) = (BTreeSet::new(), vec![group], PrivilegeSet::NONE);
    while let Some(name) = pending.pop() {
        if !seen.insert(name) {
            continue;
        }
        for member in groups.get(name).into_iter().flatten() {
            match (BuiltInGroup::from_name(member), Privilege::from_name(member)) {
                (Some(group), _) => all = all.union(built_in_set(group, groups)),
                // A custom group may predate the Milvus 3.0 privilege of the same name.
                (None, Some(privilege)) if privilege.is_new_in_3() && groups.contains_key(member) => {
                    pending.push(member)
                }
                (None, Some(privilege)) => all = all.union(PrivilegeSet::single(privilege)),
                (None, None) => pending.push(member),
            }
        }
    }
    all
}
