//! `roostctl db list|describe|create|alter|drop`: manages databases.

use std::collections::BTreeMap;

use clap::{ArgGroup, Subcommand};
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::{CreateDatabaseRequest, DropDatabaseRequest, ListDatabasesRequest};
use roost_state_machine::pb::rootcoord::{AlterDatabaseRequest, DescribeDatabaseRequest};
use serde::Serialize;

use super::confirm::confirm;
use super::context::Context;
use super::creation::{self, RepeatArg};
use super::exit::CtlError;
use super::output::{DoneReport, Report, drop_outcome, format_pairs, table};
use super::property;
use super::tso::format_ts;

const LIST_JSON: &str = "JSON: {\"databases\": [{\"name\", \"id\", \"created_timestamp\"}]}";
const DESCRIBE_JSON: &str = "JSON: {\"name\", \"id\", \"created_timestamp\", \"properties\": {key: value}}";
const DONE_JSON: &str = "JSON: {\"kind\": \"database\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the databases by name
    #[command(after_help = LIST_JSON)]
    List,
    /// Show one database with its properties
    #[command(after_help = DESCRIBE_JSON)]
    Describe { name: String },
    /// Create a database
    #[command(after_help = DONE_JSON)]
    Create {
        name: String,
        /// An initial property; repeat the option for more
        #[arg(long = "property", value_name = "KEY=VALUE", value_parser = property::parse)]
        properties: Vec<KeyValuePair>,
        #[command(flatten)]
        repeat: RepeatArg,
    },
    /// Set or delete properties of a database
    #[command(after_help = DONE_JSON, group = ArgGroup::new("change").required(true))]
    Alter {
        name: String,
        /// A property to set; repeat the option for more
        #[arg(long, value_name = "KEY=VALUE", value_parser = property::parse, group = "change")]
        set: Vec<KeyValuePair>,
        /// A property to delete; repeat the option for more
        #[arg(long, value_name = "KEY", group = "change")]
        unset: Vec<String>,
    },
    /// Drop an empty database
    #[command(after_help = DONE_JSON)]
    Drop { name: String },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List => list(ctx).await,
        Command::Describe { name } => ctx.output.print(&describe(ctx, name).await?),
        Command::Create { name, properties, repeat } => {
            create(ctx, &name, property::normalize(properties), &repeat).await
        }
        Command::Alter { name, set, unset } => {
            alter(ctx, &name, property::normalize(set), property::keys_to_delete(unset)).await
        }
        Command::Drop { name } => drop(ctx, &name).await,
    }
}

fn print_done(ctx: &Context, name: &str, done: &'static str) -> Result<(), CtlError> {
    ctx.output.print(&DoneReport { kind: "database", name, done })
}

async fn list(ctx: &Context) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let rpc =
        session.call_root(ListDatabasesRequest::default(), async |mut client, req| client.list_databases(req).await);
    let list = rpc.await?;
    let rows = list.db_names.into_iter().zip(list.db_ids).zip(list.created_timestamp);
    let databases = rows.map(|((name, id), created_timestamp)| DbSummary { name, id, created_timestamp }).collect();
    ctx.output.print(&Databases { databases })
}

async fn describe(ctx: &Context, name: String) -> Result<Database, CtlError> {
    let session = ctx.dialer.any_node().await?;
    let request = DescribeDatabaseRequest { db_name: name, ..Default::default() };
    let response = session.call_root(request, async |mut client, req| client.describe_database(req).await).await?;
    Ok(Database {
        name: response.db_name,
        id: response.db_id,
        created_timestamp: response.created_timestamp,
        properties: property::to_map(response.properties),
    })
}

async fn create(ctx: &Context, name: &str, properties: Vec<KeyValuePair>, repeat: &RepeatArg) -> Result<(), CtlError> {
    let wanted = property::to_map(properties.clone());
    let session = ctx.dialer.with_leader().await?;
    let request = CreateDatabaseRequest { db_name: name.to_owned(), properties, ..Default::default() };
    let created = session.call_root(request, async |mut client, req| client.create_database(req).await).await;
    let created = creation::name_limit(ctx, "limits.max_databases", created).await;
    let find_difference = async || {
        let found = describe(ctx, name.to_owned()).await?.properties;
        let differing = wanted.iter().find(|(key, value)| found.get(*key) != Some(*value));
        Ok(differing.map(|(key, _)| format!("another value of {key}, which `roostctl db alter` sets")))
    };
    print_done(ctx, name, repeat.outcome(created, find_difference).await?)
}

async fn alter(ctx: &Context, name: &str, set: Vec<KeyValuePair>, unset: Vec<String>) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let request =
        AlterDatabaseRequest { db_name: name.to_owned(), properties: set, delete_keys: unset, ..Default::default() };
    session.call_root(request, async |mut client, req| client.alter_database(req).await).await?;
    print_done(ctx, name, "altered")
}

async fn drop(ctx: &Context, name: &str) -> Result<(), CtlError> {
    confirm(ctx.yes, &format!("Drop database {name}?"))?;
    let session = ctx.dialer.with_leader().await?;
    let request = ListDatabasesRequest::default();
    let known = session.call_root(request, async |mut client, req| client.list_databases(req).await).await?;
    let request = DropDatabaseRequest { db_name: name.to_owned(), ..Default::default() };
    session.call_root(request, async |mut client, req| client.drop_database(req).await).await?;
    print_done(ctx, name, drop_outcome(known.db_names.iter().any(|other| other == name)))
}

#[derive(Debug, Serialize)]
struct Databases {
    databases: Vec<DbSummary>,
}

#[derive(Debug, Serialize)]
struct DbSummary {
    name: String,
    id: i64,
    created_timestamp: u64,
}

impl Report for Databases {
    fn table(&self) -> String {
        let row =
            |entry: &DbSummary| vec![entry.name.clone(), entry.id.to_string(), format_ts(entry.created_timestamp)];
        table(&["NAME", "ID", "CREATED"], self.databases.iter().map(row))
    }
}

#[derive(Debug, Serialize)]
struct Database {
    name: String,
    id: i64,
    created_timestamp: u64,
    properties: BTreeMap<String, String>,
}

impl Report for Database {
    fn table(&self) -> String {
        format_pairs(&[
            ("name", self.name.clone()),
            ("id", self.id.to_string()),
            ("created", format_ts(self.created_timestamp)),
            ("properties", property::to_line(&self.properties)),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_for_people_and_for_programs() {
        let properties = BTreeMap::from([("k".to_owned(), "v".to_owned())]);
        let database = Database { name: "a".into(), id: 100, created_timestamp: 0, properties };
        let people = "name:       a\nid:         100\ncreated:    1970-01-01T00:00:00.000Z\nproperties: k=v";
        assert_eq!(database.table(), people);
        let programs = r#"{"name":"a","id":100,"created_timestamp":0,"properties":{"k":"v"}}"#;
        assert_eq!(serde_json::to_string(&database).unwrap(), programs);
        assert_eq!(DoneReport { kind: "database", name: "a", done: "created" }.table(), "database a created");
    }
}
