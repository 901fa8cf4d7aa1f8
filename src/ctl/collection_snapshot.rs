//! `roostctl collection-snapshot`: manages snapshots of single collections, their restores and their exports.

use clap::{Subcommand, value_parser};
use roost_cluster::client::data::collection_snapshots_client::CollectionSnapshotsClient;
use roost_cluster::client::data::{
    CollectionSnapshot, CreateCollectionSnapshotRequest, ExportCollectionSnapshotRequest, ExportJob,
    ListCollectionSnapshotsResponse, ListRestoreJobsResponse, RestoreBundleRequest, RestoreCollectionSnapshotRequest,
    RestoreJob, SnapshotName, SnapshotPin, UnpinCollectionSnapshotRequest,
};
use roost_state_machine::limits;
use roost_state_machine::state::catalog::name::QualifiedName;
use serde::Serialize;
use tonic::{Request, Response, Status};

use super::alias::DatabaseArg;
use super::confirm::confirm;
use super::context::Context;
use super::data::{ListArgs, format_time, text_or_dash, time_or_dash, with_page_hint};
use super::exit::{CtlError, one_line};
use super::output::{DoneReport, Report, format_pairs, table};
use super::session::AuthChannel;
use super::storage::format_size;

const LIST_JSON: &str = "\
JSON: {\"snapshots\": [{\"name\", \"id\", \"database\", \"collection\", \"collection_id\", \"state\", \"description\",
  \"created_ms\", \"complete_until_ms\", \"protected_until_ms\": or null, \"segments\", \"rows\", \"bytes\",
  \"pins\": [{\"id\", \"expires_ms\": or null, \"of_restore\"}]}], \"next\": value for --after, or null at the end}
The state is flushing, taking, reading, ready, or orphaned: its collection is dropped, and it goes with its last pin.
The rows include deleted ones. Snapshots share their bytes with the collection and with each other.";
const SHOW_JSON: &str = "JSON: as in list, and \"partitions\": [name], \"indexes\": [name]";
const CREATE_HELP: &str = "\
It flushes the collection, and has the writes that were acknowledged before. No file is copied.

