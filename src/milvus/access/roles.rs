//! The RPCs that manage roles and assign them to users.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::ErrorCode;
use roost_state_machine::pb::milvus::{
    AlterRoleRequest, CreateRoleRequest, DropRoleRequest, OperateUserRoleRequest, OperateUserRoleType, RoleEntity,
    RoleResult, SelectRoleRequest, SelectRoleResponse, UserEntity,
};
use roost_state_machine::pb::{common, store};
use roost_state_machine::state::access::{
    AccessView, AlterRole, BindRole, CreateRole, DropRole, is_built_in, role_not_found,
};

use super::{ErrorContext, RbacManager, names};

impl RbacManager {
    /// Must run on the leader.
    pub async fn create_role(&self, request: &CallContext<CreateRoleRequest>) -> Result<(), CallError> {
        let RoleEntity { name, description } = request.message.entity.clone().unwrap_or_default();
        let config = self.metastore.config();
        names::role(&name, &config.limits)?;
        crate::schema::check_name_len("role", &name, &config.limits)?;
        names::validate_role_description(&description)?;
        let max_roles = config.limits.max_roles;
        let command = CreateRole { name, description, max_roles };
        let context = ErrorContext { code: ErrorCode::CreateRoleFailure, prefix: "failed to check if create role" };
        // Only the role limit error gets the context; the other errors report an existing role.
        let omit_context = |error: &Rejection| !matches!(error, Rejection::QuotaExceeded { .. });
        self.propose_with_context(&request.call, command, context, omit_context).await
    }

    /// Must run on the leader. Changes the description.
    pub async fn alter_role(&self, request: &CallContext<AlterRoleRequest>) -> Result<(), CallError> {
        let AlterRoleRequest { role_name, description, .. } = request.message.clone();
        self.name_validator().check_role(&role_name)?;
        names::validate_role_description(&description)?;
        reject_built_in(&role_name, "altered")?;
        let command = AlterRole { name: role_name, description };
        // The wording of old Raft entries is fixed, so Milvus' text is put in here.
        let reword = |error| if error == role_not_found() { Rejection::invalid("role not exists") } else { error };
        let add_context = |error: Rejection| reword(error).context("failed to check if alter role");
        self.propose(&request.call, command).await.map_err(|error| error.map(add_context))
    }

    /// Must run on the leader.
    pub async fn drop_role(&self, request: &CallContext<DropRoleRequest>) -> Result<(), CallError> {
        let DropRoleRequest { role_name, force_drop, .. } = request.message.clone();
        self.name_validator().check_role(&role_name)?;
        reject_built_in(&role_name, "dropped")?;
        let command = DropRole { name: role_name, force: force_drop };
        let context = ErrorContext { code: ErrorCode::DropRoleFailure, prefix: "failed to check if drop role" };
        self.propose_with_context(&request.call, command, context, |error| *error == role_not_found()).await
    }

    /// Must run on the leader. Grants a role to a user or revokes it.
    pub async fn operate_user_role(&self, request: &CallContext<OperateUserRoleRequest>) -> Result<(), CallError> {
        let OperateUserRoleRequest { username, role_name, r#type, .. } = request.message.clone();
        self.name_validator().check_user(&username)?;
        self.name_validator().check_role(&role_name)?;
        let code = ErrorCode::OperateUserRoleFailure;
        let bind = match OperateUserRoleType::try_from(r#type) {
            Ok(OperateUserRoleType::AddUserToRole) => true,
            Ok(OperateUserRoleType::RemoveUserFromRole) => false,
            Err(_) => return Err(Rejection::invalid("invalid operate user role type").with_legacy_code(code).into()),
        };
        let command = BindRole { user: username, role: role_name, bind };
        let context = ErrorContext { code, prefix: "failed to check if operate user role" };
        self.propose_with_context(&request.call, command, context, |error| *error == role_not_found()).await
    }

    /// Returns one role or all. As in Milvus, a missing role gives an empty result.
    pub async fn select_role(&self, request: &CallContext<SelectRoleRequest>) -> Result<SelectRoleResponse, CallError> {
        let SelectRoleRequest { role, include_user_info, .. } = &request.message;
        if let Some(RoleEntity { name, .. }) = role {
            self.name_validator().check_role(name)?;
        }
        let name = role.as_ref().map(|role| role.name.clone());
        let with_users = *include_user_info;
        let read = move |view: AccessView<'_>| {
            let rows = match name {
                Some(name) => view.role(&name)?.into_iter().map(|row| (name.clone(), row)).collect(),
                None => view.roles(None, usize::MAX)?,
            };
            let to_result = |(name, row): (String, store::Role)| {
                let users = if with_users { view.role_users(&name)? } else { Vec::new() };
                let users = users.into_iter().map(|name| UserEntity { name }).collect();
                Ok(RoleResult { role: Some(RoleEntity { name, description: row.description }), users })
            };
            rows.into_iter().map(to_result).collect()
        };
        let results = self.read(&request.call, read).await?;
        Ok(SelectRoleResponse { status: Some(common::Status::default()), results })
    }
}

fn reject_built_in(role: &str, action: &str) -> Result<(), Rejection> {
    if is_built_in(role) {
        Err(Rejection::NotPermitted { detail: format!("the role[{role}] is a default role, which can't be {action}") })
    } else {
        Ok(())
    }
}
