//! `roostctl collection dropped|undrop`.

use serde::Serialize;

use super::Context;
use super::alias::DatabaseArg;
use super::data::{ask, client, present, time};
use super::exit::{Failure, one_line};
use super::output::{Report, table};
use roost_core::client::data::{DroppedCollection, ListDroppedCollectionsRequest, UndropCollectionRequest};

pub const LIST_JSON: &str = "\
JSON: {\"collections\": [{\"name\", \"id\", \"state\", \"dropped_ms\", \"kept_until_ms\", \"segments\", \"rows\",
  \"failure\": or null}]}
The state is kept or returning. After the time, a collection stays until garbage collection takes its first segment.
The rows include deleted ones.";
pub const UNDROP_HELP: &str = "\
Schema, properties, partitions, indexes, and flushed rows and deletes come back. Writes that were not flushed do not,
and neither do the load and the grants.

JSON: {\"name\", \"id\", \"done\": bool, \"not_restored\": [text]}";

const NOT_RESTORED: [&str; 3] = ["unflushed inserts and deletes", "the load", "grants"];

#[derive(Debug, clap::Args)]
pub struct Undrop {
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
    #[command(flatten)]
    place: DatabaseArg,
}

pub async fn list(context: &Context, db_name: String) -> Result<(), Failure> {
    let (mut collections, mut after) = (Vec::new(), None);
    loop {
        let request = ListDroppedCollectionsRequest { db_name: db_name.clone(), after };
        let page = ask(context, request, async |mut client, it| client.list_dropped_collections(it).await).await?;
        collections.extend(page.collections.into_iter().map(Entry::from));
        after = page.next;
        if after.is_none() {
            collections.sort_by_key(|entry: &Entry| entry.dropped_ms);
            return context.output.print(&Dropped { collections });
        }
    }
}

pub async fn undrop(context: &Context, asked: Undrop) -> Result<(), Failure> {
    let request = UndropCollectionRequest {
        db_name: asked.place.db,
        name: asked.name.unwrap_or_default(),
        id: asked.id,
        new_name: asked.new_name.unwrap_or_default(),
        skip_file_check: asked.skip_file_check,
    };
    let session = context.dialer.with_leader().await?;
    let answer = session.of(request, async |channel, it| client(channel).undrop_collection(it).await).await?;
    context.output.print(&Undropped { name: answer.name, id: answer.id, done: answer.done, not_restored: NOT_RESTORED })
}

#[derive(Debug, Serialize)]
struct Dropped {
    collections: Vec<Entry>,
}

#[derive(Debug, Serialize)]
struct Entry {
    name: String,
    id: i64,
    state: &'static str,
    dropped_ms: u64,
    kept_until_ms: u64,
    segments: i64,
    rows: i64,
    failure: Option<String>,
}

impl From<DroppedCollection> for Entry {
    fn from(row: DroppedCollection) -> Self {
        let DroppedCollection { id, name, returning, dropped_ms, kept_until_ms, segments, rows, failure } = row;
        let state = if returning { "returning" } else { "kept" };
        Entry { name, id, state, dropped_ms, kept_until_ms, segments, rows, failure: present(failure) }
    }
}

impl Report for Dropped {
    fn table(&self) -> String {
        let row = |entry: &Entry| {
            vec![
                entry.name.clone(),
                entry.id.to_string(),
                entry.state.to_owned(),
                time(entry.dropped_ms),
                time(entry.kept_until_ms),
                entry.segments.to_string(),
                entry.rows.to_string(),
            ]
        };
        let header = ["NAME", "ID", "STATE", "DROPPED", "KEPT UNTIL", "SEGMENTS", "ROWS"];
        let mut lines = vec![table(&header, self.collections.iter().map(row))];
        for entry in &self.collections {
            let failed = |why: &String| format!("the last undrop of {} failed: {}", entry.id, one_line(why));
            lines.extend(entry.failure.as_ref().map(failed));
        }
        lines.join("\n")
    }
}

#[derive(Debug, Serialize)]
struct Undropped {
    name: String,
    id: i64,
    done: bool,
    not_restored: [&'static str; 3],
}

impl Report for Undropped {
    fn table(&self) -> String {
        let state = if self.done { "is back" } else { "is returning; see `roostctl collection dropped`" };
        format!("collection {} (id {}) {state}\nnot restored: {}", self.name, self.id, self.not_restored.join(", "))
    }
}
