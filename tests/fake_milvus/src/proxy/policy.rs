//! A proxy's copy of the grants and of the users' roles. It follows Milvus' Casbin model rather than Roost's own
//! rules, so that a difference between the two shows.

use std::collections::{BTreeMap, BTreeSet};

use roost_milvus::access::built_in::legacy_group;
use roost_milvus::access::privilege::Privilege;
use roost_state_machine::pb::internal::ListPolicyResponse;
use serde_json::Value;

/// The operations of RefreshPolicyInfoCache.
pub mod op {
    pub const ADD_USER_TO_ROLE: i32 = 1;
    pub const REMOVE_USER_FROM_ROLE: i32 = 2;
    pub const GRANT: i32 = 3;
    pub const REVOKE: i32 = 4;
    pub const DELETE_USER: i32 = 5;
    pub const DROP_ROLE: i32 = 6;
    pub const REFRESH: i32 = 7;
}

const ANY: &str = "*";
/// Separates the lines of one operation.
const SEPARATOR: char = '|';

#[derive(Default)]
pub struct Policy {
    /// By the text of the line, because only the same text revokes it.
    grants: BTreeMap<String, Grant>,
    /// Pairs of user and role.
    user_roles: BTreeSet<(String, String)>,
}

/// The privilege that a call needs on each of its collections.
pub struct Demand<'a> {
    /// Without the prefix `Privilege`.
    pub privilege: &'a str,
    pub database: &'a str,
    pub collections: &'a [String],
}

struct Grant {
    role: String,
    object_type: String,
    database: String,
    object: String,
    privilege: String,
}

impl Grant {
    fn parse(line: &str) -> Option<Self> {
        let values: Value = serde_json::from_str(line).ok()?;
        let (object_type, name) = values.get("V1")?.as_str()?.split_once('-')?;
        let (database, object) = name.split_once('.')?;
        Some(Grant {
            role: values.get("V0")?.as_str()?.to_owned(),
            object_type: object_type.to_owned(),
            database: database.to_owned(),
            object: object.to_owned(),
            privilege: values.get("V2")?.as_str()?.to_owned(),
        })
    }

    fn allows(&self, demand: &Demand, collection: &str) -> bool {
        let has_object = [ANY, collection].contains(&self.object.as_str());
        let has_database = [ANY, demand.database].contains(&self.database.as_str());
        let has_privilege = self.privilege == ANY || self.privilege.strip_prefix("Privilege") == Some(demand.privilege);
        if self.object_type == "Collection" && has_database && has_object && has_privilege {
            return true;
        }
        // For All and the groups, Milvus compares the databases literally, even `*`.
        self.database == demand.database
            && match self.privilege.as_str() {
                "PrivilegeAll" => true,
                "PrivilegeGroupAdmin" => self.has_in_group(demand.privilege),
                _ => has_object && self.has_in_group(demand.privilege),
            }
    }

    fn has_in_group(&self, privilege: &str) -> bool {
        let group = legacy_group(&self.privilege).zip(Privilege::from_name(privilege));
        group.is_some_and(|(members, privilege)| members.contains(privilege))
    }
}

fn user_role(key: &str) -> Result<(String, String), String> {
    let (user, role) = key.rsplit_once('/').ok_or_else(|| format!("invalid opKey, fail to decode, op_key: {key}"))?;
    Ok((user.to_owned(), role.to_owned()))
}

impl Policy {
    pub fn new(listing: &ListPolicyResponse) -> Self {
        let user_roles = listing.user_roles.iter().filter_map(|key| user_role(key).ok()).collect();
        let mut policy = Policy { user_roles, grants: BTreeMap::new() };
        policy.grant(listing.policy_infos.iter().map(String::as_str));
        policy
    }

