//! `roostctl segment list|show|explain`.

use clap::Subcommand;
use serde::Serialize;

use super::data::{Causes, Selection, ask, continued, present, set, text_or_dash, time_or_dash};
use super::exit::Failure;
use super::output::{Report, facts, or_dash, table};
use super::{Context, option};
use roost_core::client::data::{
    DescribeSegmentRequest, DescribeSegmentResponse, ListSegmentsResponse, Segment, SegmentIndex, Task,
};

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
        #[arg(long, ignore_case = true)]
        #[arg(value_parser = option::word(&["growing", "sealed", "flushing", "flushed", "dropped", "importing"]))]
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
            let rpc = ask(context, asked, async |mut data, it| data.list_segments(it).await);
            context.output.print(&rpc.await?)
        }
        Command::Show { id } => context.output.print(&Shown::from(described(context, id).await?)),
        Command::Explain { id } => context.output.print(&Causes { id, causes: described(context, id).await?.causes }),
    }
}

async fn described(context: &Context, id: i64) -> Result<DescribeSegmentResponse, Failure> {
    let asked = DescribeSegmentRequest { id };
    ask(context, asked, async |mut data, it| data.describe_segment(it).await).await
}

impl Report for ListSegmentsResponse {
    fn table(&self) -> String {
        let row = |line: &Segment| {
            let numbers = [line.id, line.collection_id, line.partition_id].map(|id| id.to_string());
            let sizes = [line.rows.to_string(), line.disk_bytes.to_string()];
            let visible = if line.visible { "yes" } else { "no" }.to_owned();
            let state = [line.state.clone(), line.level.clone(), visible];
            [&numbers[..], &state, &sizes].concat()
        };
        let header = ["ID", "COLLECTION", "PARTITION", "STATE", "LEVEL", "VISIBLE", "ROWS", "BYTES"];
        continued(table(&header, self.segments.iter().map(row)), &self.next)
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    segment: Segment,
    row_files: u32,
    delete_files: u32,
    indexes: Vec<SegmentIndex>,
    tasks: Vec<Task>,
}

impl From<DescribeSegmentResponse> for Shown {
    fn from(found: DescribeSegmentResponse) -> Self {
        let DescribeSegmentResponse { segment, row_files, delete_files, indexes, tasks, .. } = found;
        Shown { segment: segment.unwrap_or_default(), row_files, delete_files, indexes, tasks }
    }
}

impl Report for Shown {
    fn table(&self) -> String {
        let line = &self.segment;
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
            ("dropped", time_or_dash(line.dropped_ms)),
        ]);
        if !self.indexes.is_empty() {
            let row = |index: &SegmentIndex| {
                let reason = text_or_dash(&index.reason);
                let name = text_or_dash(&index.name);
                vec![name, index.r#type.clone(), index.state.clone(), index.disk_bytes.to_string(), reason]
            };
            let header = ["INDEX", "TYPE", "STATE", "BYTES", "REASON"];
            text = format!("{text}\n\n{}", table(&header, self.indexes.iter().map(row)));
        }
        if !self.tasks.is_empty() {
            let row = |task: &Task| {
                vec![task.id.to_string(), task.kind.clone(), or_dash(set(task.node)), task.attempt.to_string()]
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
        let mut lines = ListSegmentsResponse { segments: vec![segment()], next: "6.7".into() };
        let rows = "ID  COLLECTION  PARTITION  STATE    LEVEL  VISIBLE  ROWS  BYTES\n\
                    7   5           6          flushed  L1     yes      3     0";
        assert_eq!(lines.table(), format!("{rows}\nmore with --after 6.7"));
        lines.next.clear();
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

    #[test]
    fn the_json_has_the_released_form() {
        let found = DescribeSegmentResponse {
            segment: Some(segment()),
            indexes: vec![SegmentIndex::default()],
            tasks: vec![Task::default()],
            ..DescribeSegmentResponse::default()
        };
        let expected = concat!(
            r#"{"id":7,"collection_id":5,"partition_id":6,"vchannel":"","state":"flushed","level":"L1","rows":3,"#,
            r#""deleted_rows":0,"disk_bytes":0,"memory_bytes":0,"sorted":false,"visible":true,"compaction_from":[],"#,
            r#""dropped_ms":null,"row_files":0,"delete_files":0,"indexes":[{"index_id":0,"name":null,"type":"","#,
            r#""state":"","reason":null,"files":0,"disk_bytes":0}],"tasks":[{"id":0,"kind":"","node":null,"#,
            r#""attempt":0}]}"#,
        );
        assert_eq!(serde_json::to_string(&Shown::from(found)).unwrap(), expected);
        let expected = r#"{"segments":[],"next":null}"#;
        assert_eq!(serde_json::to_string(&ListSegmentsResponse::default()).unwrap(), expected);
    }
}
