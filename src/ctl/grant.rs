//! `roostctl grant list|add|remove|condition|explain`: manages the privileges that are granted to roles.

use std::convert::Infallible;
use std::fmt;

use clap::Subcommand;
use roost_state_machine::pb::access::{ExplainRequest, ExplainResponse, Grant, ListGrantsRequest, SetConditionRequest};
use roost_state_machine::pb::milvus::{
    GrantEntity, GrantorEntity, ObjectEntity, OperatePrivilegeRequest, OperatePrivilegeType, PrivilegeEntity,
    RoleEntity, UserEntity,
};
use roost_state_machine::state::access::ROOT;
use serde::Serialize;

use super::confirm::confirm;
use super::context::Context;
use super::data::non_empty;
use super::exit::CtlError;
use super::output::{DoneReport, Report, or_dash, table, warn};

const JSON_HELP: &str =
    "JSON: {\"grants\": [{\"role\", \"privilege\", \"database\", \"object\", \"type\", \"grantor\", \"condition\"}]}";
const EXPLAIN_JSON: &str =
    "JSON: {\"allowed\", \"depends_on_address\", \"reason\", \"grants\": [{\"role\", ..., \"holds\"}]}";
const DONE_JSON: &str = "JSON: {\"kind\": \"grant\", \"name\", \"done\"}";
const CONDITION_HELP: &str = "\
A condition is a CEL expression over user, database, collection, address (the client's), time (\"HH:MM\", UTC)
and weekday (1 is Monday). The grant applies only if it is true:
  roostctl grant condition reader Search --database sales 'address.startsWith(\"10.\") && time < \"18:00\"'
  roostctl grant condition reader Search --database sales ''          # no condition
JSON: {\"kind\": \"grant\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the grants of all roles, or of one
    #[command(after_help = JSON_HELP)]
    List {
        #[arg(long)]
        role: Option<String>,
    },
    /// Grant a privilege or a privilege group to a role
    #[command(after_help = DONE_JSON)]
    Add(GrantArgs),
    /// Revoke a privilege or a privilege group from a role
    #[command(after_help = DONE_JSON)]
    Remove(GrantArgs),
    /// Set the condition of a grant; an empty one removes it
    #[command(after_help = CONDITION_HELP)]
    Condition {
        #[command(flatten)]
        args: GrantArgs,
        /// Collection, Global or User, if the grant was created for an object type
        #[arg(long = "type", default_value = "", value_parser = parse_object_type)]
        object_type: String,
        condition: String,
    },
    /// Explain why a user has a privilege, or what is missing
    #[command(after_help = EXPLAIN_JSON)]
    Explain {
        user: String,
        privilege: String,
        #[arg(long, default_value = "default")]
        database: String,
        /// Name of the collection; default: any
        #[arg(long, default_value = "*")]
        collection: String,
        /// Client address for evaluating conditions
        #[arg(long, default_value = "")]
        address: String,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub struct GrantArgs {
    role: String,
    /// API name of a privilege or a privilege group: Search, CollectionReadOnly, ...
    privilege: String,
    /// Name of the database; `*`: any
    #[arg(long, default_value = "default")]
    database: String,
    /// Name of the collection; `*`: any
    #[arg(long, default_value = "*")]
    collection: String,
}

impl fmt::Display for GrantArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GrantArgs { role, privilege, database, collection } = self;
        write!(f, "{privilege} on {database}.{collection} to {role}")
    }
}

