//! `roostctl collection dropped|undrop`: lists dropped collections that are still recoverable, and restores them.

use roost_cluster::client::data::{DroppedCollection, ListDroppedCollectionsRequest, UndropCollectionRequest};
use roost_state_machine::state::catalog::name::QualifiedName;
use serde::Serialize;

use super::alias::DatabaseArg;
use super::context::Context;
use super::data::{call_data, client, format_time, non_empty};
use super::exit::{CtlError, one_line};
use super::output::{Report, table};

pub const LIST_JSON: &str = "\
JSON: {\"collections\": [{\"name\", \"id\", \"state\", \"dropped_ms\", \"kept_until_ms\", \"segments\", \"rows\",
  \"failure\": or null}]}
The state is flushing, kept, incomplete (its last writes could not be saved) or returning.
After the time, a collection stays until garbage collection takes its first segment.
The rows include deleted ones.";
pub const UNDROP_HELP: &str = "\
Schema, properties, partitions, indexes, and all acknowledged writes come back. The load and the grants do not.

JSON: {\"name\", \"id\", \"done\": bool, \"not_restored\": [text]}";

const NOT_RESTORED: [&str; 2] = ["the load", "grants"];

#[derive(Debug, clap::Args)]
pub struct UndropArgs {
    /// Name of the collection when it was dropped
    #[arg(required_unless_present = "id")]
    name: Option<String>,
    /// Id of the collection (see `collection dropped`), if several were dropped under one name
    #[arg(long, conflicts_with = "name")]
    id: Option<i64>,
    /// Give it another name
    #[arg(long = "as", value_name = "NEW_NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    new_name: Option<String>,
    /// Do not look for its files in the object store; it cannot be loaded if one is missing
    #[arg(long)]
    skip_file_check: bool,
    /// Bring it back although its drop could not save its last inserts and deletes
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    scope: DatabaseArg,
}

pub async fn list(ctx: &Context, db_name: String) -> Result<(), CtlError> {
    let mut collections = Vec::new();
    let mut after = None;
    loop {
        let request = ListDroppedCollectionsRequest { db_name: db_name.clone(), after };
        let page = call_data(ctx, request, async |mut client, req| client.list_dropped_collections(req).await).await?;
        collections.extend(page.collections.into_iter().map(DroppedView::from));
        after = page.next;
        if after.is_none() {
            collections.sort_by_key(|entry: &DroppedView| entry.dropped_ms);
            return ctx.output.print(&DroppedList { collections });
        }
    }
}

pub async fn undrop(ctx: &Context, args: UndropArgs) -> Result<(), CtlError> {
    let request = UndropCollectionRequest {
        db_name: args.scope.db.clone(),
        name: args.name.unwrap_or_default(),
        id: args.id,
        new_name: args.new_name.unwrap_or_default(),
        skip_file_check: args.skip_file_check,
        allow_incomplete: args.allow_incomplete,
    };
    let session = ctx.dialer.with_leader().await?;
    let resp = session.call(request, async |channel, req| client(channel).undrop_collection(req).await).await?;
    ctx.output.print(&UndropReport {
        database: args.scope.db,
        name: resp.name,
        id: resp.id,
        done: resp.done,
        not_restored: NOT_RESTORED,
    })
}

#[derive(Debug, Serialize)]
struct DroppedList {
    collections: Vec<DroppedView>,
}

#[derive(Debug, Serialize)]
struct DroppedView {
    name: String,
    id: i64,
    state: &'static str,
    dropped_ms: u64,
    kept_until_ms: u64,
    segments: i64,
    rows: i64,
    failure: Option<String>,
}

impl From<DroppedCollection> for DroppedView {
    fn from(row: DroppedCollection) -> Self {
        let state = match row {
            DroppedCollection { returning: true, .. } => "returning",
            DroppedCollection { flushing: true, .. } => "flushing",
            DroppedCollection { incomplete: true, .. } => "incomplete",
            _ => "kept",
        };
        let DroppedCollection { id, name, dropped_ms, kept_until_ms, segments, rows, failure, .. } = row;
        DroppedView { name, id, state, dropped_ms, kept_until_ms, segments, rows, failure: non_empty(failure) }
    }
}

impl Report for DroppedList {
    fn table(&self) -> String {
        let row = |entry: &DroppedView| {
            vec![
                entry.name.clone(),
                entry.id.to_string(),
                entry.state.to_owned(),
                format_time(entry.dropped_ms),
                format_time(entry.kept_until_ms),
                entry.segments.to_string(),
                entry.rows.to_string(),
            ]
        };
        let header = ["NAME", "ID", "STATE", "DROPPED", "KEPT UNTIL", "SEGMENTS", "ROWS"];
        let mut lines = vec![table(&header, self.collections.iter().map(row))];
        for entry in &self.collections {
            let line = |reason: &String| format!("the last undrop of {} failed: {}", entry.id, one_line(reason));
            lines.extend(entry.failure.as_ref().map(line));
        }
        lines.join("\n")
    }
}

#[derive(Debug, Serialize)]
struct UndropReport {
    #[serde(skip)]
    database: String,
    name: String,
    id: i64,
    done: bool,
    not_restored: [&'static str; 2],
}

impl Report for UndropReport {
    fn table(&self) -> String {
        let state = if self.done { "is back" } else { "is returning; see `roostctl collection dropped`" };
        let name = QualifiedName::new(&self.database, &self.name);
        format!("collection {name} (id {}) {state}\nnot restored: {}", self.id, self.not_restored.join(", "))
    }
}
