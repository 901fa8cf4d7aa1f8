//! `roostctl task list|cancel`.

use clap::Subcommand;
use serde::Serialize;

use super::confirm::confirm;
use super::data::{Selection, ask, client, continued, present, set, time};
use super::exit::{Failure, one_line};
use super::output::{Done, Report, or_dash, table};
use super::{Context, option};
use roost_core::client::data::{CancelTaskRequest, ListedTask, Task};

const LIST_JSON: &str = "\
JSON: {\"tasks\": [{\"id\", \"kind\", \"collection_id\", \"segments\": [id], \"node\": or null, \"attempt\",
  \"started_ms\": or null, \"waits_for\"}], \"next\": value for --after, or null at the end}";
const CANCEL_JSON: &str = "JSON: {\"kind\": \"task\", \"name\", \"done\"}";
const HEADER: [&str; 6] = ["ID", "KIND", "COLLECTION", "SEGMENTS", "STARTED", "STATE"];

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List sorts, index builds, statistics and compactions, the running ones first
    #[command(after_help = LIST_JSON)]
    List {
        #[command(flatten)]
        selection: Selection,
        /// Only those of this partition of the collection: its name or id
        #[arg(long, requires = "collection")]
        partition: Option<String>,
        /// Only those in this state
        #[arg(long, ignore_case = true, value_parser = option::word(&["waiting", "running"]))]
        state: Option<String>,
    },
    /// Take a task from its data node; a compaction fails, and any other task begins again
    #[command(after_help = CANCEL_JSON)]
    Cancel { id: i64 },
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List { selection, partition, state } => {
            let asked = selection.filter(partition, state);
            let found = ask(context, asked, |mut data, asked| async move { data.list_tasks(asked).await }).await?;
            let tasks = found.tasks.into_iter().map(Line::from).collect();
            context.output.print(&Lines { tasks, next: present(found.next) })
        }
        Command::Cancel { id } => {
            confirm(context.yes, &format!("Discard what the data node has done for task {id}?"))?;
            let session = context.dialer.with_leader().await?;
            let asked = CancelTaskRequest { id };
            let rpc = session.of(asked, |channel, request| async move { client(channel).cancel_task(request).await });
            if !rpc.await?.changed {
                return Err(Failure::Failed(format!("task {id} was not cancelled, because it is not running")));
            }
            context.output.print(&Done { kind: "task", name: &id.to_string(), done: "cancelled" })
        }
    }
}

#[derive(Debug, Serialize)]
struct Lines {
    tasks: Vec<Line>,
    next: Option<String>,
}

#[derive(Debug, Serialize)]
struct Line {
    id: i64,
    kind: String,
    collection_id: i64,
    segments: Vec<i64>,
    node: Option<i64>,
    attempt: i64,
    started_ms: Option<u64>,
    waits_for: String,
}

impl From<ListedTask> for Line {
    fn from(listed: ListedTask) -> Self {
        let ListedTask { task, collection_id, segments, started_ms, waits_for } = listed;
        let Task { id, kind, node, attempt } = task.unwrap_or_default();
        Line { id, kind, collection_id, segments, node: set(node), attempt, started_ms: set(started_ms), waits_for }
    }
}

impl Line {
    fn row(&self) -> Vec<String> {
        let segments = match self.segments.as_slice() {
            [first, others @ ..] if !others.is_empty() => format!("{first} and {} more", others.len()),
            segments => or_dash(segments.first().copied()),
        };
        let (id, collection) = (self.id.to_string(), self.collection_id.to_string());
        let started = or_dash(self.started_ms.map(time));
        vec![id, self.kind.clone(), collection, segments, started, one_line(&self.waits_for)]
    }
}

impl Report for Lines {
    fn table(&self) -> String {
        continued(table(&HEADER, self.tasks.iter().map(Line::row)), self.next.as_deref().unwrap_or_default())
    }
}
