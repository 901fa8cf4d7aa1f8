//! `roostctl collection list|describe|create|alter|drop`; `undrop` has the commands about dropped ones.

mod create;
mod report;

use clap::{ArgGroup, Subcommand};
use serde::Serialize;

use self::create::CreateArgs;
use self::report::Collection;
use super::alias::DatabaseArg;
use super::confirm::confirm;
use super::exit::Failure;
use super::output::{Done, Report, table};
use super::tso::given_at;
use super::{Context, property, schema_file, undrop};
use roost_core::pb::catalog::{AlterCollectionRequest, DropCollectionRequest, InspectCollectionRequest};
use roost_core::pb::common::KeyValuePair;
use roost_core::pb::milvus::ShowCollectionsRequest;

const LIST_JSON: &str = "JSON: {\"collections\": [{\"name\", \"id\", \"shards\", \"created_timestamp\"}]}";
const DESCRIBE_JSON: &str = "\
JSON: {\"name\", \"id\", \"database\", \"database_id\", \"description\", \"aliases\": [name], \"partitions\": count,
  \"created_by\": or null,
  \"shards\", \"revision\", \"state\", \"load_percent\": or null, \"replicas\", \"indexes\": [name],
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
        place: DatabaseArg,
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
        place: DatabaseArg,
    },
    /// Create a collection from a schema file; succeeds if an identical one exists
    #[command(after_help = schema_file::FORM)]
    Create(CreateArgs),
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
        place: DatabaseArg,
        #[command(flatten)]
        condition: Condition,
    },
    /// Drop a collection with all its data; succeeds if it does not exist
    #[command(after_help = DONE_JSON)]
    Drop {
        /// Name of the collection (not an alias)
        name: String,
        #[command(flatten)]
        place: DatabaseArg,
        #[command(flatten)]
        condition: Condition,
    },
    /// List the dropped collections of a database that can be brought back, and until when
    #[command(after_help = undrop::LIST_JSON)]
    Dropped {
        #[command(flatten)]
        place: DatabaseArg,
    },
    /// Bring a dropped collection back with its flushed rows and its indexes
    #[command(after_help = undrop::UNDROP_HELP)]
    Undrop(undrop::Undrop),
}

/// The condition for a change.
#[derive(Debug, clap::Args)]
pub struct Condition {
    /// Proceed only if the collection has this revision (see `collection describe`); 0: only if it does not exist
    #[arg(long, value_name = "N")]
    pub if_revision: Option<u64>,
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List { place } => list(context, place.db).await,
        Command::Describe { name, id, place } => describe(context, place.db, name, id).await,
        Command::Create(args) => {
            create::create(context, &args).await?;
            done(context, &args.name, "created")
        }
        Command::Alter { name, set, unset, place, condition } => {
            let properties = property::prepared(set);
            let delete_keys = property::deleted(unset);
            let (db_name, collection_name, if_revision) = (place.db, name.clone(), condition.if_revision);
            let request = AlterCollectionRequest { db_name, collection_name, if_revision, properties, delete_keys };
            let session = context.dialer.with_leader().await?;
            session.catalog(request, async |mut client, it| client.alter_collection(it).await).await?;
            done(context, &name, "altered")
        }
        Command::Drop { name, place, condition } => {
            confirm(context.yes, &format!("Drop collection {}.{name} and everything in it?", place.db))?;
            let (db_name, collection_name, if_revision) = (place.db, name.clone(), condition.if_revision);
            let request = DropCollectionRequest { db_name, collection_name, if_revision };
            let session = context.dialer.with_leader().await?;
            session.catalog(request, async |mut client, it| client.drop_collection(it).await).await?;
            done(context, &name, "dropped")
        }
        Command::Dropped { place } => undrop::list(context, place.db).await,
        Command::Undrop(asked) => undrop::undrop(context, asked).await,
    }
}

fn done(context: &Context, name: &str, done: &'static str) -> Result<(), Failure> {
    context.output.print(&Done { kind: "collection", name, done })
}

async fn list(context: &Context, db_name: String) -> Result<(), Failure> {
    let session = context.dialer.any().await?;
    let request = ShowCollectionsRequest { db_name, ..Default::default() };
    let list = session.ask(request, async |mut client, it| client.show_collections(it).await).await?;
    let rows = list.collection_names.into_iter().zip(list.collection_ids).zip(list.shards_num);
    let rows = rows.zip(list.created_timestamps);
    let entry = |(((name, id), shards), created_timestamp)| Entry { name, id, shards, created_timestamp };
    context.output.print(&Collections { collections: rows.map(entry).collect() })
}

async fn describe(context: &Context, db_name: String, name: Option<String>, id: Option<i64>) -> Result<(), Failure> {
    let session = context.dialer.any().await?;
    let (collection_name, collection_id) = (name.unwrap_or_default(), id.unwrap_or_default());
    let request = InspectCollectionRequest { db_name, collection_name, collection_id };
    let found = session.catalog(request, async |mut client, it| client.inspect_collection(it).await).await?;
    context.output.print(&Collection::from(found))
}

#[derive(Debug, Serialize)]
struct Collections {
    collections: Vec<Entry>,
}

#[derive(Debug, Serialize)]
struct Entry {
    name: String,
    id: i64,
    shards: i32,
    created_timestamp: u64,
}

impl Report for Collections {
    fn table(&self) -> String {
        let row = |entry: &Entry| {
            let (id, shards) = (entry.id.to_string(), entry.shards.to_string());
            vec![entry.name.clone(), id, shards, given_at(entry.created_timestamp)]
        };
        table(&["NAME", "ID", "SHARDS", "CREATED"], self.collections.iter().map(row))
    }
}
