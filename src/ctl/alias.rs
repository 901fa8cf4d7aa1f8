//! `roostctl alias list|describe|create|alter|drop`: manages collection aliases.

use clap::Subcommand;
use roost_state_machine::pb::milvus::{
    AlterAliasRequest, CreateAliasRequest, DescribeAliasRequest, DropAliasRequest, ListAliasesRequest,
};
use roost_state_machine::state::DEFAULT_DATABASE;
use serde::Serialize;

use super::confirm::confirm;
use super::context::Context;
use super::exit::CtlError;
use super::output::{DoneReport, Report, drop_outcome, format_pairs, warn};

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
        scope: DatabaseArg,
    },
    /// Show the collection that an alias refers to
    #[command(after_help = DESCRIBE_JSON)]
    Describe {
        alias: String,
        #[command(flatten)]
        scope: DatabaseArg,
    },
    /// Create an alias for a collection
    #[command(after_help = DONE_JSON)]
    Create {
        alias: String,
        /// Name of the collection (not an alias)
        #[arg(long)]
        collection: String,
        #[command(flatten)]
        scope: DatabaseArg,
    },
    /// Point an alias to another collection
    #[command(after_help = DONE_JSON)]
    Alter {
        alias: String,
        /// Name of the collection (not an alias)
        #[arg(long)]
        collection: String,
        #[command(flatten)]
        scope: DatabaseArg,
    },
    /// Drop an alias; succeeds if it does not exist
    #[command(after_help = DONE_JSON)]
    Drop {
        alias: String,
        #[command(flatten)]
        scope: DatabaseArg,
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
    /// Warns if `--db` is given without `--collection`, because its only purpose is to qualify the collection name.
    pub fn warn_if_unused(&self, collection: Option<&str>) {
        if collection.is_none() && self.db != DEFAULT_DATABASE {
            warn("--db has no effect without --collection: the command covers all databases");
        }
    }
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List { collection, scope } => list(ctx, scope.db, collection.unwrap_or_default()).await,
        Command::Describe { alias, scope } => describe(ctx, scope.db, alias).await,
        Command::Create { alias, collection, scope } => create(ctx, scope.db, collection, &alias).await,
        Command::Alter { alias, collection, scope } => alter(ctx, scope.db, collection, &alias).await,
        Command::Drop { alias, scope } => drop(ctx, scope.db, &alias).await,
    }
}

fn print_done(ctx: &Context, database: &str, name: &str, done: &'static str) -> Result<(), CtlError> {
    ctx.output.print(&DoneReport { kind: "alias", name, done }.in_database(database))
}

async fn list(ctx: &Context, db_name: String, collection_name: String) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let request = ListAliasesRequest { db_name, collection_name, ..Default::default() };
    let aliases = session.call_root(request, async |mut client, req| client.list_aliases(req).await).await?.aliases;
    ctx.output.print(&Aliases { aliases })
}

async fn describe(ctx: &Context, db_name: String, alias: String) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let request = DescribeAliasRequest { db_name, alias, ..Default::default() };
    let response = session.call_root(request, async |mut client, req| client.describe_alias(req).await).await?;
    ctx.output.print(&Alias { alias: response.alias, database: response.db_name, collection: response.collection })
}

async fn create(ctx: &Context, db_name: String, collection_name: String, alias: &str) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let request =
        CreateAliasRequest { db_name: db_name.clone(), collection_name, alias: alias.to_owned(), ..Default::default() };
    session.call_root(request, async |mut client, req| client.create_alias(req).await).await?;
    print_done(ctx, &db_name, alias, "created")
}

async fn alter(ctx: &Context, db_name: String, collection_name: String, alias: &str) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let request =
        AlterAliasRequest { db_name: db_name.clone(), collection_name, alias: alias.to_owned(), ..Default::default() };
    session.call_root(request, async |mut client, req| client.alter_alias(req).await).await?;
    print_done(ctx, &db_name, alias, "altered")
}

async fn drop(ctx: &Context, db_name: String, alias: &str) -> Result<(), CtlError> {
    confirm(ctx.yes, &format!("Drop alias {alias} of database {db_name}?"))?;
    let session = ctx.dialer.with_leader().await?;
    let request = ListAliasesRequest { db_name: db_name.clone(), ..Default::default() };
    let known = session.call_root(request, async |mut client, req| client.list_aliases(req).await).await?;
    let request = DropAliasRequest { db_name: db_name.clone(), alias: alias.to_owned(), ..Default::default() };
    session.call_root(request, async |mut client, req| client.drop_alias(req).await).await?;
    print_done(ctx, &db_name, alias, drop_outcome(known.aliases.iter().any(|name| name == alias)))
}

#[derive(Debug, Serialize)]
struct Aliases {
    aliases: Vec<String>,
}

impl Report for Aliases {
    fn table(&self) -> String {
        if self.aliases.is_empty() { "no aliases".to_owned() } else { self.aliases.join("\n") }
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
        format_pairs(&[
            ("alias", self.alias.clone()),
            ("database", self.database.clone()),
            ("collection", self.collection.clone()),
        ])
    }
}
