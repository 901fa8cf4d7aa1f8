//! `roostctl collection list|describe|create|alter|drop`. The ways back are in `history`, `restore` and `undrop`.

mod create;
mod history;
mod preview;
mod report;
mod restore;

use clap::{ArgGroup, Subcommand};
use roost_state_machine::error::Cause;
use roost_state_machine::pb::catalog::{AlterCollectionRequest, DropCollectionRequest, InspectCollectionRequest};
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::{HasCollectionRequest, ListDatabasesRequest, ShowCollectionsRequest};
use roost_state_machine::state::catalog::name::QualifiedName;
use serde::Serialize;

use self::create::CreateCollectionArgs;
use self::report::CollectionDetails;
use super::alias::DatabaseArg;
use super::confirm::confirm;
use super::context::Context;
use super::exit::CtlError;
use super::output::{DoneReport, Report, drop_outcome, table};
use super::session::CtlSession;
use super::tso::format_ts;
use super::{property, schema_file, undrop};

const LIST_JSON: &str =
    "JSON: {\"collections\": [{\"database\", \"name\", \"id\", \"shards\", \"created_timestamp\"}]}";
const DESCRIBE_JSON: &str = "\
JSON: {\"name\", \"id\", \"database\", \"database_id\", \"description\", \"aliases\": [name], \"partitions\": count,
  \"created_by\": or null,
  \"shards\", \"revision\", \"state\", \"load_percent\": or null, \"replicas\", \"indexes\": [name],
  \"idle\": bool, \"resource_groups\": [name], \"loaded_partitions\" and \"loaded_fields\": [name], empty for all,
  \"consistency\", \"dynamic_field\": bool, \"schema_version\", \"created_timestamp\", \"updated_timestamp\",
  \"properties\": {key: value}, \"virtual_channels\": [name], \"physical_channels\": [name],
  \"fields\": [{\"name\", \"id\", \"type\", \"element_type\": or null, \"attributes\": [text],
    \"params\": {key: value}, \"default\": or null, \"description\"}],
  \"structs\": [{\"name\", \"description\", \"params\": {key: value}}] if there are any,
  \"functions\": [{\"name\", \"id\", \"type\", \"inputs\": [name], \"outputs\": [name], \"params\": {key: value},
    \"description\"}]}
The schema includes system fields. A field of a struct is named STRUCT.FIELD.";
const DONE_JSON: &str = "JSON: {\"kind\": \"collection\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the collections of a database by name
    #[command(after_help = LIST_JSON)]
    List {
        #[command(flatten)]
        scope: DatabaseArg,
        /// Those of all databases, each as DATABASE.NAME
        #[arg(short = 'A', long, conflicts_with = "db")]
        all_databases: bool,
    },
    /// Show a collection's schema, channels, aliases and properties
    #[command(after_help = DESCRIBE_JSON)]
    Describe {
        /// Name or alias of the collection
        #[arg(required_unless_present = "id")]
        name: Option<String>,
        /// Id of the collection; also finds one that is being dropped
        #[arg(long, conflicts_with = "name")]
        id: Option<i64>,
        #[command(flatten)]
        scope: DatabaseArg,
    },
    /// Create a collection from a schema file; succeeds if an identical one exists
    #[command(after_help = schema_file::FORMAT_HELP)]
    Create(CreateCollectionArgs),
    /// Set or delete properties of a collection
    #[command(after_help = DONE_JSON, group = ArgGroup::new("change").required(true))]
    Alter {
        /// Name or alias of the collection
        name: String,
        /// A property to set; repeat the option for more
        #[arg(long, value_name = "KEY=VALUE", value_parser = property::parse, group = "change")]
        set: Vec<KeyValuePair>,
        /// A property to delete; repeat the option for more
        #[arg(long, value_name = "KEY", group = "change")]
        unset: Vec<String>,
        #[command(flatten)]
        scope: DatabaseArg,
        #[command(flatten)]
        condition: RevisionArg,
    },
    /// Drop a collection with all its data; succeeds if it does not exist
    #[command(after_help = DONE_JSON)]
    Drop {
        /// Name of the collection (not an alias)
        name: String,
        #[command(flatten)]
        scope: DatabaseArg,
        #[command(flatten)]
        condition: RevisionArg,
    },
    /// List the dropped collections of a database that can be brought back, and until when
    #[command(after_help = undrop::LIST_JSON)]
    Dropped {
        #[command(flatten)]
        scope: DatabaseArg,
    },
    /// Bring a dropped collection back with its rows and its indexes
    #[command(after_help = undrop::UNDROP_HELP)]
    Undrop(undrop::UndropArgs),
    /// Show a collection's deletes and other changes, with the moments to which it can be restored
    #[command(after_help = history::HELP)]
    History(history::HistoryArgs),
    /// Restore a collection as it was at a moment, into a new collection, and wait for that
    #[command(after_help = restore::HELP)]
    Restore(restore::RestoreArgs),
}

