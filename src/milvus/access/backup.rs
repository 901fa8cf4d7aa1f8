//! BackupRBAC and RestoreRBAC. A backup holds all RBAC metadata except the root user and the built-in roles.

use std::collections::BTreeSet;

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::milvus::{
    BackupRbacMetaRequest, BackupRbacMetaResponse, RbacMeta, RestoreRbacMetaRequest, RoleEntity, UserInfo,
};
use roost_state_machine::state::access::{AccessView, ROOT, RestoreRbac, RestoredUser, is_built_in};

use super::groups::{self, custom_groups, to_member};
use super::users::validate_bcrypt_hash;
use super::{RbacManager, SupportedPrivileges, grants, names};

impl RbacManager {
    /// Returns passwords as hashes. Grants with a condition are left out: the backup format cannot hold conditions, and
    /// without its condition a restored grant would allow more than before.
    pub async fn backup(
        &self,
        request: &CallContext<BackupRbacMetaRequest>,
    ) -> Result<BackupRbacMetaResponse, CallError> {
        let meta = self.read(&request.call, build_backup).await?;
        Ok(BackupRbacMetaResponse { status: Some(common::Status::default()), rbac_meta: Some(meta) })
    }

    /// Must run on the leader. Restores everything or nothing; an empty backup is a success.
    pub async fn restore(&self, request: &CallContext<RestoreRbacMetaRequest>) -> Result<(), CallError> {
        let Some(meta) = &request.message.rbac_meta else { return Ok(()) };
        if *meta == RbacMeta::default() {
            return Ok(());
        }
        let mut restore = RestoreRbac {
            max_users: self.metastore.config().limits.max_users,
            max_roles: self.metastore.config().limits.max_roles,
            users: Vec::new(),
            roles: Vec::new(),
            grants: Vec::new(),
            groups: Vec::new(),
        };
        for RoleEntity { name, description } in &meta.roles {
            names::role(name, &self.metastore.config().limits)?;
            restore.roles.push((name.clone(), description.clone()));
        }
        for group in &meta.privilege_groups {
            let name = group.group_name.trim();
            names::validate_group(name)?;
            if groups::is_reserved(name, SupportedPrivileges::default()) {
                let detail = format!("privilege group [{name}] already exists");
                return Err(Rejection::invalid(detail).into());
            }
            let members = group.privileges.iter().cloned().map(to_member).collect();
            restore.groups.push((name.to_owned(), members));
        }
        let group_names: BTreeSet<&String> = restore.groups.iter().map(|(name, _)| name).collect();
        for entity in &meta.grants {
            let is_group = group_names.contains(&grants::privilege_name(entity));
            restore.grants.push(grants::from_backup(self.name_validator(), entity, is_group)?);
        }
        for UserInfo { user, password, roles } in &meta.users {
            names::validate_user(user, &self.metastore.config().limits)?;
            // Other RPCs trim the user name, so they could never delete this user.
            if user.trim() != user {
                return Err(
                    Rejection::invalid(format!("the name of the user {} has blanks around it", user.trim())).into()
                );
            }
            restore.users.push(RestoredUser {
                name: user.clone(),
                password_hash: validate_bcrypt_hash(password)?.to_owned(),
                roles: roles.iter().map(|role| role.name.clone()).collect(),
            });
        }
        self.propose(&request.call, restore).await
    }
}

fn build_backup(view: AccessView<'_>) -> Result<RbacMeta, CallError> {
    let mut meta = RbacMeta { privilege_groups: custom_groups(view)?, ..RbacMeta::default() };
    for (name, row) in view.roles(None, usize::MAX)? {
        meta.grants.extend(grants::unconditional_grants(view, &name)?.map(|(key, row)| grants::to_entity(key, row)));
        if !is_built_in(&name) {
            meta.roles.push(RoleEntity { name, description: row.description });
        }
    }
    for (user, row) in view.users(None, usize::MAX)?.into_iter().filter(|(name, _)| name != ROOT) {
        let role = |name| RoleEntity { name, description: String::new() };
        let roles = view.user_roles(&user)?.into_iter().map(role).collect();
        meta.users.push(UserInfo { user, password: row.password_hash, roles });
    }
    Ok(meta)
}
