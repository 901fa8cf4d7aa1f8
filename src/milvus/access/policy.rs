//! The compiled policy: each role's permissions, indexed in memory so that checks do not read the state machine.
//!
//! A grant becomes entries (object type, database, object) -> privileges, with groups expanded and implied privileges
//! added. A check reads at most four entries for each role of its user: the named or any database, with the named or
//! any object. A user with many roles gets one merged table, which is built when it is first needed.
//!
//! A grant is changed in place, so that its cost does not depend on the number of other grants.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Deref;
use std::sync::{Arc, LazyLock};

use parking_lot::{Mutex, RwLock};
use roost_state_machine::pb::store::PreviousPassword;
use roost_state_machine::state::access::{ADMIN, ANY, GrantKey, ObjectType, PUBLIC, PrivilegeLevel};

use super::built_in::{BuiltInGroup, legacy_group};
use super::condition::Condition;
use super::permission_table::PermissionTable;
use super::privilege::{Privilege, PrivilegeSet};
use super::public_grants;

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

    pub(super) fn expand(&self, name: &str) -> PrivilegeSet {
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

/// A grant's condition, if it has one.
pub type GrantCondition = Option<Arc<Condition>>;

/// A role with its grants compiled.
#[derive(Debug)]
pub struct RolePolicy {
    pub name: Box<str>,
    compiled: RwLock<CompiledGrants>,
}

#[derive(Debug, Default)]
struct CompiledGrants {
    grants: BTreeMap<Arc<GrantKey>, GrantCondition>,
    /// The number of grants in each database.
    databases: BTreeMap<String, usize>,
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
    pub(super) previous: Option<PreviousPassword>,
    /// The roles granted to the user, without `public`.
    pub roles: Vec<Arc<RolePolicy>>,
    is_admin: bool,
    /// Locked before any role.
    merged: RwLock<Option<PermissionTable>>,
}

impl RolePolicy {
    pub fn compile(name: &str, grants: Vec<(GrantKey, GrantCondition)>, groups: &GroupMembers) -> Self {
        let role = RolePolicy { name: name.into(), compiled: RwLock::default() };
        for (key, condition) in grants {
            role.set_grant(&Arc::new(key), Some(&condition), groups);
        }
        role
    }

    /// Adds or replaces a grant, or removes it if `grant` is `None`. Returns the previous one.
    pub(super) fn set_grant(
        &self,
        key: &Arc<GrantKey>,
        grant: Option<&GrantCondition>,
        groups: &GroupMembers,
    ) -> Option<GrantCondition> {
        let mut compiled = self.compiled.write();
        compiled.permissions.set(key, grant, groups);
        if &*self.name == PUBLIC && !is_public_default(key) {
            compiled.non_default.set(key, grant, groups);
        }
        let previous = match grant {
            Some(condition) => compiled.grants.insert(key.clone(), condition.clone()),
            None => compiled.grants.remove(key),
        };
        let count = compiled.databases.entry(key.database.clone()).or_default();
        *count = *count + usize::from(grant.is_some()) - usize::from(previous.is_some());
        if *count == 0 {
            compiled.databases.remove(&key.database);
        }
        previous
    }

    /// Returns the grants whose keys match, in key order.
    pub fn grants_where(&self, matches: impl Fn(&GrantKey) -> bool) -> Vec<(Arc<GrantKey>, GrantCondition)> {
        let compiled = self.compiled.read();
        let matching = compiled.grants.iter().filter(|(key, _)| matches(key));
        matching.map(|(key, condition)| (key.clone(), condition.clone())).collect()
    }

    pub fn grants(&self) -> Vec<(Arc<GrantKey>, GrantCondition)> {
        self.grants_where(|_| true)
    }

    /// Returns the grants without a condition that a rename of this collection moves.
    pub(super) fn unconditional_grants_on(&self, database: &str, collection: &str) -> Vec<GrantKey> {
        let compiled = self.compiled.read();
        let of_type = |object_type| {
            let first = GrantKey {
                role: self.name.to_string(),
                object_type,
                database: database.to_owned(),
                object: collection.to_owned(),
                privilege: String::new(),
            };
            compiled.grants.range::<GrantKey, _>(first.clone()..).take_while(move |(key, _)| {
                key.object_type == object_type && key.database == first.database && key.object == first.object
            })
        };
        let grants = [ObjectType::Collection, ObjectType::Global].into_iter().flat_map(of_type);
        grants.filter(|(_, condition)| condition.is_none()).map(|(key, _)| GrantKey::clone(key)).collect()
    }

    /// The databases that the grants name.
    pub(super) fn databases(&self) -> Vec<String> {
        self.compiled.read().databases.keys().cloned().collect()
    }

    pub fn allows(&self, required: &Permission<'_>, holds: &mut dyn FnMut(&Condition) -> bool) -> bool {
        &*self.name == ADMIN || self.compiled.read().permissions.allows(required, holds)
    }
}

impl UserPolicy {
    pub fn new(password_hash: Arc<str>, generation: u64, roles: Vec<Arc<RolePolicy>>) -> Self {
        let is_admin = roles.iter().any(|role| &*role.name == ADMIN);
        UserPolicy { password_hash, generation, previous: None, roles, is_admin, merged: RwLock::default() }
    }

    pub fn has_role(&self, name: &str) -> bool {
        self.roles.iter().any(|role| *role.name == *name)
    }

    /// Whether any of the user's roles has any privilege on the collection. As in Milvus, a custom group counts
    /// regardless of its members.
    pub fn has_collection_grant(
        &self,
        database: &str,
        collection: &str,
        holds: &mut dyn FnMut(&Condition) -> bool,
    ) -> bool {
        self.any_role(|permissions| permissions.grants_any(*VISIBILITY_PRIVILEGES, database, collection, holds))
    }

    /// Whether the user has any grant on the collection, or `public` has a non-default grant on it. Clients describe a
    /// collection before they use it, so any grant must also allow describing it.
    pub fn may_describe(
        &self,
        public: &RolePolicy,
        database: &str,
        collection: &str,
        holds: &mut dyn FnMut(&Condition) -> bool,
    ) -> bool {
        // A group without collection-level privileges must not expose collections to every user.
        static COLLECTION_PRIVILEGES: LazyLock<PrivilegeSet> =
            LazyLock::new(|| PrivilegeSet::from_level(PrivilegeLevel::Collection));
        self.has_collection_grant(database, collection, holds)
            || public.compiled.read().non_default.grants_any(*COLLECTION_PRIVILEGES, database, collection, holds)
    }

    /// Whether any of the user's roles has a grant in the database.
    pub fn has_database_grant(&self, database: &str) -> bool {
        self.roles.iter().any(|role| {
            let databases = &role.compiled.read().databases;
            databases.contains_key(ANY) || databases.contains_key(database)
        })
    }

    /// Whether any of the user's roles has the permission. `holds` evaluates the condition of a matching grant.
    pub fn allows(&self, required: &Permission<'_>, holds: &mut dyn FnMut(&Condition) -> bool) -> bool {
        self.any_role(|permissions| permissions.allows(required, holds))
    }

    /// Whether the user has the permission through any of its roles or through `public`.
    pub fn is_permitted(
        &self,
        public: &RolePolicy,
        required: &Permission<'_>,
        holds: &mut dyn FnMut(&Condition) -> bool,
    ) -> bool {
        self.allows(required, holds)
            || public.compiled.read().non_default.allows(required, holds)
            || (public.allows(required, holds) && self.has_public_defaults(public, required, holds))
    }

    /// Whether the default grants of `public` count. They are on all collections, but must not show the indexes, row
    /// counts and aliases of those on which the user has no grant.
    pub(super) fn has_public_defaults(
        &self,
        public: &RolePolicy,
        required: &Permission<'_>,
        holds: &mut dyn FnMut(&Condition) -> bool,
    ) -> bool {
        let &Permission { privilege, database, object, .. } = required;
        // Its handler checks each collection, and answers with Milvus' code.
        privilege.name() == "DescribeCollection"
            || self.may_describe(public, database, object, holds)
            || (object == ANY && self.has_database_grant(database))
    }

    pub(super) fn has_many_roles(&self) -> bool {
        self.roles.len() > ROLE_MERGE_THRESHOLD
    }

    /// Repeats [`RolePolicy::set_grant`] in the merged table. Call it afterwards, as the table may be built meanwhile.
    pub(super) fn set_merged_grant(&self, key: &Arc<GrantKey>, grant: Option<&GrantCondition>, groups: &GroupMembers) {
        if let Some(merged) = self.merged.write().as_mut().filter(|_| self.has_role(&key.role)) {
            merged.set(key, grant, groups);
        }
    }

    fn any_role(&self, mut predicate: impl FnMut(&PermissionTable) -> bool) -> bool {
        if self.is_admin {
            return true;
        }
        if !self.has_many_roles() {
            return self.roles.iter().any(|role| predicate(&role.compiled.read().permissions));
        }
        if let Some(merged) = &*self.merged.read() {
            return predicate(merged);
        }
        predicate(self.merged.write().get_or_insert_with(|| {
            let mut merged = PermissionTable::default();
            for role in self.roles.iter() {
                merged.extend(&role.compiled.read().permissions);
            }
            merged
        }))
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

pub(super) fn is_public_default(key: &GrantKey) -> bool {
    public_grants().iter().any(|default| default.key == *key)
}

/// Whether the grant applies to its whole database, whatever object it names, as it does in Milvus.
pub(super) fn ignores_object(key: &GrantKey) -> bool {
    matches!(key.privilege.as_str(), "PrivilegeAll" | "PrivilegeGroupAdmin")
}

/// The object of a grant's entries.
pub(super) fn effective_object(key: &GrantKey) -> &str {
    if ignores_object(key) { ANY } else { &key.object }
}

/// Compiles a grant: one entry for each object type that it applies to.
pub fn compile_grant<'a>(key: &'a GrantKey, groups: &GroupMembers) -> Vec<PolicyEntry<'a>> {
    let GrantKey { object_type, database, privilege, .. } = key;
    let object = effective_object(key);
    let for_type = |object_type, object, privileges| PolicyEntry { object_type, database, object, privileges };
    let for_all_types =
        |object: &'a str, privileges| ObjectType::ALL.map(|kind| for_type(kind, object, privileges)).into();
    match privilege.as_str() {
        ANY => vec![for_type(*object_type, object, PrivilegeSet::ALL)],
        "PrivilegeAll" => for_all_types(object, PrivilegeSet::ALL),
        "PrivilegeGroupAdmin" | "PrivilegeGroupReadOnly" | "PrivilegeGroupReadWrite" => {
            for_all_types(object, legacy_set(privilege, groups))
        }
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
    let mut seen = BTreeSet::new();
    let mut pending = vec![group];
    let mut all = PrivilegeSet::NONE;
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
