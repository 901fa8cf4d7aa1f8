//! `roostctl alias list|describe|create|alter|drop`.

use clap::Subcommand;
use serde::Serialize;

use super::Context;
use super::confirm::confirm;
use super::exit::Failure;
use super::output::{Done, Report, facts, warn};
use roost_core::pb::milvus::{
    AlterAliasRequest, CreateAliasRequest, DescribeAliasRequest, DropAliasRequest, ListAliasesRequest,
};
use roost_core::state::DEFAULT_DATABASE;

const LIST_JSON: &str = "JSON: {\"aliases\": [name]}";
const DESCRIBE_JSON: &str = "JSON: {\"alias\", \"database\", \"collection\"}";
const DONE_JSON: &str = "JSON: {\"kind\": \"alias\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the aliases of a collection or of a whole database, by name
    #[command(after_help = LIST_JSON)]
    List {
        /// Only the aliases of this collection
        #[arg(long)]
        collection: Option<String>,
        #[command(flatten)]
        place: DatabaseArg,
    },
    /// Show the collection that an alias refers to
    #[command(after_help = DESCRIBE_JSON)]
    Describe {
        alias: String,
        #[command(flatten)]
        place: DatabaseArg,
    },
    /// Create an alias for a collection
    #[command(after_help = DONE_JSON)]
    Create {
        alias: String,
        /// Name of the collection (not an alias)
        #[arg(long)]
        collection: String,
        #[command(flatten)]
        place: DatabaseArg,
    },
    /// Point an alias to another collection
    #[command(after_help = DONE_JSON)]
    Alter {
        alias: String,
        /// Name of the collection (not an alias)
        #[arg(long)]
        collection: String,
        #[command(flatten)]
        place: DatabaseArg,
    },
    /// Drop an alias; succeeds if it does not exist
    #[command(after_help = DONE_JSON)]
    Drop {
        alias: String,
        #[command(flatten)]
        place: DatabaseArg,
    },
}

/// The database in which names are resolved.
#[derive(Debug, clap::Args)]
pub struct DatabaseArg {
    /// The database of the collection
    #[arg(long, value_name = "DATABASE", default_value = "default")]
    pub db: String,
}

impl DatabaseArg {
    /// Warns about a `--db` that only says where `--collection` is, if there is no such option.
    pub fn warn_if_unused(&self, collection: Option<&str>) {
        if collection.is_none() && self.db != DEFAULT_DATABASE {
            warn("--db has no effect without --collection: the command covers all databases");
        }
    }
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List { collection, place } => list(context, place.db, collection.unwrap_or_default()).await,
        Command::Describe { alias, place } => describe(context, place.db, alias).await,
        Command::Create { alias, collection, place } => create(context, place.db, collection, &alias).await,
        Command::Alter { alias, collection, place } => alter(context, place.db, collection, &alias).await,
        Command::Drop { alias, place } => drop(context, place.db, &alias).await,
    }
}

fn done(context: &Context, name: &str, done: &'static str) -> Result<(), Failure> {
    context.output.print(&Done { kind: "alias", name, done })
}

async fn list(context: &Context, db_name: String, collection_name: String) -> Result<(), Failure> {
    let session = context.dialer.any().await?;
    let request = ListAliasesRequest { db_name, collection_name, ..Default::default() };
    let aliases = session.ask(request, async |mut client, it| client.list_aliases(it).await).await?.aliases;
    context.output.print(&Aliases { aliases })
}

async fn describe(context: &Context, db_name: String, alias: String) -> Result<(), Failure> {
    let session = context.dialer.any().await?;
    let request = DescribeAliasRequest { db_name, alias, ..Default::default() };
    let found = session.ask(request, async |mut client, it| client.describe_alias(it).await).await?;
    context.output.print(&Alias { alias: found.alias, database: found.db_name, collection: found.collection })
}

async fn create(context: &Context, db_name: String, collection_name: String, alias: &str) -> Result<(), Failure> {
    let session = context.dialer.with_leader().await?;
    let request = CreateAliasRequest { db_name, collection_name, alias: alias.to_owned(), ..Default::default() };
    session.ask(request, async |mut client, it| client.create_alias(it).await).await?;
    done(context, alias, "created")
}

async fn alter(context: &Context, db_name: String, collection_name: String, alias: &str) -> Result<(), Failure> {
    let session = context.dialer.with_leader().await?;
    let request = AlterAliasRequest { db_name, collection_name, alias: alias.to_owned(), ..Default::default() };
    session.ask(request, async |mut client, it| client.alter_alias(it).await).await?;
    done(context, alias, "altered")
}

async fn drop(context: &Context, db_name: String, alias: &str) -> Result<(), Failure> {
    confirm(context.yes, &format!("Drop alias {alias} of database {db_name}?"))?;
    let session = context.dialer.with_leader().await?;
    let request = DropAliasRequest { db_name, alias: alias.to_owned(), ..Default::default() };
    session.ask(request, async |mut client, it| client.drop_alias(it).await).await?;
    done(context, alias, "dropped")
}

#[derive(Debug, Serialize)]
struct Aliases {
    aliases: Vec<String>,
}

impl Report for Aliases {
    fn table(&self) -> String {
        match self.aliases.is_empty() {
            true => "no aliases".to_owned(),
            false => self.aliases.join("\n"),
        }
    }
}

#[derive(Debug, Serialize)]
struct Alias {
    alias: String,
    database: String,
    collection: String,
}

impl Report for Alias {
    fn table(&self) -> String {
        facts(&[
            ("alias", self.alias.clone()),
            ("database", self.database.clone()),
            ("collection", self.collection.clone()),
        ])
    }
}
