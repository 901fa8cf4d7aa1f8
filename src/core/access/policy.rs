//! Compiled policy: the permissions of each role, in a form that checks can use without the tables.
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
const ROLES_ASKED_ONE_BY_ONE: usize = 8;

static OF_COLLECTIONS: LazyLock<PrivilegeSet> =
    LazyLock::new(|| PrivilegeSet::of_level(PrivilegeLevel::Collection).union(PrivilegeSet::SIGHT));

/// The members of custom groups, and of the built-in ones that differ from Milvus 2.6's, by the API's name.
#[derive(Debug, Default)]
pub struct Groups {
    members: BTreeMap<String, Vec<String>>,
    /// Many grants may name a group that contains many others.
    expanded: Mutex<HashMap<String, PrivilegeSet>>,
}

impl Groups {
    pub fn new() -> Self {
        Groups::default()
    }

    pub fn insert(&mut self, name: String, members: Vec<String>) {
        self.expanded.get_mut().clear();
        self.members.insert(name, members);
    }

    fn expanded(&self, name: &str) -> PrivilegeSet {
        *self.expanded.lock().entry(name.to_owned()).or_insert_with(|| members(name, self))
    }
}

impl Deref for Groups {
    type Target = BTreeMap<String, Vec<String>>;

    fn deref(&self) -> &Self::Target {
        &self.members
    }
}

impl FromIterator<(String, Vec<String>)> for Groups {
    fn from_iter<I: IntoIterator<Item = (String, Vec<String>)>>(groups: I) -> Self {
        Groups { members: groups.into_iter().collect(), ..Groups::default() }
    }
}

/// A privilege on an object, as a check needs it.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    pub object_type: ObjectType,
    pub privilege: Privilege,
    pub database: &'a str,
    /// `*` if the request names no object.
    pub object: &'a str,
}

/// The permissions of a role, or of several roles together.
#[derive(Debug, Default)]
pub struct Permissions {
    by_type: [ByDatabase; 3],
    everything: bool,
}

#[derive(Debug, Default)]
struct ByDatabase {
    any: ByObject,
    named: HashMap<Box<str>, ByObject>,
}

#[derive(Debug, Default)]
struct ByObject {
    any: Allowed,
    named: HashMap<Box<str>, Allowed>,
}

#[derive(Clone, Debug, Default)]
struct Allowed {
    always: PrivilegeSet,
    conditional: Vec<(PrivilegeSet, Arc<Condition>)>,
}

/// A role with its grants compiled.
#[derive(Debug)]
pub struct RolePolicy {
    pub name: Box<str>,
    grants: Vec<(GrantKey, Option<Arc<Condition>>)>,
    /// The databases that the grants name.
    databases: BTreeSet<Box<str>>,
    permissions: Permissions,
    /// Of `public` only: what it was given beyond the grants that it begins with.
    added: Permissions,
}

/// A user as checks need it: the password's hash and the roles.
#[derive(Debug)]
pub struct UserPolicy {
    pub password_hash: Arc<str>,
    /// Unique for every password that was ever set.
    pub generation: u64,
    /// The roles granted to the user, without `public`.
    pub roles: Vec<Arc<RolePolicy>>,
    together: OnceLock<Permissions>,
}

impl RolePolicy {
    pub fn compile(name: &str, grants: Vec<(GrantKey, Option<Arc<Condition>>)>, groups: &Groups) -> Self {
        let mut permissions = Permissions { everything: name == ADMIN, ..Permissions::default() };
        for (key, condition) in &grants {
            permissions.add(key, condition.as_ref(), groups);
        }
        let mut added = Permissions::default();
        if name == PUBLIC {
            let initial = public_grants();
            for (key, condition) in grants.iter().filter(|(key, _)| initial.iter().all(|grant| grant.key != *key)) {
                added.add(key, condition.as_ref(), groups);
            }
        }
        let databases = grants.iter().map(|(key, _)| key.database.as_str().into()).collect();
        RolePolicy { name: name.into(), grants, databases, permissions, added }
    }

    /// Whether any grant names a custom group.
    pub fn has_groups(&self) -> bool {
        self.grants.iter().any(|(key, _)| key.privilege != ANY && Privilege::stored(&key.privilege).is_none())
    }

    /// Compiles the same grants with new groups.
    pub fn recompiled(&self, groups: &Groups) -> Self {
        Self::compile(&self.name, self.grants.clone(), groups)
    }

    pub fn grants(&self) -> &[(GrantKey, Option<Arc<Condition>>)] {
        &self.grants
    }