/// Normalizes an object type to Milvus' spelling. An unknown type passes, and the server reports the missing grant.
fn parse_object_type(text: &str) -> Result<String, Infallible> {
    let name = ["Collection", "Global", "User"].into_iter().find(|name| name.eq_ignore_ascii_case(text));
    Ok(name.unwrap_or(text).to_owned())
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List { role } => list(ctx, role.unwrap_or_default()).await,
        Command::Add(args) => add(ctx, args).await,
        Command::Remove(args) => remove(ctx, args).await,
        Command::Condition { args, object_type, condition } => set_condition(ctx, args, object_type, condition).await,
        Command::Explain { user, privilege, database, collection, address } => {
            let request = ExplainRequest { user, privilege, database, object: collection, address, at_ms: 0 };
            let session = ctx.dialer.any_node().await?;
            let rpc = session.call_access(request, async |mut client, req| client.explain(req).await);
            ctx.output.print(&Explanation::from(rpc.await?))
        }
    }
}

async fn fetch_grants(ctx: &Context, role: &str) -> Result<Vec<Grant>, CtlError> {
    let session = ctx.dialer.any_node().await?;
    let request = ListGrantsRequest { role: role.to_owned() };
    Ok(session.call_access(request, async |mut client, req| client.list_grants(req).await).await?.grants)
}

async fn list(ctx: &Context, role: String) -> Result<(), CtlError> {
    let grants = fetch_grants(ctx, &role).await?.into_iter().map(|grant| GrantView::new(grant, None)).collect();
    ctx.output.print(&Grants { grants })
}

async fn add(ctx: &Context, args: GrantArgs) -> Result<(), CtlError> {
    operate_privilege(ctx, &args, OperatePrivilegeType::Grant, None).await?;
    ctx.output.print(&DoneReport { kind: "grant", name: &args.to_string(), done: "added" })
}

/// Revokes every grant that `grant list` shows under these names, including grants for a specific object type.
async fn remove(ctx: &Context, args: GrantArgs) -> Result<(), CtlError> {
    confirm(ctx.yes, &format!("Revoke the grant of {args}?"))?;
    let name = args.to_string();
    let is_target = |grant: &Grant| {
        (&grant.privilege, &grant.database, &grant.object) == (&args.privilege, &args.database, &args.collection)
    };
    let before = fetch_grants(ctx, &args.role).await?;
    let mut outcome = operate_privilege(ctx, &args, OperatePrivilegeType::Revoke, None).await;
    for remaining in fetch_grants(ctx, &args.role).await?.into_iter().filter(is_target) {
        outcome = operate_privilege(ctx, &args, OperatePrivilegeType::Revoke, Some(remaining.object_type)).await;
    }
    outcome?;
    let after = fetch_grants(ctx, &args.role).await?;
    if after.iter().any(is_target) {
        return Err(CtlError::Failed(format!("the grant {name} is still there")));
    }
    if after == before {
        warn(&format!("there was no grant {name}; `roostctl grant list` shows the role's grants"));
    }
    ctx.output.print(&DoneReport { kind: "grant", name: &name, done: "removed" })
}

