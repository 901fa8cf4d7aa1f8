//! Users with their passwords, roles, grants and privilege groups.
//!
//! A grant is translated by its effect, not by its text: Milvus enforces some grants differently than they read.

mod export;
mod export_grants;
mod import;
mod import_grants;
mod narrowed;
pub(crate) mod path;
mod scope;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub(crate) use export::export;
pub(crate) use import::import;
pub(crate) use path::KINDS;

/// Milvus stores the grant of a group, built-in or custom, under this prefix and the group's name.
const GROUP_PREFIX: &str = "PrivilegeGroup";

/// The JSON value of a user's key. Milvus' own value also has the time of its last change, to ignore repetitions.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct StoredUser {
    encrypted_password: String,
    description: String,
}

/// The JSON value of a role's key. Before roles had descriptions, it was empty.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct StoredRole {
    description: String,
}
