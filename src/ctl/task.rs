//! `roostctl task list|cancel`: lists and cancels the tasks that run on data nodes.

use std::time::{Duration, UNIX_EPOCH};

use clap::Subcommand;
use roost_cluster::client::data::{CancelTaskRequest, ListedTask, Task};
use roost_state_machine::error::Cause;
use roost_state_machine::state::catalog::name::QualifiedName;
use serde::Serialize;

use super::confirm::confirm;
use super::context::Context;
use super::data::{ListArgs, call_data, client, format_time, non_empty, non_zero, with_page_hint};
use super::exit::{CtlError, one_line};
use super::option;
use super::output::{DoneReport, Report, or_dash, table};

const LIST_JSON: &str = "\
JSON: {\"tasks\": [{\"id\", \"kind\", \"database\": null if dropped, \"collection\": the same, \"collection_id\",
  \"segments\": [id], \"node\": or null, \"attempt\", \"created_ms\": or null, \"started_ms\": or null, \"failures\",
  \"error\": or null, \"waits_for\"}], \"next\": value for --after, or null at the end}";
const CANCEL_JSON: &str = "JSON: {\"kind\": \"task\", \"name\", \"done\"}";
const HEADER: [&str; 7] = ["ID", "KIND", "COLLECTION", "SEGMENTS", "AGE", "STARTED", "STATE"];

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List sorts, index builds, statistics and compactions, the running ones first
    #[command(after_help = LIST_JSON)]
    List {
        #[command(flatten)]
        selection: ListArgs,
        /// Only those of this partition of the collection: its name or id
        #[arg(long, requires = "collection")]
        partition: Option<String>,
        /// Only those in this state
        #[arg(long, ignore_case = true, value_parser = option::one_of(&["waiting", "running"]))]
        state: Option<String>,
    },
    /// Take a task from its data node; a compaction fails, and any other task begins again
    #[command(after_help = CANCEL_JSON)]
    Cancel { id: i64 },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List { selection, partition, state } => {
            let request = selection.into_filter(partition, state);
            let response = call_data(ctx, request, async |mut data, req| data.list_tasks(req).await).await?;
            let tasks = response.tasks.into_iter().map(TaskView::from).collect();
            ctx.output.print(&TaskList { tasks, next: non_empty(response.next) })
        }
        Command::Cancel { id } => {
            confirm(ctx.yes, &format!("Discard what the data node has done for task {id}?"))?;
            let session = ctx.dialer.with_leader().await?;
            let request = CancelTaskRequest { id };
            if !session.call(request, async |channel, req| client(channel).cancel_task(req).await).await?.changed {
                return Err(CtlError::Rejected(
                    Cause::FailedPrecondition,
                    format!("task {id} was not cancelled, because it is not running"),
                ));
            }
            ctx.output.print(&DoneReport { kind: "task", name: &id.to_string(), done: "cancelled" })
        }
    }
}

#[derive(Debug, Serialize)]
struct TaskList {
    tasks: Vec<TaskView>,
    next: Option<String>,
}

#[derive(Debug, Serialize)]
struct TaskView {
    id: i64,
    kind: String,
    database: Option<String>,
    collection: Option<String>,
    collection_id: i64,
    segments: Vec<i64>,
    node: Option<i64>,
    attempt: i64,
    created_ms: Option<u64>,
    started_ms: Option<u64>,
    failures: u32,
    error: Option<String>,
    waits_for: String,
}

impl From<ListedTask> for TaskView {
    fn from(info: ListedTask) -> Self {
        let Task { id, kind, node, attempt } = info.task.unwrap_or_default();
        TaskView {
            id,
            kind,
            database: non_empty(info.database),
            collection: non_empty(info.collection),
            collection_id: info.collection_id,
            segments: info.segments,
            node: non_zero(node),
            attempt,
            created_ms: non_zero(info.created_ms),
            started_ms: non_zero(info.started_ms),
            failures: info.failures,
            error: non_empty(info.error),
            waits_for: info.waits_for,
        }
    }
}

fn format_age(since_ms: u64) -> String {
    let seconds = (UNIX_EPOCH + Duration::from_millis(since_ms)).elapsed().unwrap_or_default().as_secs();
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        _ => format!("{}h", seconds / 3600),
    }
}

impl TaskView {
    fn row(&self) -> Vec<String> {
        let segments = match self.segments.as_slice() {
            [first, others @ ..] if !others.is_empty() => format!("{first} and {} more", others.len()),
            segments => or_dash(segments.first().copied()),
        };
        let collection = match (&self.database, &self.collection) {
            (Some(database), Some(name)) => one_line(&QualifiedName::new(database, name).to_string()),
            _ => self.collection_id.to_string(),
        };
        let age = or_dash(self.created_ms.map(format_age));
        let started = or_dash(self.started_ms.map(format_time));
        // There is no error column, because `waits_for` already ends with the last error.
        vec![self.id.to_string(), self.kind.clone(), collection, segments, age, started, one_line(&self.waits_for)]
    }
}

impl Report for TaskList {
    fn table(&self) -> String {
        with_page_hint(table(&HEADER, self.tasks.iter().map(TaskView::row)), self.next.as_deref().unwrap_or_default())
    }
}