    pub fn allows(&self, wanted: &Wanted<'_>, holds: &mut dyn FnMut(&Condition) -> bool) -> bool {
        self.permissions.allow(wanted, holds)
    }
}

impl UserPolicy {
    pub fn new(password_hash: Arc<str>, generation: u64, roles: Vec<Arc<RolePolicy>>) -> Self {
        UserPolicy { password_hash, generation, roles, together: OnceLock::new() }
    }

    pub fn has_role(&self, name: &str) -> bool {
        self.roles.iter().any(|role| *role.name == *name)
    }

    /// Whether any of the user's roles has any privilege on a collection, even under a condition. As in Milvus, a
    /// custom group counts whatever its members are.
    pub fn touches(&self, database: &str, collection: &str, groups: &Groups) -> bool {
        self.asked_of(groups, |permissions| permissions.touch(*OF_COLLECTIONS, database, collection))
    }

    /// Whether the user's roles touch the collection, or `public` was given more on it than it begins with. Clients
    /// describe a collection before they use it, so a grant without this would be of no use.
    pub fn may_describe(&self, public: &RolePolicy, database: &str, collection: &str, groups: &Groups) -> bool {
        // A group without a privilege on collections must not open them to everybody.
        static ON_COLLECTIONS: LazyLock<PrivilegeSet> =
            LazyLock::new(|| PrivilegeSet::of_level(PrivilegeLevel::Collection));
        self.touches(database, collection, groups) || public.added.touch(*ON_COLLECTIONS, database, collection)
    }

    /// Whether any of the user's roles has a grant in the database.
    pub fn touches_database(&self, database: &str) -> bool {
        self.roles.iter().any(|role| role.databases.contains(ANY) || role.databases.contains(database))
    }

    /// Whether any of the user's roles allows this. `holds` is called only if no grant without a condition allows it.
    pub fn allows(&self, wanted: &Wanted<'_>, groups: &Groups, holds: &mut dyn FnMut(&Condition) -> bool) -> bool {
        self.asked_of(groups, |permissions| permissions.allow(wanted, holds))
    }

    /// Whether `is_so` is true for any role.
    fn asked_of(&self, groups: &Groups, mut is_so: impl FnMut(&Permissions) -> bool) -> bool {
        if self.roles.len() <= ROLES_ASKED_ONE_BY_ONE {
            return self.roles.iter().any(|role| is_so(&role.permissions));
        }
        let together = self.together.get_or_init(|| {
            let everything = self.roles.iter().any(|role| role.permissions.everything);
            let mut together = Permissions { everything, ..Permissions::default() };
            for (key, condition) in self.roles.iter().flat_map(|role| role.grants.iter()) {
                together.add(key, condition.as_ref(), groups);
            }
            together
        });
        is_so(together)
    }
}

impl Permissions {
    fn add(&mut self, key: &GrantKey, condition: Option<&Arc<Condition>>, groups: &Groups) {
        for entry in entries(key, groups) {
            let by_object = self.by_type[entry.object_type as usize].slot(entry.database);
            by_object.slot(entry.object).add(entry.privileges, condition);
        }
    }

    fn allow(&self, wanted: &Wanted<'_>, holds: &mut dyn FnMut(&Condition) -> bool) -> bool {
        let &Wanted { object_type, privilege, database, object } = wanted;
        self.everything || self.there(object_type, database, object).any(|allowed| allowed.allows(privilege, holds))
    }

    /// Whether any of the privileges is granted on the object, even under a condition. The object is not a user.
    fn touch(&self, privileges: PrivilegeSet, database: &str, object: &str) -> bool {
        let of_type =
            |object_type| self.there(object_type, database, object).any(|allowed| allowed.has_any(privileges));
        self.everything || of_type(ObjectType::Collection) || of_type(ObjectType::Global)
    }

    /// The entries that apply to the object: those of its database or any, on the object or any.
    fn there(&self, object_type: ObjectType, database: &str, object: &str) -> impl Iterator<Item = &Allowed> {
        let by_database = &self.by_type[object_type as usize];
        let databases = [Some(&by_database.any), by_database.named.get(database)].into_iter().flatten();
        databases.flat_map(move |by_object| [Some(&by_object.any), by_object.named.get(object)].into_iter().flatten())
    }
}

impl ByDatabase {
    fn slot(&mut self, database: &str) -> &mut ByObject {
        if database == ANY { &mut self.any } else { self.named.entry(database.into()).or_default() }
    }
}

impl ByObject {
    fn slot(&mut self, object: &str) -> &mut Allowed {
        if object == ANY { &mut self.any } else { self.named.entry(object.into()).or_default() }
    }
}

