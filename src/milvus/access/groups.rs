//! The RPCs that manage custom privilege groups, and that list them together with the built-in groups.

use std::collections::BTreeMap;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_config::PrivilegeGroups;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{self, ErrorCode};
use roost_state_machine::pb::milvus::{
    CreatePrivilegeGroupRequest, DropPrivilegeGroupRequest, ListPrivilegeGroupsRequest, ListPrivilegeGroupsResponse,
    OperatePrivilegeGroupRequest, OperatePrivilegeGroupType, PrivilegeEntity, PrivilegeGroupInfo,
};
use roost_state_machine::state::access::{
    AccessView, AlterPrivilegeGroup, CreatePrivilegeGroup, DropPrivilegeGroup, GroupMember, PrivilegeLevel,
};

use super::built_in::{BUILT_IN_GROUPS, BuiltInGroup};
use super::policy::GroupMembers;
use super::privilege::Privilege;
use super::supported::IMPORT_BINLOG;
use super::{ErrorContext, RbacManager, SupportedPrivileges, names};

impl RbacManager {
    /// Must run on the leader.
    pub async fn create_privilege_group(
        &self,
        request: &CallContext<CreatePrivilegeGroupRequest>,
    ) -> Result<(), CallError> {
        let name = &request.message.group_name;
        names::validate_group(name)?;
        crate::schema::check_name_len("privilege group", name, &self.metastore.config().limits)?;
        let context = ErrorContext {
            code: ErrorCode::CreatePrivilegeGroupFailure,
            prefix: "failed to check if privilege group creatable",
        };
        if is_reserved(name, SupportedPrivileges::read(self.metastore.local_view()?.access())?) {
            let error = Rejection::invalid(format!(
                "privilege group name [{name}] is defined by built in privileges or privilege groups in system"
            ));
            return Err(error.context(context.prefix).with_legacy_code(context.code).into());
        }
        let command = CreatePrivilegeGroup { name: name.clone() };
        self.propose_with_context(&request.call, command, context, |_| false).await
    }

    /// Must run on the leader. Dropping a missing group is a success.
    pub async fn drop_privilege_group(
        &self,
        request: &CallContext<DropPrivilegeGroupRequest>,
    ) -> Result<(), CallError> {
        let name = &request.message.group_name;
        self.name_validator().check_group(name)?;
        let command = DropPrivilegeGroup { name: name.clone() };
        let context = ErrorContext {
            code: ErrorCode::DropPrivilegeGroupFailure,
            prefix: "failed to check if privilege group dropable",
        };
        self.propose_with_context(&request.call, command, context, |_| false).await
    }

