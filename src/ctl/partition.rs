//! `roostctl partition list|describe|create|drop`: manages the partitions of a collection.

use clap::Subcommand;
use roost_state_machine::pb::milvus::{CreatePartitionRequest, DropPartitionRequest, ShowPartitionsRequest};
use roost_state_machine::state::catalog::name::QualifiedName;
use serde::Serialize;

use super::alias::DatabaseArg;
use super::confirm::confirm;
use super::context::Context;
use super::exit::CtlError;
use super::output::{DoneReport, Report, drop_outcome, format_pairs, table};
use super::tso::format_ts;

const LIST_JSON: &str = "JSON: {\"partitions\": [{\"name\", \"id\", \"created_timestamp\"}]}";
const DESCRIBE_JSON: &str = "JSON: {\"name\", \"id\", \"created_timestamp\"}";
const DONE_JSON: &str = "JSON: {\"kind\": \"partition\", \"name\", \"done\"}";

/// COLLECTION may be an alias.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the partitions of a collection, oldest first
    #[command(after_help = LIST_JSON)]
    List {
        collection: String,
        #[command(flatten)]
        scope: DatabaseArg,
    },
    /// Show one partition
    #[command(after_help = DESCRIBE_JSON)]
    Describe {
        collection: String,
        name: String,
        #[command(flatten)]
        scope: DatabaseArg,
    },
    /// Create a partition; succeeds if it exists
    #[command(after_help = DONE_JSON)]
    Create {
        collection: String,
        name: String,
        #[command(flatten)]
        scope: DatabaseArg,
    },
    /// Drop a partition with all its data; succeeds if it does not exist
    #[command(after_help = DONE_JSON)]
    Drop {
        collection: String,
        name: String,
        #[command(flatten)]
        scope: DatabaseArg,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List { collection, scope } => {
            let partitions = fetch_all(ctx, scope.db, collection).await?;
            ctx.output.print(&Partitions { partitions })
        }
        Command::Describe { collection, name, scope } => {
            let not_found = CtlError::not_found(format!("collection {collection} has no partition {name}"));
            let all = fetch_all(ctx, scope.db, collection).await?;
            ctx.output.print(&all.into_iter().find(|partition| partition.name == name).ok_or(not_found)?)
        }
        Command::Create { collection, name, scope } => create(ctx, scope.db, collection, &name).await,
        Command::Drop { collection, name, scope } => drop(ctx, scope.db, collection, &name).await,
    }
}

pub async fn fetch_all(ctx: &Context, db_name: String, collection_name: String) -> Result<Vec<Partition>, CtlError> {
    let session = ctx.dialer.any_node().await?;
    let request = ShowPartitionsRequest { db_name, collection_name, ..Default::default() };
    let list = session.call_root(request, async |mut client, req| client.show_partitions(req).await).await?;
    let rows = list.partition_names.into_iter().zip(list.partition_i_ds).zip(list.created_timestamps);
    Ok(rows.map(|((name, id), created_timestamp)| Partition { name, id, created_timestamp }).collect())
}

async fn create(ctx: &Context, db_name: String, collection_name: String, name: &str) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let collection = QualifiedName::new(&db_name, &collection_name).to_string();
    let partition_name = name.to_owned();
    let request = CreatePartitionRequest { db_name, collection_name, partition_name, ..Default::default() };
    session.call_root(request, async |mut client, req| client.create_partition(req).await).await?;
    print_done(ctx, &collection, name, "created")
}

fn print_done(ctx: &Context, collection: &str, name: &str, done: &'static str) -> Result<(), CtlError> {
    let sentence = format!("partition {name} of {collection} {done}");
    ctx.output.print(&DoneReport { kind: "partition", name, done }.with_text(sentence))
}

async fn drop(ctx: &Context, db_name: String, collection_name: String, name: &str) -> Result<(), CtlError> {
    let collection = QualifiedName::new(&db_name, &collection_name).to_string();
    confirm(ctx.yes, &format!("Drop partition {name} of {collection} and everything in it?"))?;
    let session = ctx.dialer.with_leader().await?;
    let existed = fetch_all(ctx, db_name.clone(), collection_name.clone()).await?.iter().any(|item| item.name == name);
    let partition_name = name.to_owned();
    let request = DropPartitionRequest { db_name, collection_name, partition_name, ..Default::default() };
    session.call_root(request, async |mut client, req| client.drop_partition(req).await).await?;
    print_done(ctx, &collection, name, drop_outcome(existed))
}

#[derive(Debug, Serialize)]
struct Partitions {
    partitions: Vec<Partition>,
}

#[derive(Debug, Serialize)]
pub struct Partition {
    pub name: String,
    pub id: i64,
    pub created_timestamp: u64,
}

impl Report for Partitions {
    fn table(&self) -> String {
        let row = |part: &Partition| vec![part.name.clone(), part.id.to_string(), format_ts(part.created_timestamp)];
        table(&["NAME", "ID", "CREATED"], self.partitions.iter().map(row))
    }
}

impl Report for Partition {
    fn table(&self) -> String {
        format_pairs(&[
            ("name", self.name.clone()),
            ("id", self.id.to_string()),
            ("created", format_ts(self.created_timestamp)),
        ])
    }
}