impl Allowed {
    fn add(&mut self, privileges: PrivilegeSet, condition: Option<&Arc<Condition>>) {
        match condition {
            None => self.always = self.always.union(privileges),
            Some(condition) => self.conditional.push((privileges, condition.clone())),
        }
    }

    fn has_any(&self, privileges: PrivilegeSet) -> bool {
        let sets = self.conditional.iter().map(|(set, _)| *set).chain([self.always]);
        sets.into_iter().any(|set| !set.intersection(privileges).is_empty())
    }

    fn allows(&self, privilege: Privilege, holds: &mut dyn FnMut(&Condition) -> bool) -> bool {
        self.always.contains(privilege)
            || self.conditional.iter().any(|(set, condition)| set.contains(privilege) && holds(condition))
    }
}

/// A part of a compiled grant.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    pub object_type: ObjectType,
    pub database: &'a str,
    pub object: &'a str,
    pub privileges: PrivilegeSet,
}

/// Compiles a grant: one entry for each object type that it applies to.
pub fn entries<'a>(key: &'a GrantKey, groups: &Groups) -> Vec<Entry<'a>> {
    let GrantKey { object_type, database, object, privilege, .. } = key;
    let (database, object) = (database.as_str(), object.as_str());
    let of_type = |object_type, object, privileges| Entry { object_type, database, object, privileges };
    let of_every_type =
        |object: &'a str, privileges| ObjectType::ALL.map(|one| of_type(one, object, privileges)).into();
    match privilege.as_str() {
        ANY => vec![of_type(*object_type, object, PrivilegeSet::ALL)],
        // For these groups Milvus checks only the database.
        "PrivilegeAll" => of_every_type(ANY, PrivilegeSet::ALL),
        "PrivilegeGroupAdmin" => of_every_type(ANY, legacy_set(privilege, groups)),
        "PrivilegeGroupReadOnly" | "PrivilegeGroupReadWrite" => of_every_type(object, legacy_set(privilege, groups)),
        name => match (BuiltInGroup::stored(name), Privilege::stored(name)) {
            (Some(group), _) => by_type(built_in_set(group, groups), database, object),
            (None, Some(one)) => vec![of_type(*object_type, object, one.with_implied())],
            (None, None) => {
                let mut entries = by_type(groups.expanded(name), database, object);
                entries.push(of_type(ObjectType::Global, object, PrivilegeSet::SIGHT));
                entries
            }
        },
    }
}

fn built_in_set(group: &BuiltInGroup, groups: &Groups) -> PrivilegeSet {
    overridden(group.name, groups).unwrap_or_else(|| group.set())
}

fn legacy_set(stored_name: &str, groups: &Groups) -> PrivilegeSet {
    let configured = Privilege::stored(stored_name).and_then(|group| overridden(group.name(), groups));
    configured.or_else(|| legacy_group(stored_name)).unwrap_or_default()
}

fn overridden(name: &str, groups: &Groups) -> Option<PrivilegeSet> {
    let names: Vec<&str> = groups.get(name)?.iter().map(String::as_str).collect();
    Some(PrivilegeSet::of(&names))
}

/// Splits a set by object type and adds implied privileges.
fn by_type<'a>(set: PrivilegeSet, database: &'a str, object: &'a str) -> Vec<Entry<'a>> {
    let of_type = |object_type| {
        let own = set.iter().filter(|privilege| privilege.object_type() == object_type);
        let privileges = own.fold(PrivilegeSet::NONE, |all, one| all.union(one.with_implied()));
        Entry { object_type, database, object, privileges }
    };
    ObjectType::ALL.map(of_type).into_iter().filter(|entry| !entry.privileges.is_empty()).collect()
}

/// The privileges of a custom group, with nested groups expanded. Groups may contain each other.
fn members(group: &str, groups: &Groups) -> PrivilegeSet {
    let (mut seen, mut open, mut all) = (BTreeSet::new(), vec![group], PrivilegeSet::NONE);
    while let Some(name) = open.pop() {
        if !seen.insert(name) {
            continue;
        }
        for member in groups.get(name).into_iter().flatten() {
            match (BuiltInGroup::named(member), Privilege::named(member)) {
                (Some(group), _) => all = all.union(built_in_set(group, groups)),
                // A custom group may be older than the privilege with its name.
                (None, Some(one)) if one.is_of_3() && groups.contains_key(member) => open.push(member),
                (None, Some(one)) => all = all.union(PrivilegeSet::only(one)),
                (None, None) => open.push(member),
            }
        }
    }
    all
}
