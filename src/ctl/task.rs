//! `roostctl task list|cancel`.

use std::time::{Duration, UNIX_EPOCH};

use clap::Subcommand;
use serde::Serialize;

use super::confirm::confirm;
use super::data::{Selection, ask, client, continued, present, set, time};
use super::exit::{Failure, one_line};
use super::output::{Done, Report, or_dash, table};
use super::{Context, option};
use roost_core::client::data::{CancelTaskRequest, ListedTask, Task};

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
            let found = ask(context, asked, async |mut data, it| data.list_tasks(it).await).await?;
            let tasks = found.tasks.into_iter().map(Line::from).collect();
            context.output.print(&Lines { tasks, next: present(found.next) })
        }
        Command::Cancel { id } => {
            confirm(context.yes, &format!("Discard what the data node has done for task {id}?"))?;
            let session = context.dialer.with_leader().await?;
            let asked = CancelTaskRequest { id };
            if !session.of(asked, async |channel, it| client(channel).cancel_task(it).await).await?.changed {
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

impl From<ListedTask> for Line {
    fn from(listed: ListedTask) -> Self {
        let Task { id, kind, node, attempt } = listed.task.unwrap_or_default();
        Line {
            id,
            kind,
            database: present(listed.database),
            collection: present(listed.collection),
            collection_id: listed.collection_id,
            segments: listed.segments,
            node: set(node),
            attempt,
            created_ms: set(listed.created_ms),
            started_ms: set(listed.started_ms),
            failures: listed.failures,
            error: present(listed.error),
            waits_for: listed.waits_for,
        }
    }
}

fn age(since_ms: u64) -> String {
    let seconds = (UNIX_EPOCH + Duration::from_millis(since_ms)).elapsed().unwrap_or_default().as_secs();
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        _ => format!("{}h", seconds / 3600),
    }
}

impl Line {
    fn row(&self) -> Vec<String> {
        let segments = match self.segments.as_slice() {
            [first, others @ ..] if !others.is_empty() => format!("{first} and {} more", others.len()),
            segments => or_dash(segments.first().copied()),
        };
        let collection = match (&self.database, &self.collection) {
            (Some(database), Some(name)) => one_line(&format!("{database}.{name}")),
            _ => self.collection_id.to_string(),
        };
        let (age, started) = (or_dash(self.created_ms.map(age)), or_dash(self.started_ms.map(time)));
        // The state ends with the last error.
        vec![self.id.to_string(), self.kind.clone(), collection, segments, age, started, one_line(&self.waits_for)]
    }
}

impl Report for Lines {
    fn table(&self) -> String {
        continued(table(&HEADER, self.tasks.iter().map(Line::row)), self.next.as_deref().unwrap_or_default())
    }
}