JSON: {\"kind\": \"snapshot\", \"name\", \"done\"}";
const DROP_JSON: &str = "JSON: {\"kind\": \"snapshot\", \"name\", \"done\"}";
const UNPIN_JSON: &str = "JSON: {\"kind\": \"pin\", \"name\", \"done\"}";
const RESTORE_HELP: &str = "\
The new collection exists at once, and has its rows when the job is completed. Dropping it ends the job.

JSON: {\"job\", \"database\", \"collection\"}";
const EXPORT_HELP: &str = "\
The target must lie in the cluster's own bucket, or in object_storage.snapshot_locations.
`jobs` shows the URI of the bundle's metadata file.

JSON: {\"job\"}";
const JOBS_JSON: &str = "\
JSON: {\"jobs\": [{\"id\", \"snapshot\", \"database\", \"collection\", \"state\", \"reason\": or null, \"segments\",
  \"copied_segments\", \"created_ms\", \"ended_ms\": or null, \"at_ms\": or null}],
  \"next\": value for --after, or null at the end,
  \"exports\": [{\"id\", \"snapshot\", \"database\", \"collection\", \"state\", \"reason\": or null, \"metadata_uri\",
  \"files\", \"copied_files\", \"created_ms\", \"ended_ms\": or null}]}
The state is reading, planning, copying, revealing, undoing, completed or failed. A restore names its new collection.
One of `collection restore` has its moment in at_ms, and its source as the snapshot.";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List snapshots of collections, oldest first
    #[command(after_help = LIST_JSON)]
    List(ListArgs),
    /// Show one snapshot with its partitions, indexes and pins
    #[command(after_help = SHOW_JSON)]
    Show(SnapshotArgs),
    /// Take a snapshot of a collection
    #[command(after_help = CREATE_HELP)]
    Create {
        #[command(flatten)]
        snapshot: SnapshotArgs,
        /// A free-form description
        #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
        description: Option<String>,
        /// Do not merge its segments for this time
        #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = value_parser!(i64).range(0..))]
        protect: i64,
    },
    /// Drop a snapshot; garbage collection deletes the files that nothing else references
    #[command(after_help = DROP_JSON)]
    Drop(SnapshotArgs),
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
        snapshot: SnapshotArgs,
        /// Name of the new collection
        #[arg(long = "as", value_name = "NEW_NAME")]
        new_name: String,
        /// Its database, if that is not the one of --db
        #[arg(long, value_name = "DATABASE")]
        to_db: Option<String>,
    },
    /// Begin to copy a snapshot and its files into a bundle outside the cluster
    #[command(after_help = EXPORT_HELP)]
    Export {
        #[command(flatten)]
        snapshot: SnapshotArgs,
        /// A place in the cluster's object store, such as s3://bucket/path
        #[arg(long, value_name = "URI")]
        to: String,
    },
    /// Begin to restore an exported bundle into a new collection
    #[command(after_help = RESTORE_HELP)]
    RestoreBundle {
        /// The bundle's metadata file
        uri: String,
        /// Name of the new collection
        #[arg(long = "as", value_name = "NEW_NAME")]
        new_name: String,
        #[command(flatten)]
        scope: DatabaseArg,
    },
    /// List restores and exports, oldest first; an ended one stays for three hours
    #[command(after_help = JOBS_JSON)]
    Jobs(ListArgs),
}

#[derive(Debug, clap::Args)]
pub struct SnapshotArgs {
    /// Name, alias or id of the collection
    collection: String,
    /// Name of the snapshot
    name: String,
    #[command(flatten)]
    scope: DatabaseArg,
}

impl From<SnapshotArgs> for SnapshotName {
    fn from(SnapshotArgs { collection, name, scope }: SnapshotArgs) -> Self {
        SnapshotName { db_name: scope.db, collection, name }
    }
}

type Client = CollectionSnapshotsClient<AuthChannel>;

#[derive(Clone, Copy)]
pub enum Route {
    AnyNode,
    Leader,
}

pub async fn call<Q, A, F>(
    ctx: &Context,
    route: Route,
    message: Q,
    rpc: impl FnOnce(Client, Request<Q>) -> F,
) -> Result<A, CtlError>
where
    F: Future<Output = Result<Response<A>, Status>>,
{
    let session = match route {
        Route::AnyNode => ctx.dialer.any_node().await?,
        Route::Leader => ctx.dialer.with_leader().await?,
    };
    let client = |channel| Client::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX);
    session.call(message, |channel, request| rpc(client(channel), request)).await
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List(selection) => {
            let rpc = |mut client: Client, request| async move { client.list_collection_snapshots(request).await };
            ctx.output.print(&call(ctx, Route::AnyNode, selection.into_filter(None, None), rpc).await?)
        }
        Command::Show(snapshot) => {
            let rpc = |mut client: Client, request| async move { client.describe_collection_snapshot(request).await };
            let response = call(ctx, Route::AnyNode, SnapshotName::from(snapshot), rpc).await?;
            let snapshot = response.snapshot.unwrap_or_default();
            ctx.output.print(&SnapshotDetails { snapshot, partitions: response.partitions, indexes: response.indexes })
        }
        Command::Create { snapshot, description, protect } => {
            let name = snapshot.name.clone();
            let description = description.unwrap_or_default();
            let snapshot = Some(snapshot.into());
            let request = CreateCollectionSnapshotRequest { snapshot, description, protection_seconds: protect };
            let rpc = |mut client: Client, request| async move { client.create_collection_snapshot(request).await };
            call(ctx, Route::Leader, request, rpc).await?;
            ctx.output.print(&DoneReport { kind: "snapshot", name: &name, done: "created" })
        }
        Command::Drop(snapshot) => remove(ctx, snapshot).await,
        Command::Unpin { id } => unpin(ctx, id).await,
        Command::Restore { snapshot, new_name, to_db } => {
            let database = to_db.unwrap_or_else(|| snapshot.scope.db.clone());
            let new_db_name = database.clone();
            let new_collection = new_name.clone();
            let request =
                RestoreCollectionSnapshotRequest { snapshot: Some(snapshot.into()), new_db_name, new_collection };
            let rpc = |mut client: Client, request| async move { client.restore_collection_snapshot(request).await };
            let job = call(ctx, Route::Leader, request, rpc).await?.job_id;
            ctx.output.print(&RestoreReport { job, database, collection: new_name })
        }
        Command::Export { snapshot, to } => {
            let request = ExportCollectionSnapshotRequest { snapshot: Some(snapshot.into()), target: to };
            let rpc = |mut client: Client, request| async move { client.export_collection_snapshot(request).await };
            ctx.output.print(&ExportReport { job: call(ctx, Route::Leader, request, rpc).await?.job_id })
        }
        Command::RestoreBundle { uri, new_name, scope } => {
            let request = RestoreBundleRequest {
                metadata_uri: uri,
                new_db_name: scope.db.clone(),
                new_collection: new_name.clone(),
            };
            let rpc = |mut client: Client, request| async move { client.restore_bundle(request).await };
            let job = call(ctx, Route::Leader, request, rpc).await?.job_id;
            ctx.output.print(&RestoreReport { job, database: scope.db, collection: new_name })
        }
        Command::Jobs(selection) => {
            let rpc = |mut client: Client, request| async move { client.list_restore_jobs(request).await };
            ctx.output.print(&call(ctx, Route::AnyNode, selection.into_filter(None, None), rpc).await?)
        }
    }
}

async fn remove(ctx: &Context, snapshot: SnapshotArgs) -> Result<(), CtlError> {
    let name = one_line(&snapshot.name);
    let collection = one_line(&QualifiedName::new(&snapshot.scope.db, &snapshot.collection).to_string());
    confirm(ctx.yes, &format!("Drop snapshot {name} of collection {collection}?"))?;
    let rpc = |mut client: Client, request| async move { client.drop_collection_snapshot(request).await };
    if !call(ctx, Route::Leader, SnapshotName::from(snapshot), rpc).await?.changed {
        return Err(CtlError::not_found(format!("collection {collection} has no snapshot {name}")));
    }
    ctx.output.print(&DoneReport { kind: "snapshot", name: &name, done: "dropped" })
}

