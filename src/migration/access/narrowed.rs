//! Names the users whom Roost allows less than Milvus does with the same grants.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use roost_core::access::policy::{Groups, RolePolicy, UserPolicy, entries};
use roost_core::state::access::{ADMIN, ANY, GrantKey, ObjectType, PUBLIC, ROOT};

/// The roles of each user.
pub(super) type UserRoles = BTreeMap<String, BTreeSet<String>>;

const DESCRIBING: &str = "Milvus lets these users describe every collection, and Roost only those on which they have \
    a grant";
const ON_ONE_COLLECTION: &str = "Milvus applies privileges like CreateAlias to the whole database, and Roost to the \
    collection on which these users have them";
const IN_ONE_DATABASE: &str = "Milvus lets these users carry their grants into any database that a request names, and \
    Roost applies them to the database of the grant";

/// Returns a line for each of Roost's narrower rules that concerns somebody. `grants` are Roost's.
pub(super) fn lines<'g>(users: &UserRoles, grants: impl Iterator<Item = &'g GrantKey>, groups: &Groups) -> Vec<String> {
    let roles = compiled(grants, groups);
    let public = roles.get(PUBLIC).cloned().unwrap_or_else(|| Arc::new(RolePolicy::compile(PUBLIC, vec![], groups)));
    let mut concerned: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, own) in users.iter().filter(|(name, own)| *name != ROOT && !own.contains(ADMIN)) {
        let user =
            UserPolicy::new("".into(), 0, own.iter().filter_map(|role| roles.get(role.as_str()).cloned()).collect());
        let keys = || user.roles.iter().chain([&public]).flat_map(|role| role.grants()).map(|(key, _)| key);
        let rules = [
            (DESCRIBING, !user.may_describe(&public, ANY, ANY, groups)),
            (ON_ONE_COLLECTION, keys().any(|key| is_partly_global(key, groups))),
            (IN_ONE_DATABASE, keys().any(|key| key.database != ANY)),
        ];
        for (rule, _) in rules.into_iter().filter(|(_, concerns)| *concerns) {
            concerned.entry(rule).or_default().push(name);
        }
    }
    concerned.into_iter().map(|(rule, names)| format!("{rule}: {}", names.join(", "))).collect()
}

fn compiled<'g>(grants: impl Iterator<Item = &'g GrantKey>, groups: &Groups) -> BTreeMap<&'g str, Arc<RolePolicy>> {
    let mut by_role: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for key in grants {
        by_role.entry(&key.role).or_default().push((key.clone(), None));
    }
    by_role.into_iter().map(|(role, own)| (role, Arc::new(RolePolicy::compile(role, own, groups)))).collect()
}

/// Whether it grants a global privilege, such as DescribeCollection, on one collection.
pub(super) fn is_partly_global(key: &GrantKey, groups: &Groups) -> bool {
    entries(key, groups).iter().any(|entry| {
        entry.object_type == ObjectType::Global && entry.object != ANY && entry.privileges.iter().next().is_some()
    })
}
