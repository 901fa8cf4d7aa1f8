//! Access control commands, and the events that they emit.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::grant::{Grant, GrantKey, Revoke, SetCondition};
use super::group::{AlterPrivilegeGroup, CreatePrivilegeGroup, DropPrivilegeGroup};
use super::restore::RestoreRbac;
use super::role::{AlterRole, BindRole, CreateRole, DropRole};
use super::user::{CreateRoot, CreateUser, DropUser, UpdateUser};
use super::{seed_built_in_roles, sweep};
use crate::state::engine::context::{CommandContext, CommandResult};

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessCommand {
    /// Proposed by the first leader if root is missing: creates root and the grants of `public`.
    CreateRoot(CreateRoot),
    CreateUser(CreateUser),
    UpdateUser(UpdateUser),
    DropUser(DropUser),
    CreateRole(CreateRole),
    AlterRole(AlterRole),
    DropRole(DropRole),
    BindRole(BindRole),
    Grant(Grant),
    Revoke(Revoke),
    SetCondition(SetCondition),
    CreateGroup(CreatePrivilegeGroup),
    DropGroup(DropPrivilegeGroup),
    ChangeGroup(AlterPrivilegeGroup),
    Restore(RestoreRbac),
    /// Proposed by the leader: sweeps some of the grants that drops and renames left in place. Since apply version 7.
    Sweep,
    /// Sets or removes the limit on a user's collections. Since apply version 9.
    LimitCollections {
        user: String,
        limit: Option<u64>,
    },
}

/// An access control change. It carries only names: subscribers read the rows at that revision or later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessEvent {
    /// The user was created or dropped, or its password, description or roles changed.
    User { name: String },
    /// The role was created, or dropped with its grants, or its description changed.
    Role { name: String },
    /// The grant was added or removed, or its condition changed.
    Grant(Box<GrantKey>),
    /// The members of a privilege group changed.
    Groups,
    /// Too much changed to list, so subscribers must reload everything.
    Everything,
}

impl AccessCommand {
    pub fn name(&self) -> &'static str {
        match self {
            AccessCommand::CreateRoot(_) => "create_root",
            AccessCommand::CreateUser(_) => "create_user",
            AccessCommand::UpdateUser(_) => "update_user",
            AccessCommand::DropUser(_) => "drop_user",
            AccessCommand::CreateRole(_) => "create_role",
            AccessCommand::AlterRole(_) => "alter_role",
            AccessCommand::DropRole(_) => "drop_role",
            AccessCommand::BindRole(_) => "bind_role",
            AccessCommand::Grant(_) => "grant",
            AccessCommand::Revoke(_) => "revoke",
            AccessCommand::SetCondition(_) => "set_condition",
            AccessCommand::CreateGroup(_) => "create_privilege_group",
            AccessCommand::DropGroup(_) => "drop_privilege_group",
            AccessCommand::ChangeGroup(_) => "change_privilege_group",
            AccessCommand::Restore(_) => "restore_access",
            AccessCommand::Sweep => "sweep_grants",
            AccessCommand::LimitCollections { .. } => "limit_collections",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        seed_built_in_roles(ctx)?;
        match self {
            AccessCommand::CreateRoot(command) => command.apply(ctx),
            AccessCommand::CreateUser(command) => command.apply(ctx),
            AccessCommand::UpdateUser(command) => command.apply(ctx),
            AccessCommand::DropUser(command) => command.apply(ctx),
            AccessCommand::CreateRole(command) => command.apply(ctx),
            AccessCommand::AlterRole(command) => command.apply(ctx),
            AccessCommand::DropRole(command) => command.apply(ctx),
            AccessCommand::BindRole(command) => command.apply(ctx),
            AccessCommand::Grant(command) => command.apply(ctx),
            AccessCommand::Revoke(command) => command.apply(ctx),
            AccessCommand::SetCondition(command) => command.apply(ctx),
            AccessCommand::CreateGroup(command) => command.apply(ctx),
            AccessCommand::DropGroup(command) => command.apply(ctx),
            AccessCommand::ChangeGroup(command) => command.apply(ctx),
            AccessCommand::Restore(command) => command.apply(ctx),
            AccessCommand::Sweep => sweep::apply(ctx),
            AccessCommand::LimitCollections { user, limit } => super::user::limit_collections(ctx, user, *limit),
        }
    }
}

/// Prints one line without password hashes, because operators can read the Raft log.
impl fmt::Display for AccessCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |text: &str| text.escape_debug().to_string();
        match self {
            AccessCommand::CreateRoot(_) => write!(f, "create user root"),
            AccessCommand::CreateUser(command) => write!(f, "create user {}", name(&command.name)),
            AccessCommand::UpdateUser(command) => write!(f, "update user {}", name(&command.name)),
            AccessCommand::DropUser(command) => write!(f, "drop user {}", name(&command.name)),
            AccessCommand::CreateRole(command) => write!(f, "create role {}", name(&command.name)),
            AccessCommand::AlterRole(command) => write!(f, "alter role {}", name(&command.name)),
            AccessCommand::DropRole(command) => write!(f, "drop role {}", name(&command.name)),
            AccessCommand::BindRole(BindRole { user, role, bind }) => {
                let verb = if *bind { "give" } else { "take" };
                write!(f, "{verb} role {} {} {}", name(role), if *bind { "to" } else { "from" }, name(user))
            }
            AccessCommand::Grant(command) => write!(f, "grant {}", command.key),
            AccessCommand::Revoke(command) => write!(f, "revoke {}", command.key),
            AccessCommand::SetCondition(command) => write!(f, "set condition of {}", command.key),
            AccessCommand::CreateGroup(command) => write!(f, "create privilege group {}", name(&command.name)),
            AccessCommand::DropGroup(command) => write!(f, "drop privilege group {}", name(&command.name)),
            AccessCommand::ChangeGroup(command) => write!(f, "change privilege group {}", name(&command.name)),
            AccessCommand::Restore(command) => write!(
                f,
                "restore {} users, {} roles, {} grants, {} privilege groups",
                command.users.len(),
                command.roles.len(),
                command.grants.len(),
                command.groups.len()
            ),
            AccessCommand::Sweep => write!(f, "sweep grants"),
            AccessCommand::LimitCollections { user, .. } => write!(f, "limit collections of user {}", name(user)),
        }
    }
}
