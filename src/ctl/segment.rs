//! `roostctl segment list|show|explain`.

use clap::Subcommand;
use serde::Serialize;

use super::Context;
use super::data::{Causes, Selection, ask, continued, present, set, time};
use super::exit::{Failure, one_line};
use super::output::{Report, facts, or_dash, table};
use roost_core::client::data::{DescribeSegmentRequest, DescribeSegmentResponse, Segment, SegmentIndex, Task};

const LIST_JSON: &str = "\
JSON: {\"segments\": [{\"id\", \"collection_id\", \"partition_id\", \"vchannel\", \"state\", \"level\", \"rows\",
  \"deleted_rows\", \"disk_bytes\", \"memory_bytes\", \"sorted\", \"visible\": searches use its files,
  \"compaction_from\": [id], \"dropped_ms\": or null}], \"next\": value for --after, or null at the end}";
const SHOW_JSON: &str = "\
JSON: as in list, and \"row_files\", \"delete_files\",
  \"indexes\": [{\"index_id\", \"name\": null if dropped, \"type\", \"state\", \"reason\": or null, \"files\",
    \"disk_bytes\"}], \"tasks\": [{\"id\", \"kind\", \"node\": or null, \"attempt\"}]";
const EXPLAIN_JSON: &str =
    "JSON: {\"id\", \"causes\": [{\"lacks\": \"indexed\", \"merged\", \"visible\" or \"deleted\", \"text\"}]}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List segments
    #[command(after_help = LIST_JSON)]
    List {
        #[command(flatten)]
        selection: Selection,
        /// Only those of this partition of the collection: its name or id
        #[arg(long, requires = "collection")]
        partition: Option<String>,
        /// Only those in this state
        #[arg(long, value_parser = ["growing", "sealed", "flushing", "flushed", "dropped", "importing"])]
        state: Option<String>,
    },
    /// Show one segment, its indexes, and its tasks on data nodes
    #[command(after_help = SHOW_JSON)]
    Show { id: i64 },
    /// Explain why a segment is not indexed, merged, visible or deleted
    #[command(after_help = EXPLAIN_JSON)]
    Explain { id: i64 },
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List { selection, partition, state } => {
            let asked = selection.filter(partition, state);
            let rpc = ask(context, asked, |mut data, asked| async move { data.list_segments(asked).await });
            let found = rpc.await?;
            let segments = found.segments.into_iter().map(Line::from).collect();
            context.output.print(&Lines { segments, next: present(found.next) })
        }
        Command::Show { id } => context.output.print(&Shown::from(described(context, id).await?)),
        Command::Explain { id } => {
            let causes = described(context, id).await?.causes.into_iter().map(Into::into).collect();
            context.output.print(&Causes { id, causes })
        }
    }
}

async fn described(context: &Context, id: i64) -> Result<DescribeSegmentResponse, Failure> {
    let asked = DescribeSegmentRequest { id };
    ask(context, asked, |mut data, asked| async move { data.describe_segment(asked).await }).await
}

#[derive(Debug, Serialize)]
struct Lines {
    segments: Vec<Line>,
    next: Option<String>,
}

#[derive(Debug, Serialize)]
struct Line {
    id: i64,
    collection_id: i64,
    partition_id: i64,
    vchannel: String,
    state: String,
    level: String,
    rows: i64,
    deleted_rows: i64,
    disk_bytes: u64,
    memory_bytes: u64,
    sorted: bool,
    visible: bool,
    compaction_from: Vec<i64>,
    dropped_ms: Option<u64>,
}

impl From<Segment> for Line {
    fn from(row: Segment) -> Self {
        Line {
            id: row.id,
            collection_id: row.collection_id,
            partition_id: row.partition_id,
            vchannel: row.vchannel,
            state: row.state,
            level: row.level,
            rows: row.rows,
            deleted_rows: row.deleted_rows,
            disk_bytes: row.disk_bytes,
            memory_bytes: row.memory_bytes,
            sorted: row.sorted,
            visible: row.visible,
            compaction_from: row.compaction_from,
            dropped_ms: set(row.dropped_ms),
        }
    }
}

