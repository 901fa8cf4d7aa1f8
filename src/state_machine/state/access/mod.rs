//! Access control: users with hashed passwords, roles, grants and privilege groups.
//!
//! A privilege here is only a name: `PrivilegeLoad`, `*`, or a custom group. `src/milvus/access` defines the meaning of
//! these names and checks calls against them. Apply keeps the rows consistent with each other.
//! Each command first calls `seed_built_in_roles`, because a new cluster's tables are empty.

mod alter_privilege_group;
mod alter_role;
mod bind_role;
mod cascade;
mod create_privilege_group;
mod create_role;
mod create_root;
mod create_user;
mod drop_privilege_group;
mod drop_role;
mod drop_user;
pub(crate) mod event;
pub(super) mod grant;
pub(crate) mod grant_key;
mod grant_rows;
pub(super) mod group;
mod limit_collections;
mod names;
pub mod operator;
pub(super) mod origin;
mod overlap;
mod restore_rbac;
mod revoke;
pub(super) mod role;
mod set_condition;
mod shift;
mod sweep_grants;
mod totals;
mod update_user;
pub(super) mod user;
mod view;

pub use alter_privilege_group::AlterPrivilegeGroup;
pub use alter_role::AlterRole;
pub use bind_role::BindRole;
pub use create_privilege_group::CreatePrivilegeGroup;
pub use create_role::CreateRole;
pub use create_root::CreateRoot;
pub use create_user::CreateUser;
pub use drop_privilege_group::DropPrivilegeGroup;
pub use drop_role::DropRole;
pub use drop_user::DropUser;
pub use event::AccessEvent;
pub use grant::Grant;
pub use grant_key::{GrantKey, ObjectType};
pub use group::{GroupMember, PrivilegeLevel};
pub use limit_collections::LimitCollections;
pub use names::{ADMIN, ANY, PUBLIC, ROOT, is_built_in};
pub use overlap::{EndOverlap, RotatePassword, RotationStep, STAND_IN_SUFFIX, stand_in};
pub use restore_rbac::{RestoreRbac, RestoredUser};
pub use revoke::Revoke;
pub use role::role_not_found;
pub use set_condition::SetCondition;
pub use sweep_grants::SweepGrants;
pub use update_user::UpdateUser;
pub use view::AccessView;

pub(super) use cascade::{delete_database_grants, delete_object_grants, rename_object};
pub(super) use names::check_name;
pub(super) use role::{reseed, seed_built_in_roles};

use crate::state::engine::registry::commands;

commands! {
    pub enum AccessCommand in Command {
        0 => CreateRoot(CreateRoot),
        1 => CreateUser(CreateUser),
        2 => UpdateUser(UpdateUser),
        3 => DropUser(DropUser),
        4 => CreateRole(CreateRole),
        5 => AlterRole(AlterRole),
        6 => DropRole(DropRole),
        7 => BindRole(BindRole),
        8 => Grant(Grant),
        9 => Revoke(Revoke),
        10 => SetCondition(SetCondition),
        11 => CreateGroup(CreatePrivilegeGroup),
        12 => DropGroup(DropPrivilegeGroup),
        13 => ChangeGroup(AlterPrivilegeGroup),
        14 => Restore(RestoreRbac),
        15 => Sweep(SweepGrants),
        16 => LimitCollections(LimitCollections),
        17 => RotatePassword(RotatePassword),
        18 => EndOverlap(EndOverlap),
    }
}