async fn unpin(ctx: &Context, id: i64) -> Result<(), CtlError> {
    confirm(ctx.yes, &format!("End pin {id}? A snapshot whose collection is dropped is removed with its last pin."))?;
    let rpc = |mut client: Client, request| async move { client.unpin_collection_snapshot(request).await };
    if !call(ctx, Route::Leader, UnpinCollectionSnapshotRequest { pin_id: id }, rpc).await?.changed {
        return Err(CtlError::not_found(format!("no client has a pin {id}")));
    }
    ctx.output.print(&DoneReport { kind: "pin", name: &id.to_string(), done: "ended" })
}

impl Report for ListCollectionSnapshotsResponse {
    fn table(&self) -> String {
        let row = |info: &CollectionSnapshot| {
            vec![
                info.database.clone(),
                info.collection.clone(),
                one_line(&info.name),
                info.state.clone(),
                format_time(info.created_ms),
                info.rows.to_string(),
                format_size(info.bytes),
                info.pins.len().to_string(),
            ]
        };
        let header = ["DATABASE", "COLLECTION", "NAME", "STATE", "CREATED", "ROWS", "SIZE", "PINS"];
        with_page_hint(table(&header, self.snapshots.iter().map(row)), &self.next)
    }
}

#[derive(Debug, Serialize)]
struct SnapshotDetails {
    #[serde(flatten)]
    snapshot: CollectionSnapshot,
    partitions: Vec<String>,
    indexes: Vec<String>,
}

impl Report for SnapshotDetails {
    fn table(&self) -> String {
        let info = &self.snapshot;
        let text = format_pairs(&[
            ("name", one_line(&info.name)),
            ("collection", format!("{}.{} ({})", info.database, info.collection, info.collection_id)),
            ("state", info.state.clone()),
            ("description", text_or_dash(&info.description)),
            ("created", format_time(info.created_ms)),
            ("complete until", format_time(info.complete_until_ms)),
            ("protected until", time_or_dash(info.protected_until_ms)),
            ("content", format!("{} rows in {} segments, {}", info.rows, info.segments, format_size(info.bytes))),
            ("partitions", text_or_dash(&self.partitions.join(", "))),
            ("indexes", text_or_dash(&self.indexes.join(", "))),
        ]);
        if info.pins.is_empty() {
            return text;
        }
        let row = |pin: &SnapshotPin| {
            let holder = if pin.of_restore { "job" } else { "client" };
            vec![pin.id.to_string(), holder.to_owned(), time_or_dash(pin.expires_ms)]
        };
        format!("{text}\n\n{}", table(&["PIN", "OF", "EXPIRES"], info.pins.iter().map(row)))
    }
}

#[derive(Debug, Serialize)]
struct RestoreReport {
    job: i64,
    database: String,
    collection: String,
}

impl Report for RestoreReport {
    fn table(&self) -> String {
        let RestoreReport { job, database, collection } = self;
        format!("restore {job} into {database}.{collection} has begun; see `roostctl collection-snapshot jobs`")
    }
}

#[derive(Debug, Serialize)]
struct ExportReport {
    job: i64,
}

impl Report for ExportReport {
    fn table(&self) -> String {
        format!("export {} has begun; see `roostctl collection-snapshot jobs`", self.job)
    }
}

impl Report for ListRestoreJobsResponse {
    fn table(&self) -> String {
        let row = |job: &RestoreJob| {
            vec![
                job.id.to_string(),
                one_line(&job.snapshot),
                time_or_dash(job.at_ms),
                QualifiedName::new(&job.database, &job.collection).to_string(),
                job.state.clone(),
                format!("{} of {}", job.copied_segments, job.segments),
                format_time(job.created_ms),
                text_or_dash(&job.reason),
            ]
        };
        let header = ["ID", "SOURCE", "MOMENT", "INTO", "STATE", "SEGMENTS", "CREATED", "REASON"];
        let restores = with_page_hint(table(&header, self.jobs.iter().map(row)), &self.next);
        if self.exports.is_empty() {
            return restores;
        }
        let row = |job: &ExportJob| {
            vec![
                job.id.to_string(),
                one_line(&job.snapshot),
                QualifiedName::new(&job.database, &job.collection).to_string(),
                job.state.clone(),
                format!("{} of {}", job.copied_files, job.files),
                one_line(&job.metadata_uri),
                text_or_dash(&job.reason),
            ]
        };
        let header = ["EXPORT", "SNAPSHOT", "OF", "STATE", "FILES", "METADATA", "REASON"];
        format!("{restores}\n\n{}", table(&header, self.exports.iter().map(row)))
    }
}
