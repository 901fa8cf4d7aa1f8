//! `roostctl grant list|add|remove|condition|explain`.

use std::convert::Infallible;
use std::fmt;

use clap::Subcommand;
use serde::Serialize;

use super::Context;
use super::confirm::confirm;
use super::exit::Failure;
use super::output::{Done, Report, or_dash, table, warn};
use roost_core::pb::access::{ExplainRequest, ExplainResponse, Grant, ListGrantsRequest, SetConditionRequest};
use roost_core::pb::milvus::{
    GrantEntity, GrantorEntity, ObjectEntity, OperatePrivilegeRequest, OperatePrivilegeType, PrivilegeEntity,
    RoleEntity, UserEntity,
};
use roost_core::state::access::ROOT;

const JSON: &str =
    "JSON: {\"grants\": [{\"role\", \"privilege\", \"database\", \"object\", \"type\", \"grantor\", \"condition\"}]}";
const JSON_EXPLAIN: &str = "JSON: {\"allowed\", \"reason\", \"grants\": [{\"role\", ..., \"holds\"}]}";
const DONE_JSON: &str = "JSON: {\"kind\": \"grant\", \"name\", \"done\"}";
const CONDITION: &str = "\
A condition is a CEL expression over user, database, collection, address (the client's), time (\"HH:MM\", UTC)
and weekday (1 is Monday). The grant applies only if it is true:
  roostctl grant condition reader Search --database sales 'address.startsWith(\"10.\") && time < \"18:00\"'
  roostctl grant condition reader Search --database sales ''          # no condition
JSON: {\"kind\": \"grant\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the grants of all roles, or of one
    #[command(after_help = JSON)]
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
    #[command(after_help = CONDITION)]
    Condition {
        #[command(flatten)]
        what: GrantArgs,
        /// Collection, Global or User, if the grant was created for an object type
        #[arg(long = "type", default_value = "", value_parser = parse_object_type)]
        object_type: String,
        condition: String,
    },
    /// Explain why a user has a privilege, or what is missing
    #[command(after_help = JSON_EXPLAIN)]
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

/// Returns Milvus' spelling of an object type. The server reports a grant that does not exist.
fn parse_object_type(text: &str) -> Result<String, Infallible> {
    let known = ["Collection", "Global", "User"].into_iter().find(|known| known.eq_ignore_ascii_case(text));
    Ok(known.unwrap_or(text).to_owned())
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List { role } => list(context, role.unwrap_or_default()).await,
        Command::Add(what) => add(context, what).await,
        Command::Remove(what) => remove(context, what).await,
        Command::Condition { what, object_type, condition } => set(context, what, object_type, condition).await,
        Command::Explain { user, privilege, database, collection, address } => {
            let request = ExplainRequest { user, privilege, database, object: collection, address, at_ms: 0 };
            let session = context.dialer.any().await?;
            let rpc = session.grants(request, async |mut client, it| client.explain(it).await);
            context.output.print(&Explained::from(rpc.await?))
        }
    }
}

async fn grants_of(context: &Context, role: &str) -> Result<Vec<Grant>, Failure> {
    let session = context.dialer.any().await?;
    let request = ListGrantsRequest { role: role.to_owned() };
    Ok(session.grants(request, async |mut client, it| client.list_grants(it).await).await?.grants)
}

async fn list(context: &Context, role: String) -> Result<(), Failure> {
    let grants = grants_of(context, &role).await?.into_iter().map(|grant| View::of(grant, None)).collect();
    context.output.print(&Grants { grants })
}

async fn add(context: &Context, what: GrantArgs) -> Result<(), Failure> {
    operate(context, &what, OperatePrivilegeType::Grant, None).await?;
    context.output.print(&Done { kind: "grant", name: &what.to_string(), done: "added" })
}

/// Removes what `grant list` shows under these names, also if it was granted for an object type.
async fn remove(context: &Context, what: GrantArgs) -> Result<(), Failure> {
    confirm(context.yes, &format!("Revoke the grant of {what}?"))?;
    let name = what.to_string();
    let is_meant = |grant: &Grant| {
        (&grant.privilege, &grant.database, &grant.object) == (&what.privilege, &what.database, &what.collection)
    };
    let before = grants_of(context, &what.role).await?;
    let mut outcome = operate(context, &what, OperatePrivilegeType::Revoke, None).await;
    for left in grants_of(context, &what.role).await?.into_iter().filter(is_meant) {
        outcome = operate(context, &what, OperatePrivilegeType::Revoke, Some(left.object_type)).await;
    }
    outcome?;
    let after = grants_of(context, &what.role).await?;
    if after.iter().any(is_meant) {
        return Err(Failure::Failed(format!("the grant {name} is still there")));
    }
    if after == before {
        warn(&format!("there was no grant {name}; `roostctl grant list` shows the role's grants"));
    }
    context.output.print(&Done { kind: "grant", name: &name, done: "removed" })
}

