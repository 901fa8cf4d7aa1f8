//! Reports the users who lose permissions because Roost enforces the same grants more strictly than Milvus.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use roost_milvus::access::policy::{GroupMembers, RolePolicy, UserPolicy, compile_grant};
use roost_state_machine::state::access::{ADMIN, ANY, GrantKey, ObjectType, PUBLIC, ROOT};

/// The roles of each user.
pub(super) type UserRoles = BTreeMap<String, BTreeSet<String>>;

const DESCRIBE_RULE: &str = "Milvus lets these users describe every collection, and Roost only those on which they \
    have a grant";
const COLLECTION_RULE: &str = "Milvus applies privileges like CreateAlias to the whole database, and Roost to the \
    collection on which these users have them";
const DATABASE_RULE: &str = "Milvus lets these users carry their grants into any database that a request names, and \
    Roost applies them to the database of the grant";

/// Returns a report line for each stricter rule that affects at least one user. `grants` are in Roost's form.
pub(super) fn warnings<'g>(
    users: &UserRoles,
    grants: impl Iterator<Item = &'g GrantKey>,
    groups: &GroupMembers,
) -> Vec<String> {
    let roles = compile_roles(grants, groups);
    let public = roles.get(PUBLIC).cloned().unwrap_or_else(|| Arc::new(RolePolicy::compile(PUBLIC, vec![], groups)));
    let mut affected: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, role_names) in users.iter().filter(|(name, role_names)| *name != ROOT && !role_names.contains(ADMIN)) {
        let user = UserPolicy::new(
            "".into(),
            0,
            role_names.iter().filter_map(|role| roles.get(role.as_str()).cloned()).collect(),
        );
        let keys = || user.roles.iter().chain([&public]).flat_map(|role| role.grants()).map(|(key, _)| key);
        let rules = [
            (DESCRIBE_RULE, !user.may_describe(&public, ANY, ANY, &mut |_| true)),
            (COLLECTION_RULE, keys().any(|key| is_scoped_global(&key, groups))),
            (DATABASE_RULE, keys().any(|key| key.database != ANY)),
        ];
        for (rule, _) in rules.into_iter().filter(|(_, applies)| *applies) {
            affected.entry(rule).or_default().push(name);
        }
    }
    affected.into_iter().map(|(rule, names)| format!("{rule}: {}", names.join(", "))).collect()
}

fn compile_roles<'g>(
    grants: impl Iterator<Item = &'g GrantKey>,
    groups: &GroupMembers,
) -> BTreeMap<&'g str, Arc<RolePolicy>> {
    let mut by_role: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for key in grants {
        by_role.entry(&key.role).or_default().push((key.clone(), None));
    }
    by_role.into_iter().map(|(role, keys)| (role, Arc::new(RolePolicy::compile(role, keys, groups)))).collect()
}

/// Whether the grant scopes a global privilege, such as DescribeCollection, to a single collection.
pub(super) fn is_scoped_global(key: &GrantKey, groups: &GroupMembers) -> bool {
    compile_grant(key, groups).iter().any(|entry| {
        entry.object_type == ObjectType::Global && entry.object != ANY && entry.privileges.iter().next().is_some()
    })
}
