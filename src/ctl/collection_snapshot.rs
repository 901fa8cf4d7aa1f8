//! `roostctl collection-snapshot list|show|create|drop|unpin|restore|jobs`.

use clap::{Subcommand, value_parser};
use serde::Serialize;
use tonic::{Request, Response, Status};

use super::Context;
use super::alias::DatabaseArg;
use super::confirm::confirm;
use super::data::{Selection, continued, text_or_dash, time, time_or_dash};
use super::exit::{Failure, one_line};
use super::output::{Done, Report, facts, table};
use super::session::Secured;
use super::storage::size;
use roost_core::client::data::collection_snapshots_client::CollectionSnapshotsClient;
use roost_core::client::data::{
    CollectionSnapshot, CreateCollectionSnapshotRequest, ListCollectionSnapshotsResponse, ListRestoreJobsResponse,
    RestoreCollectionSnapshotRequest, RestoreJob, SnapshotName, SnapshotPin, UnpinCollectionSnapshotRequest,
};
use roost_core::limits;

const LIST_JSON: &str = "\
JSON: {\"snapshots\": [{\"name\", \"id\", \"database\", \"collection\", \"collection_id\", \"state\", \"description\",
  \"created_ms\", \"complete_until_ms\", \"protected_until_ms\": or null, \"segments\", \"rows\", \"bytes\",
  \"pins\": [{\"id\", \"expires_ms\": or null, \"of_restore\"}]}], \"next\": value for --after, or null at the end}
The state is taking, ready, or orphaned: its collection is dropped, and it goes with its last pin.
The rows include deleted ones. Snapshots share their bytes with the collection and with each other.";
const SHOW_JSON: &str = "JSON: as in list, and \"partitions\": [name], \"indexes\": [name]";
const CREATE_HELP: &str = "\
It has the rows that are flushed. No file is copied.

JSON: {\"kind\": \"snapshot\", \"name\", \"done\"}";
const DROP_JSON: &str = "JSON: {\"kind\": \"snapshot\", \"name\", \"done\"}";
const UNPIN_JSON: &str = "JSON: {\"kind\": \"pin\", \"name\", \"done\"}";
const RESTORE_HELP: &str = "\
The new collection exists at once, and has its rows when the job is completed. Dropping it ends the job.

JSON: {\"job\", \"database\", \"collection\"}";
const JOBS_JSON: &str = "\
JSON: {\"jobs\": [{\"id\", \"snapshot\", \"database\", \"collection\", \"state\", \"reason\": or null, \"segments\",
  \"copied_segments\", \"created_ms\", \"ended_ms\": or null}], \"next\": value for --after, or null at the end}
The state is planning, copying, revealing, undoing, completed or failed. The collection is the new one.";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List snapshots of collections, oldest first
    #[command(after_help = LIST_JSON)]
    List(Selection),
    /// Show one snapshot with its partitions, indexes and pins
    #[command(after_help = SHOW_JSON)]
    Show(Named),
    /// Take a snapshot of a collection
    #[command(after_help = CREATE_HELP)]
    Create {
        #[command(flatten)]
        snapshot: Named,
        /// A note for people
        #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
        description: Option<String>,
        /// Do not merge its segments for this time
        #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = value_parser!(i64).range(0..))]
        protect: i64,
    },
    /// Drop a snapshot; garbage collection takes the files that only it has kept
    #[command(after_help = DROP_JSON)]
    Drop(Named),
    /// End a client's pin, so that its snapshot can be dropped
    #[command(after_help = UNPIN_JSON)]
    Unpin {
        /// Id of the pin (see `collection-snapshot show`)
        id: i64,
    },
    /// Begin to restore a snapshot into a new collection
    #[command(after_help = RESTORE_HELP)]
    Restore {
        #[command(flatten)]
        snapshot: Named,
        /// Name of the new collection
        #[arg(long = "as", value_name = "NEW_NAME")]
        new_name: String,
        /// Its database, if that is not the one of --db
        #[arg(long, value_name = "DATABASE")]
        to_db: Option<String>,
    },
    /// List restores, oldest first; an ended one stays for three hours
    #[command(after_help = JOBS_JSON)]
    Jobs(Selection),
}

#[derive(Debug, clap::Args)]
pub struct Named {
    /// Name, alias or id of the collection
    collection: String,
    /// Name of the snapshot
    name: String,
    #[command(flatten)]
    place: DatabaseArg,
}

impl From<Named> for SnapshotName {
    fn from(Named { collection, name, place }: Named) -> Self {
        SnapshotName { db_name: place.db, collection, name }
    }
}

type Client = CollectionSnapshotsClient<Secured>;

#[derive(Clone, Copy)]
enum Through {
    AnyNode,
    Leader,
}

async fn call<Q, A, F>(
    context: &Context,
    through: Through,
    message: Q,
    rpc: impl FnOnce(Client, Request<Q>) -> F,
) -> Result<A, Failure>
where
    F: Future<Output = Result<Response<A>, Status>>,
{
    let session = match through {
        Through::AnyNode => context.dialer.any().await?,
        Through::Leader => context.dialer.with_leader().await?,
    };
    let client = |channel| Client::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX);
    session.of(message, |channel, request| rpc(client(channel), request)).await
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List(selection) => {
            let rpc = |mut client: Client, asked| async move { client.list_collection_snapshots(asked).await };
            context.output.print(&call(context, Through::AnyNode, selection.filter(None, None), rpc).await?)
        }
        Command::Show(snapshot) => {
            let rpc = |mut client: Client, asked| async move { client.describe_collection_snapshot(asked).await };
            let found = call(context, Through::AnyNode, SnapshotName::from(snapshot), rpc).await?;
            let snapshot = found.snapshot.unwrap_or_default();
            context.output.print(&Shown { snapshot, partitions: found.partitions, indexes: found.indexes })
        }
        Command::Create { snapshot, description, protect } => {
            let (name, description) = (snapshot.name.clone(), description.unwrap_or_default());
            let snapshot = Some(snapshot.into());
            let asked = CreateCollectionSnapshotRequest { snapshot, description, protection_seconds: protect };
            let rpc = |mut client: Client, asked| async move { client.create_collection_snapshot(asked).await };
            call(context, Through::Leader, asked, rpc).await?;
            context.output.print(&Done { kind: "snapshot", name: &name, done: "created" })
        }
        Command::Drop(snapshot) => remove(context, snapshot).await,
        Command::Unpin { id } => unpin(context, id).await,
        Command::Restore { snapshot, new_name, to_db } => {
            let database = to_db.unwrap_or_else(|| snapshot.place.db.clone());
            let (new_db_name, new_collection) = (database.clone(), new_name.clone());
            let asked =
                RestoreCollectionSnapshotRequest { snapshot: Some(snapshot.into()), new_db_name, new_collection };
            let rpc = |mut client: Client, asked| async move { client.restore_collection_snapshot(asked).await };
            let job = call(context, Through::Leader, asked, rpc).await?.job_id;
            context.output.print(&Begun { job, database, collection: new_name })
        }
        Command::Jobs(selection) => {
            let rpc = |mut client: Client, asked| async move { client.list_restore_jobs(asked).await };
            context.output.print(&call(context, Through::AnyNode, selection.filter(None, None), rpc).await?)
        }
    }
}

