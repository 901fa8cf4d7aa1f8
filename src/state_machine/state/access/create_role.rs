//! Creates a role.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{role, totals};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::ROLES;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateRole {
    pub name: String,
    pub description: String,
    /// Maximum number of roles in the cluster, the built-in ones included.
    pub max_roles: u64,
}

impl Apply for CreateRole {
    const NAME: &'static str = "create_role";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        if ROLES.get(ctx.txn, &self.name)?.is_some() {
            return Err(Rejection::invalid(format!("role [{}] already exists", self.format_entity())).into());
        }
        if totals::get(ctx.txn)?.roles >= self.max_roles {
            let detail = "unable to create role because the number of roles has reached the limit".to_owned();
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        role::insert(ctx, &self.name, &self.description)?;
        outbox::role_set(ctx, &self.name, true)?;
        Ok(AccessChanged)
    }
}

impl fmt::Display for CreateRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "create role {}", name::escape(&self.name))
    }
}

impl CreateRole {
    /// Formats the role as Milvus prints its `RoleEntity` in errors.
    fn format_entity(&self) -> String {
        let name = &self.name;
        match self.description.as_str() {
            "" => format!("name:{name:?}"),
            description => format!("name:{name:?} description:{}", go_quote(description)),
        }
    }
}

/// Quotes like Go. Older apply versions put the result in the state hash, so it must not depend on Unicode tables.
fn go_quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            _ if character.is_ascii_control() => quoted.extend(character.escape_default()),
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}