    fn grant<'a>(&mut self, lines: impl Iterator<Item = &'a str>) {
        self.grants.extend(lines.filter_map(|line| Some((line.to_owned(), Grant::parse(line)?))));
    }

    /// Applies any operation but [`op::REFRESH`].
    pub fn apply(&mut self, op_type: i32, key: &str) -> Result<(), String> {
        match op_type {
            _ if key.is_empty() => return Err("empty op key".to_owned()),
            op::ADD_USER_TO_ROLE => drop(self.user_roles.insert(user_role(key)?)),
            op::REMOVE_USER_FROM_ROLE => drop(self.user_roles.remove(&user_role(key)?)),
            op::GRANT => self.grant(key.split(SEPARATOR)),
            op::REVOKE => {
                for line in key.split(SEPARATOR) {
                    self.grants.remove(line);
                }
            }
            op::DELETE_USER => self.user_roles.retain(|(user, _)| user != key),
            op::DROP_ROLE => {
                self.user_roles.retain(|(_, role)| role != key);
                self.grants.retain(|_, grant| grant.role != key);
            }
            _ => return Err(format!("invalid opType, op_type: {op_type}, op_key: {key}")),
        }
        Ok(())
    }

    /// Whether a single role of the user has the privilege on all the collections.
    pub fn allows(&self, user: &str, demand: &Demand) -> bool {
        let roles = self.user_roles.iter().filter(|(member, _)| member == user).map(|(_, role)| role.as_str());
        let has_grant = |role: &str, collection: &str| {
            role == "admin" || self.grants.values().any(|grant| grant.role == role && grant.allows(demand, collection))
        };
        !demand.collections.is_empty()
            && roles.chain(["public"]).any(|role| demand.collections.iter().all(|name| has_grant(role, name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(role: &str, resource: &str, privilege: &str) -> String {
        format!(r#"{{"PType":"p","V0":"{role}","V1":"{resource}","V2":"{privilege}"}}"#)
    }

    fn policy(policy_infos: Vec<String>) -> Policy {
        Policy::new(&ListPolicyResponse { policy_infos, user_roles: vec!["ann/clerk".into()], ..Default::default() })
    }

    fn may_insert(policy: &Policy) -> bool {
        policy.allows("ann", &Demand { privilege: "Insert", database: "shop", collections: &["books".into()] })
    }

    #[test]
    fn lines_match_as_in_milvus() {
        for (role, resource, privilege, expected) in [
            ("clerk", "Collection-shop.books", "PrivilegeInsert", true),
            ("public", "Collection-*.*", "*", true),
            ("other", "Collection-*.*", "*", false),
            ("clerk", "Collection-shop.books", "PrivilegeQuery", false),
            ("clerk", "Collection-shop.films", "PrivilegeInsert", false),
            ("clerk", "Collection-default.*", "PrivilegeInsert", false),
            ("clerk", "Global-shop.*", "*", false),
            ("clerk", "Global-shop.*", "PrivilegeAll", true),
            ("clerk", "Global-*.*", "PrivilegeAll", false),
            ("clerk", "Collection-shop.books", "PrivilegeGroupReadWrite", true),
            ("clerk", "Collection-shop.films", "PrivilegeGroupReadWrite", false),
            ("clerk", "Collection-shop.*", "PrivilegeGroupReadOnly", false),
        ] {
            let line = line(role, resource, privilege);
            assert_eq!(may_insert(&policy(vec![line.clone()])), expected, "{line}");
        }
    }

    #[test]
    fn operations_give_and_take_rights() {
        let lines = ["PrivilegeQuery", "PrivilegeInsert"].map(|name| line("clerk", "Collection-shop.*", name));
        let lines = lines.join("|");
        let mut policy = policy(Vec::new());
        for (op_type, key, expected) in [
            (op::GRANT, lines.as_str(), true),
            (op::REMOVE_USER_FROM_ROLE, "ann/clerk", false),
            (op::ADD_USER_TO_ROLE, "ann/clerk", true),
            (op::REVOKE, lines.as_str(), false),
            (op::GRANT, lines.as_str(), true),
            (op::DROP_ROLE, "clerk", false),
            (op::ADD_USER_TO_ROLE, "ann/clerk", false),
            (op::ADD_USER_TO_ROLE, "ann/admin", true),
            (op::DELETE_USER, "ann", false),
        ] {
            policy.apply(op_type, key).unwrap();
            assert_eq!(may_insert(&policy), expected, "{op_type} {key}");
        }
        for (op_type, key) in [(op::GRANT, ""), (op::ADD_USER_TO_ROLE, "ann"), (8, "ann")] {
            assert!(policy.apply(op_type, key).is_err(), "{op_type} {key}");
        }
    }
}
