//! `roostctl collection history`: shows what has happened to a collection, and the moments to which it can be restored.

use roost_cluster::client::data::restore_collection_request::Moment;
use roost_cluster::client::data::{
    CollectionHistory, CollectionHistoryRequest, HistoryEvent, RestoreCollectionRequest,
};
use roost_state_machine::error::Cause;
use roost_state_machine::state::catalog::name::QualifiedName;
use serde::Serialize;

use crate::alias::DatabaseArg;
use crate::collection_snapshot::{Route, call};
use crate::context::Context;
use crate::data::{format_time, non_empty, non_zero};
use crate::exit::{CtlError, one_line};
use crate::output::{Report, format_pairs, or_dash, table, warn};
use crate::time::format_span;

pub const HELP: &str = "\
Deletes are listed once the streaming nodes have saved them, so the collection is flushed first. A viewer cannot flush.
An upsert counts as a delete. RESTORE TO is the last moment before an event, for `collection restore --at`.

JSON: {\"database\", \"collection\", \"collection_id\", \"window_ms\", \"earliest_ms\", \"latest_ms\",
  \"saved_until_ms\", \"events\": [{\"kind\", \"from_ms\", \"until_ms\", \"rows\", \"detail\": or null,
  \"before_ms\" and \"before\": the same moment as text for --at, or null}]}, the newest first
The kind is created, deleted, imported, truncated, altered, renamed, field dropped, partition dropped, index changed,
dropped or undropped.";

#[derive(Debug, clap::Args)]
pub struct HistoryArgs {
    /// Name, alias or id of the collection; it may be dropped
    name: String,
    /// Do not flush it; the latest deletes may then be missing
    #[arg(long)]
    no_flush: bool,
    #[command(flatten)]
    scope: DatabaseArg,
}

pub async fn run(ctx: &Context, args: HistoryArgs) -> Result<(), CtlError> {
    let request = CollectionHistoryRequest { db_name: args.scope.db, collection: args.name };
    let mut history = describe(ctx, request.clone()).await?;
    if !args.no_flush && history.saved_until_ms < history.latest_ms {
        match flush(ctx, &history).await {
            Ok(()) => {
                let asked_ms = history.latest_ms;
                history = describe(ctx, request).await?;
                if history.saved_until_ms < asked_ms {
                    warn_unflushed(&history, "a streaming node has not saved them in time");
                }
            }
            Err(error) if error.has_cause(Cause::PermissionDenied) => {
                warn_unflushed(&history, "a flush needs the role operator");
            }
            Err(error) => warn_unflushed(&history, &format!("the flush has failed: {error}")),
        }
    }
    ctx.output.print(&History::from(history))
}

async fn describe(ctx: &Context, request: CollectionHistoryRequest) -> Result<CollectionHistory, CtlError> {
    call(ctx, Route::AnyNode, request, async |mut client, req| client.describe_collection_history(req).await).await
}

/// A preview of the present flushes the collection, and changes nothing else.
async fn flush(ctx: &Context, history: &CollectionHistory) -> Result<(), CtlError> {
    let request = RestoreCollectionRequest {
        db_name: history.database.clone(),
        collection: history.collection_id.to_string(),
        moment: Some(Moment::AgoMs(0)),
        ..RestoreCollectionRequest::default()
    };
    call(ctx, Route::Leader, request, async |mut client, req| client.preview_restore(req).await).await.map(drop)
}

fn warn_unflushed(history: &CollectionHistory, reason: &str) {
    warn(&format!("deletes after {} may be missing, because {reason}", format_time(history.saved_until_ms)));
}

#[derive(Debug, Serialize)]
struct History {
    database: String,
    collection: String,
    collection_id: i64,
    window_ms: u64,
    earliest_ms: u64,
    latest_ms: u64,
    saved_until_ms: u64,
    events: Vec<Event>,
}

impl From<CollectionHistory> for History {
    fn from(history: CollectionHistory) -> Self {
        History {
            database: history.database,
            collection: history.collection,
            collection_id: history.collection_id,
            window_ms: history.window_ms,
            earliest_ms: history.earliest_ms,
            latest_ms: history.latest_ms,
            saved_until_ms: history.saved_until_ms,
            events: history.events.into_iter().map(Event::from).collect(),
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Event {
    kind: String,
    from_ms: u64,
    until_ms: u64,
    rows: u64,
    detail: Option<String>,
    before_ms: Option<u64>,
    before: Option<String>,
}

impl From<HistoryEvent> for Event {
    fn from(HistoryEvent { kind, from_ms, until_ms, before_ms, rows, detail }: HistoryEvent) -> Self {
        let before_ms = non_zero(before_ms);
        let before = before_ms.map(format_time);
        Event { kind, from_ms, until_ms, rows, detail: non_empty(detail), before_ms, before }
    }
}

impl Event {
    /// Returns its time and what has happened.
    pub(super) fn cells(&self) -> Vec<String> {
        let seconds = self.until_ms.saturating_sub(self.from_ms) / 1000;
        let rows = non_zero(self.rows).map(|rows| format!("{rows} {}", if rows == 1 { "row" } else { "rows" }));
        let length = non_zero(seconds).map(|seconds| format!("within {seconds} s"));
        let details: Vec<String> = [self.detail.clone(), rows, length].into_iter().flatten().collect();
        let separator = if details.is_empty() { "" } else { ": " };
        vec![format_time(self.from_ms), one_line(&format!("{}{separator}{}", self.kind, details.join(" ")))]
    }
}

impl Report for History {
    fn table(&self) -> String {
        let name = QualifiedName::new(&self.database, &self.collection);
        let facts = format_pairs(&[
            ("collection", format!("{name} (id {})", self.collection_id)),
            ("window", format_span(self.window_ms)),
            ("earliest moment", format_time(self.earliest_ms)),
            ("latest moment", format_time(self.latest_ms)),
            ("deletes listed until", format_time(self.saved_until_ms)),
        ]);
        let row = |event: &Event| event.cells().into_iter().chain([or_dash(event.before.as_ref())]).collect();
        format!("{facts}\n\n{}", table(&["TIME", "EVENT", "RESTORE TO"], self.events.iter().map(row)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_has_the_moment_before_it_unless_there_is_none() {
        let deleted = "deleted".to_owned();
        let burst = HistoryEvent {
            kind: deleted,
            from_ms: 5000,
            until_ms: 7000,
            before_ms: 4999,
            rows: 9,
            ..Default::default()
        };
        let created = HistoryEvent { kind: "created".to_owned(), from_ms: 1000, until_ms: 1000, ..Default::default() };
        let history = History::from(CollectionHistory { events: vec![burst, created], ..Default::default() });
        let rows = "1970-01-01T00:00:05.000Z  deleted: 9 rows within 2 s  1970-01-01T00:00:04.999Z\n\
                    1970-01-01T00:00:01.000Z  created                     -";
        assert!(history.table().ends_with(rows), "{}", history.table());
    }
}
