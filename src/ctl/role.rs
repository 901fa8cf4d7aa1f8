//! `roostctl role list|describe|create|drop|grant|revoke`: manages RBAC roles and their users.

use clap::Subcommand;
use roost_state_machine::pb::milvus::{
    CreateRoleRequest, DropRoleRequest, OperateUserRoleRequest, OperateUserRoleType, RoleEntity, RoleResult,
    SelectRoleRequest,
};
use serde::Serialize;

use super::confirm::confirm;
use super::context::Context;
use super::creation::{self, RepeatArg};
use super::exit::CtlError;
use super::output::{DoneReport, Report, format_entities};

const JSON_HELP: &str = "JSON: {\"roles\": [{\"name\", \"users\", \"description\"}]}; grants: roostctl grant list";
const DONE_JSON: &str = "JSON: {\"kind\": \"role\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the roles and their users
    #[command(after_help = JSON_HELP)]
    List,
    /// Show one role
    #[command(after_help = JSON_HELP)]
    Describe { name: String },
    /// Create a role
    #[command(after_help = DONE_JSON)]
    Create {
        name: String,
        #[arg(long, default_value = "")]
        description: String,
        #[command(flatten)]
        repeat: RepeatArg,
    },
    /// Drop a role
    #[command(after_help = DONE_JSON)]
    Drop {
        name: String,
        /// Drop the role even if it has grants, which are then revoked
        #[arg(long)]
        force: bool,
    },
    /// Grant a role to a user
    #[command(after_help = DONE_JSON)]
    Grant { role: String, user: String },
    /// Revoke a role from a user
    #[command(after_help = DONE_JSON)]
    Revoke { role: String, user: String },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List => ctx.output.print(&Roles { roles: fetch_roles(ctx, None).await? }),
        Command::Describe { name } => {
            let roles = fetch_roles(ctx, Some(name.clone())).await?;
            if roles.is_empty() {
                Err(CtlError::not_found(format!("there is no role {name}")))
            } else {
                ctx.output.print(&Roles { roles })
            }
        }
        Command::Create { name, description, repeat } => create(ctx, name, &description, &repeat).await,
        Command::Drop { name, force } => drop(ctx, name, force).await,
        Command::Grant { role, user } => operate_role(ctx, role, user, OperateUserRoleType::AddUserToRole).await,
        Command::Revoke { role, user } => operate_role(ctx, role, user, OperateUserRoleType::RemoveUserFromRole).await,
    }
}

async fn fetch_roles(ctx: &Context, name: Option<String>) -> Result<Vec<Role>, CtlError> {
    let role = name.map(|name| RoleEntity { name, description: String::new() });
    let request = SelectRoleRequest { role, include_user_info: true, ..SelectRoleRequest::default() };
    let session = ctx.dialer.any_node().await?;
    let reply = session.call_root(request, async |mut client, req| client.select_role(req).await).await?;
    let role = |result: RoleResult| {
        let RoleEntity { name, description } = result.role.unwrap_or_default();
        Role { name, description, users: result.users.into_iter().map(|user| user.name).collect() }
    };
    Ok(reply.results.into_iter().map(role).collect())
}

async fn create(ctx: &Context, name: String, description: &str, repeat: &RepeatArg) -> Result<(), CtlError> {
    let entity = Some(RoleEntity { name: name.clone(), description: description.to_owned() });
    let request = CreateRoleRequest { entity, ..CreateRoleRequest::default() };
    let session = ctx.dialer.with_leader().await?;
    let created = session.call_root(request, async |mut client, req| client.create_role(req).await).await;
    let created = creation::name_limit(ctx, "limits.max_roles", created).await;
    let find_difference = async || {
        let found = fetch_roles(ctx, Some(name.clone())).await?;
        Ok(found.first().and_then(|role| creation::compare_description(description, &role.description)))
    };
    let done = repeat.outcome(created, find_difference).await?;
    ctx.output.print(&DoneReport { kind: "role", name: &name, done })
}

async fn drop(ctx: &Context, name: String, force: bool) -> Result<(), CtlError> {
    let suffix = if force { " with its grants" } else { "" };
    confirm(ctx.yes, &format!("Drop role {name}{suffix}?"))?;
    let request = DropRoleRequest { role_name: name.clone(), force_drop: force, ..DropRoleRequest::default() };
    let session = ctx.dialer.with_leader().await?;
    session.call_root(request, async |mut client, req| client.drop_role(req).await).await?;
    ctx.output.print(&DoneReport { kind: "role", name: &name, done: "dropped" })
}

async fn operate_role(ctx: &Context, role: String, user: String, op: OperateUserRoleType) -> Result<(), CtlError> {
    let (done, message) = match op {
        OperateUserRoleType::AddUserToRole => ("given", format!("user {user} now has the role {role}")),
        OperateUserRoleType::RemoveUserFromRole => ("taken", format!("user {user} no longer has the role {role}")),
    };
    let name = role.clone();
    let request = OperateUserRoleRequest {
        username: user,
        role_name: role,
        r#type: op.into(),
        ..OperateUserRoleRequest::default()
    };
    let session = ctx.dialer.with_leader().await?;
    session.call_root(request, async |mut client, req| client.operate_user_role(req).await).await?;
    ctx.output.print(&DoneReport { kind: "role", name: &name, done }.with_text(message))
}

#[derive(Debug, Serialize)]
struct Roles {
    roles: Vec<Role>,
}

#[derive(Debug, Serialize)]
struct Role {
    name: String,
    users: Vec<String>,
    description: String,
}

impl Report for Roles {
    fn table(&self) -> String {
        let roles: Vec<_> =
            self.roles.iter().map(|r| (r.name.as_str(), r.users.as_slice(), r.description.as_str())).collect();
        format_entities(["ROLE", "USERS", "DESCRIPTION"], &roles)
    }
}
