//! Explains why a user may or may not do something, and which grants decide it.

use roost_state_machine::error::Rejection;
use roost_state_machine::state::access::{ADMIN, GrantKey, ObjectType, PUBLIC, ROOT};

use super::condition::ConditionContext;
use super::grants::api_name;
use super::policy::{Permission, compile_grant, is_public_default};
use super::policy_cache::AccessPolicy;
use super::privilege::{Privilege, PrivilegeSet};

/// The privileges of the calls that Roost passes on to proxies, which do not see grants with a condition.
const CHECKED_BY_PROXIES: [&str; 6] = ["Insert", "Upsert", "Delete", "Search", "Query", "Import"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessExplanation {
    pub allowed: bool,
    /// No address was given, and a condition on it decides. `allowed` is then false.
    pub depends_on_address: bool,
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
    let decision =
        |allowed, reason: String| AccessExplanation { allowed, depends_on_address: false, reason, grants: Vec::new() };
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
    let mut needs_address = false;
    let has_defaults =
        user_policy.has_public_defaults(policy.public(), required, &mut |condition| condition.holds(ctx));
    for (key, condition) in roles.flat_map(|role| role.grants_where(|key| has_defaults || !is_public_default(key))) {
        let matches = |entry: &super::policy::PolicyEntry<'_>| {
            entry.object_type == required.object_type
                && entry.privileges.contains(required.privilege)
                && (entry.database == "*" || entry.database == required.database)
                && (entry.object == "*" || entry.object == required.object)
        };
        if compile_grant(&key, policy.groups()).iter().any(matches) {
            let is_open = ctx.address.is_empty() && condition.as_ref().is_some_and(|item| item.reads_address());
            needs_address |= is_open;
            let holds = !is_open && condition.as_ref().is_none_or(|condition| condition.holds(ctx));
            let condition = condition.as_ref().map(|condition| condition.source().to_owned()).unwrap_or_default();
            grants.push(MatchingGrant { key: GrantKey::clone(&key), condition, holds });
        }
    }
    grants.sort_by_key(|grant| (!grant.holds, !grant.condition.is_empty()));
    let (allowed, reason) = decide(user, required, grants.first());
    let has_only_conditions = grants.first().is_some_and(|grant| !grant.condition.is_empty());
    let name = required.privilege.name();
    if has_only_conditions && CHECKED_BY_PROXIES.contains(&name) {
        let reason = format!("{name} needs a grant without a condition, because Milvus' proxies check it too");
        return AccessExplanation { grants, ..decision(false, reason) };
    }
    if needs_address && !allowed {
        let reason = "a matching grant has a condition on the client's address; name one to decide".to_owned();
        return AccessExplanation { grants, depends_on_address: true, ..decision(false, reason) };
    }
    AccessExplanation { grants, ..decision(allowed, reason) }
}

/// Finds a privilege by its exact name. The error suggests the one that was probably meant.
pub(super) fn find_privilege(name: &str) -> Result<Privilege, Rejection> {
    let is_like = |privilege: &Privilege| {
        [privilege.name(), privilege.stored_name()].iter().any(|known| known.eq_ignore_ascii_case(name))
    };
    let advice = match PrivilegeSet::ALL.iter().find(|privilege| !privilege.is_group() && is_like(privilege)) {
        Some(privilege) if privilege.name() == name => return Ok(privilege),
        Some(privilege) => format!("did you mean {}?", privilege.name()),
        None => "privilege groups are not accepted here".to_owned(),
    };
    Err(Rejection::invalid(format!("there is no privilege {name} ({advice})")))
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
            let name = privilege.name();
            let kind = object_type.name();
            (false, format!("no role of {user} has {name} on {kind} {database}.{object}, nor a group with it"))
        }
    }
}