/// The condition for a change.
#[derive(Debug, clap::Args)]
pub struct RevisionArg {
    /// Proceed only if the collection has this revision (see `collection describe`); 0: only if it does not exist
    #[arg(long, value_name = "N")]
    pub if_revision: Option<u64>,
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List { scope, all_databases } => {
            let session = ctx.dialer.any_node().await?;
            let collections = if all_databases { list_all(&session).await? } else { list(&session, &scope.db).await? };
            ctx.output.print(&Collections { collections, all_databases })
        }
        Command::Describe { name, id, scope } => describe(ctx, scope.db, name, id).await,
        Command::Create(args) => {
            let database = create::create(ctx, &args).await?;
            print_done(ctx, &database, &args.name, "created")
        }
        Command::Alter { name, set, unset, scope, condition } => {
            let properties = property::normalize(set);
            let delete_keys = property::keys_to_delete(unset);
            let db_name = scope.db.clone();
            let collection_name = name.clone();
            let if_revision = condition.if_revision;
            let request = AlterCollectionRequest { db_name, collection_name, if_revision, properties, delete_keys };
            let session = ctx.dialer.with_leader().await?;
            session.call_catalog(request, async |mut client, req| client.alter_collection(req).await).await?;
            print_done(ctx, &scope.db, &name, "altered")
        }
        Command::Drop { name, scope, condition } => drop(ctx, &scope.db, &name, condition.if_revision).await,
        Command::Dropped { scope } => undrop::list(ctx, scope.db).await,
        Command::Undrop(args) => undrop::undrop(ctx, args).await,
        Command::History(args) => history::run(ctx, args).await,
        Command::Restore(args) => restore::run(ctx, args).await,
    }
}

fn print_done(ctx: &Context, database: &str, name: &str, done: &'static str) -> Result<(), CtlError> {
    ctx.output.print(&DoneReport { kind: "collection", name, done }.in_database(database))
}

async fn drop(ctx: &Context, database: &str, name: &str, if_revision: Option<u64>) -> Result<(), CtlError> {
    confirm(ctx.yes, &format!("Drop collection {} and everything in it?", QualifiedName::new(database, name)))?;
    let session = ctx.dialer.with_leader().await?;
    let request = HasCollectionRequest { db_name: database.into(), collection_name: name.into(), ..Default::default() };
    let found = session.call_root(request, async |mut client, req| client.has_collection(req).await).await?;
    let request = DropCollectionRequest { db_name: database.into(), collection_name: name.into(), if_revision };
    session.call_catalog(request, async |mut client, req| client.drop_collection(req).await).await?;
    print_done(ctx, database, name, drop_outcome(found.value))
}

async fn list_all(session: &CtlSession) -> Result<Vec<CollectionSummary>, CtlError> {
    let request = ListDatabasesRequest::default();
    let databases = session.call_root(request, async |mut client, req| client.list_databases(req).await).await?;
    let mut collections = Vec::new();
    for database in &databases.db_names {
        match list(session, database).await {
            // It was dropped in the meantime.
            Err(error) if error.has_cause(Cause::NotFound) => {}
            found => collections.extend(found?),
        }
    }
    Ok(collections)
}

async fn list(session: &CtlSession, database: &str) -> Result<Vec<CollectionSummary>, CtlError> {
    let request = ShowCollectionsRequest { db_name: database.to_owned(), ..Default::default() };
    let list = session.call_root(request, async |mut client, req| client.show_collections(req).await).await?;
    let rows = list.collection_names.into_iter().zip(list.collection_ids).zip(list.shards_num);
    let rows = rows.zip(list.created_timestamps);
    let entry = |(((name, id), shards), created_timestamp)| CollectionSummary {
        database: database.to_owned(),
        name,
        id,
        shards,
        created_timestamp,
    };
    Ok(rows.map(entry).collect())
}

async fn describe(ctx: &Context, db_name: String, name: Option<String>, id: Option<i64>) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let collection_name = name.unwrap_or_default();
    let collection_id = id.unwrap_or_default();
    let request = InspectCollectionRequest { db_name, collection_name, collection_id };
    let response = session.call_catalog(request, async |mut client, req| client.inspect_collection(req).await).await?;
    ctx.output.print(&CollectionDetails::from(response))
}

#[derive(Debug, Serialize)]
struct Collections {
    collections: Vec<CollectionSummary>,
    #[serde(skip)]
    all_databases: bool,
}

#[derive(Debug, Serialize)]
struct CollectionSummary {
    database: String,
    name: String,
    id: i64,
    shards: i32,
    created_timestamp: u64,
}

impl Report for Collections {
    fn table(&self) -> String {
        let row = |entry: &CollectionSummary| {
            let id = entry.id.to_string();
            let shards = entry.shards.to_string();
            let qualified = QualifiedName::new(&entry.database, &entry.name);
            let name = if self.all_databases { qualified.to_string() } else { entry.name.clone() };
            vec![name, id, shards, format_ts(entry.created_timestamp)]
        };
        table(&["NAME", "ID", "SHARDS", "CREATED"], self.collections.iter().map(row))
    }
}
