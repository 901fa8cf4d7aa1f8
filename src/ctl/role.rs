//! `roostctl role list|describe|create|drop|grant|revoke`.

use clap::Subcommand;
use serde::Serialize;

use super::Context;
use super::confirm::confirm;
use super::exit::Failure;
use super::output::{Done, Report, named};
use roost_core::pb::milvus::{
    CreateRoleRequest, DropRoleRequest, OperateUserRoleRequest, OperateUserRoleType, RoleEntity, RoleResult,
    SelectRoleRequest,
};

const JSON: &str = "JSON: {\"roles\": [{\"name\", \"users\", \"description\"}]}; grants: roostctl grant list";
const DONE_JSON: &str = "JSON: {\"kind\": \"role\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the roles and their users
    #[command(after_help = JSON)]
    List,
    /// Show one role
    #[command(after_help = JSON)]
    Describe { name: String },
    /// Create a role
    #[command(after_help = DONE_JSON)]
    Create {
        name: String,
        #[arg(long, default_value = "")]
        description: String,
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
    #[command(after_help = DONE_JSON, alias = "give")]
    Grant { role: String, user: String },
    /// Revoke a role from a user
    #[command(after_help = DONE_JSON, alias = "take")]
    Revoke { role: String, user: String },
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List => context.output.print(&Roles { roles: roles(context, None).await? }),
        Command::Describe { name } => {
            let roles = roles(context, Some(name.clone())).await?;
            match roles.is_empty() {
                true => Err(Failure::Failed(format!("there is no role {name}"))),
                false => context.output.print(&Roles { roles }),
            }
        }
        Command::Create { name, description } => create(context, name, description).await,
        Command::Drop { name, force } => drop(context, name, force).await,
        Command::Grant { role, user } => bind(context, role, user, OperateUserRoleType::AddUserToRole).await,
        Command::Revoke { role, user } => bind(context, role, user, OperateUserRoleType::RemoveUserFromRole).await,
    }
}

async fn roles(context: &Context, name: Option<String>) -> Result<Vec<Role>, Failure> {
    let role = name.map(|name| RoleEntity { name, description: String::new() });
    let request = SelectRoleRequest { role, include_user_info: true, ..SelectRoleRequest::default() };
    let session = context.dialer.any().await?;
    let reply = session.ask(request, async |mut client, it| client.select_role(it).await).await?;
    let role = |result: RoleResult| {
        let RoleEntity { name, description } = result.role.unwrap_or_default();
        Role { name, description, users: result.users.into_iter().map(|user| user.name).collect() }
    };
    Ok(reply.results.into_iter().map(role).collect())
}

async fn create(context: &Context, name: String, description: String) -> Result<(), Failure> {
    let entity = Some(RoleEntity { name: name.clone(), description });
    let request = CreateRoleRequest { entity, ..CreateRoleRequest::default() };
    let session = context.dialer.with_leader().await?;
    session.ask(request, async |mut client, it| client.create_role(it).await).await?;
    context.output.print(&Done { kind: "role", name: &name, done: "created" })
}

async fn drop(context: &Context, name: String, force: bool) -> Result<(), Failure> {
    let with = if force { " with its grants" } else { "" };
    confirm(context.yes, &format!("Drop role {name}{with}?"))?;
    let request = DropRoleRequest { role_name: name.clone(), force_drop: force, ..DropRoleRequest::default() };
    let session = context.dialer.with_leader().await?;
    session.ask(request, async |mut client, it| client.drop_role(it).await).await?;
    context.output.print(&Done { kind: "role", name: &name, done: "dropped" })
}

async fn bind(context: &Context, role: String, user: String, operation: OperateUserRoleType) -> Result<(), Failure> {
    let (done, sentence) = match operation {
        OperateUserRoleType::AddUserToRole => ("given", format!("user {user} now has the role {role}")),
        OperateUserRoleType::RemoveUserFromRole => ("taken", format!("user {user} no longer has the role {role}")),
    };
    let name = role.clone();
    let request = OperateUserRoleRequest {
        username: user,
        role_name: role,
        r#type: operation.into(),
        ..OperateUserRoleRequest::default()
    };
    let session = context.dialer.with_leader().await?;
    session.ask(request, async |mut client, it| client.operate_user_role(it).await).await?;
    context.output.print(&Done { kind: "role", name: &name, done }.worded(sentence))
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
            self.roles.iter().map(|one| (one.name.as_str(), one.users.as_slice(), one.description.as_str())).collect();
        named(["ROLE", "USERS", "DESCRIPTION"], &roles)
    }
}