async fn remove(context: &Context, snapshot: Named) -> Result<(), Failure> {
    let (name, collection) = (one_line(&snapshot.name), one_line(&snapshot.collection));
    confirm(context.yes, &format!("Drop snapshot {name} of collection {collection}?"))?;
    let rpc = |mut client: Client, asked| async move { client.drop_collection_snapshot(asked).await };
    if !call(context, Through::Leader, SnapshotName::from(snapshot), rpc).await?.changed {
        return Err(Failure::Failed(format!("collection {collection} has no snapshot {name}")));
    }
    context.output.print(&Done { kind: "snapshot", name: &name, done: "dropped" })
}

async fn unpin(context: &Context, id: i64) -> Result<(), Failure> {
    confirm(context.yes, &format!("End pin {id}? A snapshot whose collection is dropped goes with its last pin."))?;
    let rpc = |mut client: Client, asked| async move { client.unpin_collection_snapshot(asked).await };
    if !call(context, Through::Leader, UnpinCollectionSnapshotRequest { pin_id: id }, rpc).await?.changed {
        return Err(Failure::Failed(format!("no client has a pin {id}")));
    }
    context.output.print(&Done { kind: "pin", name: &id.to_string(), done: "ended" })
}

impl Report for ListCollectionSnapshotsResponse {
    fn table(&self) -> String {
        let row = |line: &CollectionSnapshot| {
            vec![
                line.database.clone(),
                line.collection.clone(),
                one_line(&line.name),
                line.state.clone(),
                time(line.created_ms),
                line.rows.to_string(),
                size(line.bytes),
                line.pins.len().to_string(),
            ]
        };
        let header = ["DATABASE", "COLLECTION", "NAME", "STATE", "CREATED", "ROWS", "SIZE", "PINS"];
        continued(table(&header, self.snapshots.iter().map(row)), &self.next)
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    snapshot: CollectionSnapshot,
    partitions: Vec<String>,
    indexes: Vec<String>,
}

impl Report for Shown {
    fn table(&self) -> String {
        let line = &self.snapshot;
        let text = facts(&[
            ("name", one_line(&line.name)),
            ("collection", format!("{}.{} ({})", line.database, line.collection, line.collection_id)),
            ("state", line.state.clone()),
            ("description", text_or_dash(&line.description)),
            ("created", time(line.created_ms)),
            ("complete until", time(line.complete_until_ms)),
            ("protected until", time_or_dash(line.protected_until_ms)),
            ("content", format!("{} rows in {} segments, {}", line.rows, line.segments, size(line.bytes))),
            ("partitions", text_or_dash(&self.partitions.join(", "))),
            ("indexes", text_or_dash(&self.indexes.join(", "))),
        ]);
        if line.pins.is_empty() {
            return text;
        }
        let row = |pin: &SnapshotPin| {
            let holder = if pin.of_restore { "restore" } else { "client" };
            vec![pin.id.to_string(), holder.to_owned(), time_or_dash(pin.expires_ms)]
        };
        format!("{text}\n\n{}", table(&["PIN", "OF", "EXPIRES"], line.pins.iter().map(row)))
    }
}

#[derive(Debug, Serialize)]
struct Begun {
    job: i64,
    database: String,
    collection: String,
}

impl Report for Begun {
    fn table(&self) -> String {
        let Begun { job, database, collection } = self;
        format!("restore {job} into {database}.{collection} has begun; see `roostctl collection-snapshot jobs`")
    }
}

impl Report for ListRestoreJobsResponse {
    fn table(&self) -> String {
        let row = |line: &RestoreJob| {
            vec![
                line.id.to_string(),
                one_line(&line.snapshot),
                format!("{}.{}", line.database, line.collection),
                line.state.clone(),
                format!("{} of {}", line.copied_segments, line.segments),
                time(line.created_ms),
                text_or_dash(&line.reason),
            ]
        };
        let header = ["ID", "SNAPSHOT", "INTO", "STATE", "SEGMENTS", "CREATED", "REASON"];
        continued(table(&header, self.jobs.iter().map(row)), &self.next)
    }
}