/// Grants or revokes a privilege. Without `object_type`, the server derives the type from the privilege.
async fn operate_privilege(
    ctx: &Context,
    args: &GrantArgs,
    operation: OperatePrivilegeType,
    object_type: Option<String>,
) -> Result<(), CtlError> {
    let GrantArgs { role, privilege, database, collection } = args.clone();
    let version = if object_type.is_some() { "" } else { "v2" }.to_owned();
    let grantor = GrantorEntity {
        user: Some(UserEntity { name: ROOT.to_owned() }),
        privilege: Some(PrivilegeEntity { name: privilege }),
    };
    let entity = GrantEntity {
        role: Some(RoleEntity { name: role, description: String::new() }),
        object: Some(ObjectEntity { name: object_type.unwrap_or_else(|| "Global".to_owned()) }),
        object_name: collection,
        grantor: Some(grantor),
        db_name: database,
    };
    let request = OperatePrivilegeRequest { entity: Some(entity), r#type: operation.into(), version, base: None };
    let session = ctx.dialer.with_leader().await?;
    session.call_root(request, async |mut client, req| client.operate_privilege(req).await).await?;
    Ok(())
}

async fn set_condition(ctx: &Context, args: GrantArgs, object_type: String, condition: String) -> Result<(), CtlError> {
    let name = args.to_string();
    let GrantArgs { role, privilege, database, collection } = args;
    let done = if condition.is_empty() { "unconditional" } else { "conditional" };
    let grantor = String::new();
    let grant = Grant { role, object_type, database, object: collection, privilege, grantor, condition };
    let session = ctx.dialer.with_leader().await?;
    let request = SetConditionRequest { grant: Some(grant) };
    session.call_access(request, async |mut client, req| client.set_condition(req).await).await?;
    ctx.output.print(&DoneReport { kind: "grant", name: &name, done }.with_text(format!("grant {name} is now {done}")))
}

#[derive(Debug, Serialize)]
struct Grants {
    grants: Vec<GrantView>,
}

#[derive(Debug, Serialize)]
struct Explanation {
    allowed: bool,
    depends_on_address: bool,
    reason: String,
    grants: Vec<GrantView>,
}

#[derive(Debug, Serialize)]
struct GrantView {
    role: String,
    privilege: String,
    database: String,
    object: String,
    r#type: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    grantor: String,
    condition: Option<String>,
    // Whether the grant's condition evaluated to true. Only `grant explain` sets this.
    #[serde(skip_serializing_if = "Option::is_none")]
    holds: Option<bool>,
}

impl GrantView {
    fn new(grant: Grant, holds: Option<bool>) -> Self {
        let Grant { role, object_type, database, object, privilege, grantor, condition } = grant;
        let condition = non_empty(condition);
        GrantView { role, privilege, database, object, r#type: object_type, grantor, condition, holds }
    }

    fn row(&self) -> Vec<String> {
        let resource = format!("{}.{}", self.database, self.object);
        vec![self.role.clone(), self.privilege.clone(), resource, self.r#type.clone(), or_dash(self.condition.clone())]
    }
}

impl From<ExplainResponse> for Explanation {
    fn from(response: ExplainResponse) -> Self {
        let ExplainResponse { allowed, depends_on_address, reason, grants } = response;
        let view = |relevant: roost_state_machine::pb::access::RelevantGrant| {
            GrantView::new(relevant.grant.unwrap_or_default(), Some(relevant.holds))
        };
        Explanation { allowed, depends_on_address, reason, grants: grants.into_iter().map(view).collect() }
    }
}

impl Report for Grants {
    fn table(&self) -> String {
        table(&["ROLE", "PRIVILEGE", "ON", "TYPE", "CONDITION"], self.grants.iter().map(GrantView::row))
    }
}

impl Report for Explanation {
    fn table(&self) -> String {
        let otherwise = if self.depends_on_address { "depends" } else { "denied" };
        let decision = format!("{}: {}", if self.allowed { "allowed" } else { otherwise }, self.reason);
        if self.grants.is_empty() {
            return decision;
        }
        let row = |view: &GrantView| {
            let mut row = view.row();
            row.push(if view.holds == Some(true) { "yes".to_owned() } else { "no".to_owned() });
            row
        };
        let rows = self.grants.iter().map(row);
        format!("{decision}\n{}", table(&["ROLE", "PRIVILEGE", "ON", "TYPE", "CONDITION", "HOLDS"], rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_explanation_for_people() {
        let grant = Grant {
            role: "reader".into(),
            object_type: "Collection".into(),
            database: "default".into(),
            object: "*".into(),
            privilege: "Search".into(),
            grantor: String::new(),
            condition: "weekday < 6".into(),
        };
        let relevant = roost_state_machine::pb::access::RelevantGrant { grant: Some(grant), holds: false };
        let response = ExplainResponse { reason: "why".into(), grants: vec![relevant], ..Default::default() };
        let expected = "denied: why\n\
                        ROLE    PRIVILEGE  ON         TYPE        CONDITION    HOLDS\n\
                        reader  Search     default.*  Collection  weekday < 6  no";
        assert_eq!(Explanation::from(response).table(), expected);
    }
}
