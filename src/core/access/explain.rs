//! Explains why a user may or may not do something, and which grants decide it.

use super::condition::ConditionContext;
use super::grants::api_name;
use super::policy::{Permission, compile_grant};
use super::policy_cache::AccessPolicy;
use crate::state::access::{ADMIN, GrantKey, ObjectType, PUBLIC, ROOT};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessExplanation {
    pub allowed: bool,
    /// One sentence for the operator.
    pub reason: String,
    /// The grants that cover the request; those that allow it come first.
    pub grants: Vec<MatchingGrant>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MatchingGrant {
    pub key: GrantKey,
    /// Empty if the grant has no condition.
    pub condition: String,
    /// Whether the condition holds in the given context.
    pub holds: bool,
}

/// Checks every grant of the user's roles, one by one. This is slow and not meant for the request path.
pub fn explain(
    policy: &AccessPolicy,
    user: &str,
    required: &Permission<'_>,
    ctx: &ConditionContext<'_>,
    root_needs_grants: bool,
) -> AccessExplanation {
    let decision = |allowed, reason: String| AccessExplanation { allowed, reason, grants: Vec::new() };
    let Some(user_policy) = policy.user(user) else {
        return decision(false, format!("there is no user {user}"));
    };
    if user == ROOT && !root_needs_grants {
        return decision(true, "root may do everything".to_owned());
    }
    if user_policy.has_role(ADMIN) {
        return decision(true, format!("{user} has the role {ADMIN}, which may do everything"));
    }
    if required.object_type == ObjectType::User && required.object == user {
        return decision(true, "users may always view and change their own account".to_owned());
    }
    let roles = std::iter::once(policy.public()).chain(user_policy.roles.iter().map(AsRef::as_ref));
    let mut grants = Vec::new();
    for (key, condition) in roles.flat_map(|role| role.grants()) {
        let matches = |entry: &super::policy::PolicyEntry<'_>| {
            entry.object_type == required.object_type
                && entry.privileges.contains(required.privilege)
                && (entry.database == "*" || entry.database == required.database)
                && (entry.object == "*" || entry.object == required.object)
        };
        if compile_grant(key, policy.groups()).iter().any(matches) {
            let holds = condition.as_ref().is_none_or(|condition| condition.holds(ctx));
            let condition = condition.as_ref().map(|condition| condition.source().to_owned()).unwrap_or_default();
            grants.push(MatchingGrant { key: key.clone(), condition, holds });
        }
    }
    grants.sort_by_key(|grant| !grant.holds);
    let (allowed, reason) = decide(user, required, grants.first());
    AccessExplanation { allowed, reason, grants }
}

fn decide(user: &str, required: &Permission<'_>, first: Option<&MatchingGrant>) -> (bool, String) {
    match first {
        Some(grant) if grant.holds => {
            let GrantKey { role, privilege, database, object, .. } = &grant.key;
            let role_label = if role == PUBLIC { "everybody's role" } else { "the role" };
            let name = api_name(privilege);
            (true, format!("{role_label} {role} has {name} on {database}.{object}"))
        }
        Some(_) => (false, "there are matching grants, but none of their conditions holds".to_owned()),
        None => {
            let Permission { privilege, database, object, object_type } = required;
            let (name, kind) = (privilege.name(), object_type.name());
            (false, format!("no role of {user} has {name} on {kind} {database}.{object}, nor a group with it"))
        }
    }
}