    /// Must run on the leader. Adds members to a custom group or removes them.
    pub async fn operate_privilege_group(
        &self,
        request: &CallContext<OperatePrivilegeGroupRequest>,
    ) -> Result<(), CallError> {
        let OperatePrivilegeGroupRequest { group_name: name, privileges, r#type, .. } = request.message.clone();
        self.name_validator().check_group(&name)?;
        for PrivilegeEntity { name } in &privileges {
            self.name_validator().check_privilege(name)?;
        }
        let context = ErrorContext {
            code: ErrorCode::OperatePrivilegeGroupFailure,
            prefix: "failed to check if privilege group alterable",
        };
        let operation = OperatePrivilegeGroupType::try_from(r#type);
        let is_add = matches!(operation, Ok(OperatePrivilegeGroupType::AddPrivilegesToGroup));
        let result = self.check_members(&request.call, &name, &privileges, is_add).await;
        if let Err(CallError::Rejected(error)) = result {
            let error = error.context(context.prefix).with_legacy_code(context.code);
            return self.reject(&request.call, error).await;
        }
        result?;
        if operation.is_err() {
            return Err(Rejection::invalid("invalid operate privilege group type")
                .with_legacy_code(context.code)
                .into());
        }
        let members = privileges.into_iter().map(to_member).collect();
        let command = AlterPrivilegeGroup { name, members, add: is_add };
        self.propose_with_context(&request.call, command, context, |_| false).await
    }

    /// Checks that the group and the given members exist, and that adding them leaves all privileges at the same level.
    /// As in Milvus, members that are groups have no level.
    async fn check_members(
        &self,
        call: &Call,
        name: &str,
        members: &[PrivilegeEntity],
        is_add: bool,
    ) -> Result<(), CallError> {
        let view = self.metastore.view(call).await?;
        let view = view.access();
        let missing =
            || Rejection::invalid(format!("there is no privilege group name [{name}] defined in system to operate"));
        let existing = view.group(name)?.ok_or_else(missing)?.privileges;
        if members.is_empty() {
            return Err(Rejection::invalid("privileges is empty when alter the privilege group").into());
        }
        let supported = if is_add { SupportedPrivileges::read(view)? } else { SupportedPrivileges::ALL };
        for PrivilegeEntity { name } in members {
            if !is_defined_in(name, supported) && view.group(name)?.is_none() {
                let prefix = "there is no privilege name or privilege group name";
                return Err(Rejection::invalid(format!("{prefix} [{name}] defined in system to operate")).into());
            }
        }
        let level = |name: &String| Privilege::from_name(name).and_then(Privilege::level);
        let mut levels = members.iter().map(|member| &member.name).chain(&existing).map(level);
        let first = levels.next();
        if is_add && levels.any(|level| Some(level) != first) {
            Err(Rejection::invalid("privileges are not the same privilege level").into())
        } else {
            Ok(())
        }
    }

    pub async fn list_privilege_groups(
        &self,
        request: &CallContext<ListPrivilegeGroupsRequest>,
    ) -> Result<ListPrivilegeGroupsResponse, CallError> {
        let security = self.security.clone();
        let privilege_groups =
            self.read(&request.call, move |view| all_groups(view, &security.privilege_groups)).await?;
        Ok(ListPrivilegeGroupsResponse { status: Some(common::Status::default()), privilege_groups })
    }
}

/// The custom groups, followed by the built-in ones.
pub(super) fn all_groups(
    view: AccessView<'_>,
    settings: &PrivilegeGroups,
) -> Result<Vec<PrivilegeGroupInfo>, CallError> {
    let overrides = overrides(settings, SupportedPrivileges::read(view)?);
    let built_in = BUILT_IN_GROUPS.iter().map(|group| match overrides.get(group.name) {
        Some(privileges) => group_info(group.name.to_owned(), privileges.iter().map(String::as_str)),
        None => group_info(group.name.to_owned(), group.privileges()),
    });
    Ok(custom_groups(view)?.into_iter().chain(built_in).collect())
}

/// Returns the group definitions that are used to compile grants.
pub(super) fn members_by_group(
    view: AccessView<'_>,
    settings: &PrivilegeGroups,
    supported: SupportedPrivileges,
) -> std::io::Result<GroupMembers> {
    // Only the configuration may override a built-in group, never a stored custom group.
    let is_custom = |name: &str| name == IMPORT_BINLOG || !is_defined_in(name, SupportedPrivileges::default());
    let custom = view.groups()?.into_iter().filter(|(name, _)| is_custom(name));
    Ok(custom.map(|(name, row)| (name, row.privileges)).chain(overrides(settings, supported)).collect())
}

/// Returns the built-in groups whose members differ from the Milvus 2.6 defaults.
fn overrides(settings: &PrivilegeGroups, supported: SupportedPrivileges) -> BTreeMap<String, Vec<String>> {
    supported.changed_groups().into_iter().chain(settings.overrides()).collect()
}

pub(super) fn custom_groups(view: AccessView<'_>) -> Result<Vec<PrivilegeGroupInfo>, CallError> {
    let rows = view.groups()?.into_iter();
    Ok(rows.map(|(name, row)| group_info(name, row.privileges.iter().map(String::as_str))).collect())
}

fn group_info<'a>(group_name: String, privileges: impl IntoIterator<Item = &'a str>) -> PrivilegeGroupInfo {
    let privileges = privileges.into_iter().map(|name| PrivilegeEntity { name: name.to_owned() }).collect();
    PrivilegeGroupInfo { group_name, privileges }
}

/// Whether the API name denotes a supported privilege or a built-in group.
pub(super) fn is_defined_in(name: &str, supported: SupportedPrivileges) -> bool {
    Privilege::from_name(name).is_some_and(|privilege| supported.contains(privilege))
        || BuiltInGroup::from_name(name).is_some()
}

/// Whether a custom group must not have this name. Grants store custom groups by their own name and everything else by
/// the stored name, so the two must not collide.
pub(super) fn is_reserved(name: &str, supported: SupportedPrivileges) -> bool {
    is_defined_in(name, supported) || Privilege::from_stored_name(name).is_some()
}

/// The level of a privilege or a built-in group; `None` for anything else.
pub(super) fn level_of(name: &str) -> Option<PrivilegeLevel> {
    let group = BuiltInGroup::from_name(name).map(|group| group.level);
    group.or_else(|| Privilege::from_name(name).and_then(Privilege::level))
}

/// A member without a level is a custom group or does not exist.
pub(super) fn to_member(entity: PrivilegeEntity) -> GroupMember {
    GroupMember { level: level_of(&entity.name), name: entity.name }
}
