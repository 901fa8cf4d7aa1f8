//! Privilege groups: the custom groups of users, and the built-in groups in listings.

use std::collections::BTreeMap;

use super::built_in::{BUILT_IN_GROUPS, BuiltInGroup};
use super::policy::Groups;
use super::privilege::Privilege;
use super::{Accounts, OfferedPrivileges, names};
use crate::cluster::call::Call;
use crate::cluster::call_error::CallError;
use crate::config::PrivilegeGroups;
use crate::error::Rejection;
use crate::pb::common::{self, ErrorCode};
use crate::pb::milvus::{
    CreatePrivilegeGroupRequest, DropPrivilegeGroupRequest, ListPrivilegeGroupsRequest, ListPrivilegeGroupsResponse,
    OperatePrivilegeGroupRequest, OperatePrivilegeGroupType, PrivilegeEntity, PrivilegeGroupInfo,
};
use crate::rpc::handler::CallContext;
use crate::state::access::{
    AccessCommand, AccessView, ChangeGroup, CreateGroup, DropGroup, GroupMember, PrivilegeLevel,
};

impl Accounts {
    /// Must run on the leader.
    pub async fn create_privilege_group(
        &self,
        asked: &CallContext<CreatePrivilegeGroupRequest>,
    ) -> Result<(), CallError> {
        let name = &asked.message.group_name;
        names::group(name)?;
        crate::schema::new_name("privilege group", name, &self.metastore.config().limits)?;
        let context = (ErrorCode::CreatePrivilegeGroupFailure, "failed to check if privilege group creatable");
        if is_reserved(name, OfferedPrivileges::of(self.metastore.local_view()?.access())?) {
            let refusal = Rejection::invalid(format!(
                "privilege group name [{name}] is defined by built in privileges or privilege groups in system"
            ));
            return Err(refusal.within(context.1).with_old_code(context.0).into());
        }
        let command = AccessCommand::CreateGroup(CreateGroup { name: name.clone() });
        self.propose_in(&asked.call, command, context, |_| false).await
    }

    /// Must run on the leader. Dropping a missing group is a success.
    pub async fn drop_privilege_group(&self, asked: &CallContext<DropPrivilegeGroupRequest>) -> Result<(), CallError> {
        let name = &asked.message.group_name;
        self.known_names().group(name)?;
        let command = AccessCommand::DropGroup(DropGroup { name: name.clone() });
        let context = (ErrorCode::DropPrivilegeGroupFailure, "failed to check if privilege group dropable");
        self.propose_in(&asked.call, command, context, |_| false).await
    }