impl Report for Lines {
    fn table(&self) -> String {
        let row = |line: &Line| {
            let numbers = [line.id, line.collection_id, line.partition_id].map(|id| id.to_string());
            let sizes = [line.rows.to_string(), line.disk_bytes.to_string()];
            let visible = if line.visible { "yes" } else { "no" }.to_owned();
            let state = [line.state.clone(), line.level.clone(), visible];
            [&numbers[..], &state, &sizes].concat()
        };
        let header = ["ID", "COLLECTION", "PARTITION", "STATE", "LEVEL", "VISIBLE", "ROWS", "BYTES"];
        continued(table(&header, self.segments.iter().map(row)), self.next.as_deref())
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    line: Line,
    row_files: u32,
    delete_files: u32,
    indexes: Vec<IndexLine>,
    tasks: Vec<TaskLine>,
}

#[derive(Debug, Serialize)]
struct IndexLine {
    index_id: i64,
    name: Option<String>,
    r#type: String,
    state: String,
    reason: Option<String>,
    files: u32,
    disk_bytes: u64,
}

#[derive(Debug, Serialize)]
struct TaskLine {
    id: i64,
    kind: String,
    node: Option<i64>,
    attempt: i64,
}

impl From<DescribeSegmentResponse> for Shown {
    fn from(found: DescribeSegmentResponse) -> Self {
        let index = |row: SegmentIndex| IndexLine {
            index_id: row.index_id,
            name: present(row.name),
            r#type: row.r#type,
            state: row.state,
            reason: present(row.reason),
            files: row.files,
            disk_bytes: row.disk_bytes,
        };
        let task = |Task { id, kind, node, attempt }| TaskLine { id, kind, node: set(node), attempt };
        Shown {
            line: Line::from(found.segment.unwrap_or_default()),
            row_files: found.row_files,
            delete_files: found.delete_files,
            indexes: found.indexes.into_iter().map(index).collect(),
            tasks: found.tasks.into_iter().map(task).collect(),
        }
    }
}

impl Report for Shown {
    fn table(&self) -> String {
        let line = &self.line;
        let from = line.compaction_from.iter().map(i64::to_string).collect::<Vec<_>>().join(" ");
        let mut text = facts(&[
            ("id", line.id.to_string()),
            ("collection", line.collection_id.to_string()),
            ("partition", line.partition_id.to_string()),
            ("vchannel", line.vchannel.clone()),
            ("state", line.state.clone()),
            ("level", line.level.clone()),
            ("sorted", if line.sorted { "yes" } else { "no" }.to_owned()),
            ("visible", if line.visible { "yes" } else { "no" }.to_owned()),
            ("rows", line.rows.to_string()),
            ("deleted rows", line.deleted_rows.to_string()),
            ("bytes on disk", line.disk_bytes.to_string()),
            ("bytes in memory", line.memory_bytes.to_string()),
            ("files", format!("{} with rows, {} with deletes", self.row_files, self.delete_files)),
            ("made from", or_dash(present(from))),
            ("dropped", or_dash(line.dropped_ms.map(time))),
        ]);
        if !self.indexes.is_empty() {
            let row = |index: &IndexLine| {
                let reason = or_dash(index.reason.as_deref().map(one_line));
                let name = or_dash(index.name.clone());
                vec![name, index.r#type.clone(), index.state.clone(), index.disk_bytes.to_string(), reason]
            };
            let header = ["INDEX", "TYPE", "STATE", "BYTES", "REASON"];
            text = format!("{text}\n\n{}", table(&header, self.indexes.iter().map(row)));
        }
        if !self.tasks.is_empty() {
            let row = |task: &TaskLine| {
                vec![task.id.to_string(), task.kind.clone(), or_dash(task.node), task.attempt.to_string()]
            };
            text = format!("{text}\n\n{}", table(&["TASK", "KIND", "NODE", "ATTEMPT"], self.tasks.iter().map(row)));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment() -> Segment {
        let (state, level) = ("flushed".to_owned(), "L1".to_owned());
        Segment { id: 7, collection_id: 5, partition_id: 6, state, level, rows: 3, visible: true, ..Segment::default() }
    }

    #[test]
    fn a_list_says_how_to_continue() {
        let mut lines = Lines { segments: vec![Line::from(segment())], next: Some("6.7".into()) };
        let rows = "ID  COLLECTION  PARTITION  STATE    LEVEL  VISIBLE  ROWS  BYTES\n\
                    7   5           6          flushed  L1     yes      3     0";
        assert_eq!(lines.table(), format!("{rows}\nmore with --after 6.7"));
        lines.next = None;
        assert_eq!(lines.table(), rows);
    }

    #[test]
    fn one_segment_for_people_and_for_programs() {
        let index =
            SegmentIndex { name: "v".into(), state: "failed".into(), reason: "a\nb".into(), ..Default::default() };
        let found = DescribeSegmentResponse {
            segment: Some(Segment { dropped_ms: 1, ..segment() }),
            indexes: vec![index],
            tasks: vec![Task { id: 9, kind: "sort".into(), node: 0, attempt: 0 }],
            ..DescribeSegmentResponse::default()
        };
        let shown = Shown::from(found);
        let people = shown.table();
        assert!(people.contains("dropped:         1970-01-01T00:00:00.001"), "{people}");
        assert!(people.contains("failed  0      a b"), "{people}");
        assert!(people.ends_with("TASK  KIND  NODE  ATTEMPT\n9     sort  -     0"), "{people}");
        let programs = serde_json::to_value(&shown).unwrap();
        assert_eq!((&programs["id"], &programs["tasks"][0]["node"]), (&7.into(), &serde_json::Value::Null));
    }
}