/// Without an object type, that follows from the privilege.
async fn operate(
    context: &Context,
    what: &GrantArgs,
    operation: OperatePrivilegeType,
    object_type: Option<String>,
) -> Result<(), Failure> {
    let GrantArgs { role, privilege, database, collection } = what.clone();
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
    let session = context.dialer.with_leader().await?;
    session.ask(request, async |mut client, it| client.operate_privilege(it).await).await?;
    Ok(())
}

async fn set(context: &Context, what: GrantArgs, object_type: String, condition: String) -> Result<(), Failure> {
    let name = what.to_string();
    let GrantArgs { role, privilege, database, collection } = what;
    let done = if condition.is_empty() { "unconditional" } else { "conditional" };
    let grantor = String::new();
    let grant = Grant { role, object_type, database, object: collection, privilege, grantor, condition };
    let session = context.dialer.with_leader().await?;
    let request = SetConditionRequest { grant: Some(grant) };
    session.grants(request, async |mut client, it| client.set_condition(it).await).await?;
    context.output.print(&Done { kind: "grant", name: &name, done }.worded(format!("grant {name} is now {done}")))
}

#[derive(Debug, Serialize)]
struct Grants {
    grants: Vec<View>,
}

#[derive(Debug, Serialize)]
struct Explained {
    allowed: bool,
    reason: String,
    grants: Vec<View>,
}

#[derive(Debug, Serialize)]
struct View {
    role: String,
    privilege: String,
    database: String,
    object: String,
    r#type: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    grantor: String,
    condition: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    holds: Option<bool>,
}

impl View {
    fn of(grant: Grant, holds: Option<bool>) -> Self {
        let Grant { role, object_type, database, object, privilege, grantor, condition } = grant;
        let condition = Some(condition).filter(|condition| !condition.is_empty());
        View { role, privilege, database, object, r#type: object_type, grantor, condition, holds }
    }

    fn row(&self) -> Vec<String> {
        let place = format!("{}.{}", self.database, self.object);
        vec![self.role.clone(), self.privilege.clone(), place, self.r#type.clone(), or_dash(self.condition.clone())]
    }
}

impl From<ExplainResponse> for Explained {
    fn from(response: ExplainResponse) -> Self {
        let ExplainResponse { allowed, reason, grants } = response;
        let view = |relevant: roost_core::pb::access::RelevantGrant| {
            View::of(relevant.grant.unwrap_or_default(), Some(relevant.holds))
        };
        Explained { allowed, reason, grants: grants.into_iter().map(view).collect() }
    }
}

impl Report for Grants {
    fn table(&self) -> String {
        table(&["ROLE", "PRIVILEGE", "ON", "TYPE", "CONDITION"], self.grants.iter().map(View::row))
    }
}

impl Report for Explained {
    fn table(&self) -> String {
        let verdict = format!("{}: {}", if self.allowed { "allowed" } else { "denied" }, self.reason);
        if self.grants.is_empty() {
            return verdict;
        }
        let row = |view: &View| {
            let mut row = view.row();
            row.push(if view.holds == Some(true) { "yes".to_owned() } else { "no".to_owned() });
            row
        };
        let rows = self.grants.iter().map(row);
        format!("{verdict}\n{}", table(&["ROLE", "PRIVILEGE", "ON", "TYPE", "CONDITION", "HOLDS"], rows))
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
        let relevant = roost_core::pb::access::RelevantGrant { grant: Some(grant), holds: false };
        let response = ExplainResponse { allowed: false, reason: "why".into(), grants: vec![relevant] };
        let expected = "denied: why\n\
                        ROLE    PRIVILEGE  ON         TYPE        CONDITION    HOLDS\n\
                        reader  Search     default.*  Collection  weekday < 6  no";
        assert_eq!(Explained::from(response).table(), expected);
    }
}