    /// Must run on the leader. Adds members to a custom group or removes them.
    pub async fn operate_privilege_group(
        &self,
        asked: &CallContext<OperatePrivilegeGroupRequest>,
    ) -> Result<(), CallError> {
        let OperatePrivilegeGroupRequest { group_name: name, privileges, r#type, .. } = asked.message.clone();
        self.known_names().group(&name)?;
        for PrivilegeEntity { name } in &privileges {
            self.known_names().privilege(name)?;
        }
        let context = (ErrorCode::OperatePrivilegeGroupFailure, "failed to check if privilege group alterable");
        let operation = OperatePrivilegeGroupType::try_from(r#type);
        let adds = matches!(operation, Ok(OperatePrivilegeGroupType::AddPrivilegesToGroup));
        let checked = self.check_members(&asked.call, &name, &privileges, adds).await;
        if let Err(CallError::Rejected(refusal)) = checked {
            let refusal = refusal.within(context.1).with_old_code(context.0);
            return self.refuse(&asked.call, refusal).await;
        }
        checked?;
        if operation.is_err() {
            return Err(Rejection::invalid("invalid operate privilege group type").with_old_code(context.0).into());
        }
        let members = privileges.into_iter().map(member).collect();
        let command = AccessCommand::ChangeGroup(ChangeGroup { name, members, add: adds });
        self.propose_in(&asked.call, command, context, |_| false).await
    }

    /// Checks that the group exists, that its new or old members are defined, and that it has privileges of one level.
    /// As in Milvus, members that are groups have no level.
    async fn check_members(
        &self,
        call: &Call,
        name: &str,
        members: &[PrivilegeEntity],
        adds: bool,
    ) -> Result<(), CallError> {
        let view = self.metastore.view(call).await?;
        let view = view.access();
        let missing =
            || Rejection::invalid(format!("there is no privilege group name [{name}] defined in system to operate"));
        let own = view.group(name)?.ok_or_else(missing)?.privileges;
        if members.is_empty() {
            return Err(Rejection::invalid("privileges is empty when alter the privilege group").into());
        }
        let offered = if adds { OfferedPrivileges::of(view)? } else { OfferedPrivileges::ALL };
        for PrivilegeEntity { name } in members {
            if !is_defined_in(name, offered) && view.group(name)?.is_none() {
                let what = "there is no privilege name or privilege group name";
                return Err(Rejection::invalid(format!("{what} [{name}] defined in system to operate")).into());
            }
        }
        let level = |name: &String| Privilege::named(name).and_then(Privilege::level);
        let mut levels = members.iter().map(|member| &member.name).chain(&own).map(level);
        let first = levels.next();
        match adds && levels.any(|level| Some(level) != first) {
            true => Err(Rejection::invalid("privileges are not the same privilege level").into()),
            false => Ok(()),
        }
    }

    /// Returns the built-in and the custom groups.
    pub async fn list_privilege_groups(
        &self,
        asked: &CallContext<ListPrivilegeGroupsRequest>,
    ) -> Result<ListPrivilegeGroupsResponse, CallError> {
        let security = self.security.clone();
        let privilege_groups =
            self.read(&asked.call, move |view| every_group(view, &security.privilege_groups)).await?;
        Ok(ListPrivilegeGroupsResponse { status: Some(common::Status::default()), privilege_groups })
    }
}

/// The custom groups, followed by the built-in ones.
pub(super) fn every_group(
    view: AccessView<'_>,
    settings: &PrivilegeGroups,
) -> Result<Vec<PrivilegeGroupInfo>, CallError> {
    let overrides = overrides(settings, OfferedPrivileges::of(view)?);
    let built_in = BUILT_IN_GROUPS.iter().map(|group| match overrides.get(group.name) {
        Some(privileges) => info(group.name.to_owned(), privileges.iter().map(String::as_str)),
        None => info(group.name.to_owned(), group.privileges()),
    });
    Ok(custom_groups(view)?.into_iter().chain(built_in).collect())
}

/// Returns the groups with which grants are compiled.
pub(super) fn members_by_group(
    view: AccessView<'_>,
    settings: &PrivilegeGroups,
    offered: OfferedPrivileges,
) -> std::io::Result<Groups> {
    // Only the settings may override a built-in group, never a row.
    let custom = view.groups()?.into_iter().filter(|(name, _)| !is_defined_in(name, OfferedPrivileges::default()));
    Ok(custom.map(|(name, row)| (name, row.privileges)).chain(overrides(settings, offered)).collect())
}

/// Returns the built-in groups whose members are not those of Milvus 2.6.
fn overrides(settings: &PrivilegeGroups, offered: OfferedPrivileges) -> BTreeMap<String, Vec<String>> {
    offered.changed_groups().into_iter().chain(settings.overrides()).collect()
}

pub(super) fn custom_groups(view: AccessView<'_>) -> Result<Vec<PrivilegeGroupInfo>, CallError> {
    let rows = view.groups()?.into_iter();
    Ok(rows.map(|(name, row)| info(name, row.privileges.iter().map(String::as_str))).collect())
}

fn info<'a>(group_name: String, privileges: impl IntoIterator<Item = &'a str>) -> PrivilegeGroupInfo {
    let privileges = privileges.into_iter().map(|name| PrivilegeEntity { name: name.to_owned() }).collect();
    PrivilegeGroupInfo { group_name, privileges }
}

/// Whether the API's name denotes a privilege or a built-in group.
pub(super) fn is_defined_in(name: &str, offered: OfferedPrivileges) -> bool {
    Privilege::named(name).is_some_and(|one| offered.include(one)) || BuiltInGroup::named(name).is_some()
}

/// Whether a custom group must not have this name. Grants store custom groups by their own name and everything else by
/// the stored name, so the two must not collide.
pub(super) fn is_reserved(name: &str, offered: OfferedPrivileges) -> bool {
    is_defined_in(name, offered) || Privilege::stored(name).is_some()
}

/// The level of a privilege or a built-in group; `None` for anything else.
pub(super) fn level_of(name: &str) -> Option<PrivilegeLevel> {
    let group = BuiltInGroup::named(name).map(|group| group.level);
    group.or_else(|| Privilege::named(name).and_then(Privilege::level))
}

/// A member without a level is a custom group or does not exist.
pub(super) fn member(entity: PrivilegeEntity) -> GroupMember {
    GroupMember { level: level_of(&entity.name), name: entity.name }
}
