//! Migrates RBAC metadata: users and their passwords, roles, grants and privilege groups.
//!
//! Grants are translated by effect rather than literally, because Milvus does not enforce all of them as written.

mod export;
mod export_grants;
mod import;
mod import_grants;
pub(crate) mod path;
mod scope;
mod stricter;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub(crate) use export::export;
pub(crate) use import::import;
pub(crate) use path::KINDS;

/// In a grant, Milvus refers to a built-in or custom privilege group by this prefix plus the group name.
const GROUP_PREFIX: &str = "PrivilegeGroup";

/// A user's JSON value in etcd, without the time tick that Milvus stores to ignore replayed WAL messages.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct StoredUser {
    encrypted_password: String,
    description: String,
}

/// A role's JSON value in etcd. Milvus versions without role descriptions store an empty value.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct StoredRole {
    description: String,
}
