//! Roles and their users.

use super::{Accounts, names};
use crate::cluster::call_error::CallError;
use crate::error::Rejection;
use crate::limits;
use crate::pb::common::ErrorCode;
use crate::pb::milvus::{
    AlterRoleRequest, CreateRoleRequest, DropRoleRequest, OperateUserRoleRequest, OperateUserRoleType, RoleEntity,
    RoleResult, SelectRoleRequest, SelectRoleResponse, UserEntity,
};
use crate::pb::{common, store};
use crate::rpc::handler::CallContext;
use crate::state::access::{
    AccessCommand, AccessView, AlterRole, BindRole, CreateRole, DropRole, is_built_in, missing_role,
};

impl Accounts {
    /// Must run on the leader.
    pub async fn create_role(&self, asked: &CallContext<CreateRoleRequest>) -> Result<(), CallError> {
        let RoleEntity { name, description } = asked.message.entity.clone().unwrap_or_default();
        let config = self.metastore.config();
        names::role(&name, &config.limits)?;
        crate::schema::new_name("role", &name, &config.limits)?;
        names::role_description(&description)?;
        let max_roles = config.limits.max_roles;
        let command = AccessCommand::CreateRole(CreateRole { name, description, max_roles });
        let context = (ErrorCode::CreateRoleFailure, "failed to check if create role");
        // Only the limit has the context; the other errors are about an existing role.
        let is_plain = |refusal: &Rejection| !matches!(refusal, Rejection::QuotaExceeded { .. });
        self.propose_in(&asked.call, command, context, is_plain).await
    }

    /// Must run on the leader. Changes the description.
    pub async fn alter_role(&self, asked: &CallContext<AlterRoleRequest>) -> Result<(), CallError> {
        let AlterRoleRequest { role_name, description, .. } = asked.message.clone();
        self.known_names().role(&role_name)?;
        names::role_description(&description)?;
        refuse_built_in(&role_name, "altered")?;
        let command = AccessCommand::AlterRole(AlterRole { name: role_name, description });
        let in_context = |refusal: Rejection| refusal.within("failed to check if alter role");
        self.propose(&asked.call, command).await.map_err(|error| error.map(in_context))
    }

    /// Must run on the leader.
    pub async fn drop_role(&self, asked: &CallContext<DropRoleRequest>) -> Result<(), CallError> {
        let DropRoleRequest { role_name, force_drop, .. } = asked.message.clone();
        self.known_names().role(&role_name)?;
        refuse_built_in(&role_name, "dropped")?;
        let command = AccessCommand::DropRole(DropRole { name: role_name, force: force_drop });
        let context = (ErrorCode::DropRoleFailure, "failed to check if drop role");
        self.propose_in(&asked.call, command, context, |refusal| *refusal == missing_role()).await
    }

    /// Must run on the leader. Grants a role to a user or revokes it.
    pub async fn operate_user_role(&self, asked: &CallContext<OperateUserRoleRequest>) -> Result<(), CallError> {
        let OperateUserRoleRequest { username, role_name, r#type, .. } = asked.message.clone();
        self.known_names().user(&username)?;
        self.known_names().role(&role_name)?;
        let code = ErrorCode::OperateUserRoleFailure;
        let bind = match OperateUserRoleType::try_from(r#type) {
            Ok(OperateUserRoleType::AddUserToRole) => true,
            Ok(OperateUserRoleType::RemoveUserFromRole) => false,
            Err(_) => return Err(Rejection::invalid("invalid operate user role type").with_old_code(code).into()),
        };
        let command = AccessCommand::BindRole(BindRole { user: username, role: role_name, bind });
        let context = (code, "failed to check if operate user role");
        self.propose_in(&asked.call, command, context, |refusal| *refusal == missing_role()).await
    }

    /// Returns one role or all. As in Milvus, a missing role gives an empty result.
    pub async fn select_role(&self, asked: &CallContext<SelectRoleRequest>) -> Result<SelectRoleResponse, CallError> {
        let SelectRoleRequest { role, include_user_info, .. } = &asked.message;
        if let Some(RoleEntity { name, .. }) = role {
            self.known_names().role(name)?;
        }
        let (name, with_users) = (role.as_ref().map(|role| role.name.clone()), *include_user_info);
        let read = move |view: AccessView<'_>| {
            let rows = match name {
                Some(name) => view.role(&name)?.into_iter().map(|row| (name.clone(), row)).collect(),
                None => all_roles(view)?,
            };
            let result = |(name, row): (String, store::Role)| {
                let users = if with_users { view.users_of(&name)? } else { Vec::new() };
                let users = users.into_iter().map(|name| UserEntity { name }).collect();
                Ok(RoleResult { role: Some(RoleEntity { name, description: row.description }), users })
            };
            rows.into_iter().map(result).collect()
        };
        let results = self.read(&asked.call, read).await?;
        Ok(SelectRoleResponse { status: Some(common::Status::default()), results })
    }
}

/// All roles, ordered by name.
pub(super) fn all_roles(view: AccessView<'_>) -> Result<Vec<(String, store::Role)>, CallError> {
    let mut all: Vec<(String, store::Role)> = Vec::new();
    loop {
        let page = view.roles(all.last().map(|(name, _)| name), limits::LIST_PAGE)?;
        if page.is_empty() {
            return Ok(all);
        }
        all.extend(page);
    }
}

fn refuse_built_in(role: &str, done: &str) -> Result<(), Rejection> {
    match is_built_in(role) {
        false => Ok(()),
        true => Err(Rejection::NotPermitted {
            detail: format!("the role[{role}] is a default role, which can't be {done}"),
        }),
    }
}
