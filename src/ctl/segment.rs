//! `roostctl segment list|show|explain`: inspects segments and explains what they are waiting for.

use clap::Subcommand;
use roost_cluster::client::data::{
    DescribeSegmentRequest, DescribeSegmentResponse, ListSegmentsResponse, Segment, SegmentIndex, Task,
};
use serde::Serialize;

use super::context::Context;
use super::data::{ListArgs, WaitCauses, call_data, non_empty, non_zero, text_or_dash, time_or_dash, with_page_hint};
use super::exit::CtlError;
use super::option;
use super::output::{Report, format_pairs, or_dash, table};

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
        selection: ListArgs,
        /// Only those of this partition of the collection: its name or id
        #[arg(long, requires = "collection")]
        partition: Option<String>,
        /// Only those in this state
        #[arg(long, ignore_case = true)]
        #[arg(value_parser = option::one_of(&["growing", "sealed", "flushing", "flushed", "dropped", "importing"]))]
        state: Option<String>,
    },
    /// Show one segment, its indexes, and its tasks on data nodes
    #[command(after_help = SHOW_JSON)]
    Show { id: i64 },
    /// Explain why a segment is not indexed, merged, visible or deleted
    #[command(after_help = EXPLAIN_JSON)]
    Explain { id: i64 },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List { selection, partition, state } => {
            let request = selection.into_filter(partition, state);
            let rpc = call_data(ctx, request, async |mut data, req| data.list_segments(req).await);
            ctx.output.print(&rpc.await?)
        }
        Command::Show { id } => ctx.output.print(&SegmentDetails::from(describe(ctx, id).await?)),
        Command::Explain { id } => ctx.output.print(&WaitCauses { id, causes: describe(ctx, id).await?.causes }),
    }
}

async fn describe(ctx: &Context, id: i64) -> Result<DescribeSegmentResponse, CtlError> {
    let request = DescribeSegmentRequest { id };
    call_data(ctx, request, async |mut data, req| data.describe_segment(req).await).await
}

impl Report for ListSegmentsResponse {
    fn table(&self) -> String {
        let row = |segment: &Segment| {
            let numbers = [segment.id, segment.collection_id, segment.partition_id].map(|id| id.to_string());
            let sizes = [segment.rows.to_string(), segment.disk_bytes.to_string()];
            let visible = if segment.visible { "yes" } else { "no" }.to_owned();
            let state = [segment.state.clone(), segment.level.clone(), visible];
            [&numbers[..], &state, &sizes].concat()
        };
        let header = ["ID", "COLLECTION", "PARTITION", "STATE", "LEVEL", "VISIBLE", "ROWS", "BYTES"];
        with_page_hint(table(&header, self.segments.iter().map(row)), &self.next)
    }
}

#[derive(Debug, Serialize)]
struct SegmentDetails {
    #[serde(flatten)]
    segment: Segment,
    row_files: u32,
    delete_files: u32,
    indexes: Vec<SegmentIndex>,
    tasks: Vec<Task>,
}

impl From<DescribeSegmentResponse> for SegmentDetails {
    fn from(response: DescribeSegmentResponse) -> Self {
        let DescribeSegmentResponse { segment, row_files, delete_files, indexes, tasks, .. } = response;
        SegmentDetails { segment: segment.unwrap_or_default(), row_files, delete_files, indexes, tasks }
    }
}

impl Report for SegmentDetails {
    fn table(&self) -> String {
        let segment = &self.segment;
        let from = segment.compaction_from.iter().map(i64::to_string).collect::<Vec<_>>().join(" ");
        let mut text = format_pairs(&[
            ("id", segment.id.to_string()),
            ("collection", segment.collection_id.to_string()),
            ("partition", segment.partition_id.to_string()),
            ("vchannel", segment.vchannel.clone()),
            ("state", segment.state.clone()),
            ("level", segment.level.clone()),
            ("sorted", if segment.sorted { "yes" } else { "no" }.to_owned()),
            ("visible", if segment.visible { "yes" } else { "no" }.to_owned()),
            ("rows", segment.rows.to_string()),
            ("deleted rows", segment.deleted_rows.to_string()),
            ("bytes on disk", segment.disk_bytes.to_string()),
            ("bytes in memory", segment.memory_bytes.to_string()),
            ("files", format!("{} with rows, {} with deletes", self.row_files, self.delete_files)),
            ("made from", or_dash(non_empty(from))),
            ("dropped", time_or_dash(segment.dropped_ms)),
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
                vec![task.id.to_string(), task.kind.clone(), or_dash(non_zero(task.node)), task.attempt.to_string()]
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
        let state = "flushed".to_owned();
        let level = "L1".to_owned();
        Segment { id: 7, collection_id: 5, partition_id: 6, state, level, rows: 3, visible: true, ..Segment::default() }
    }

    #[test]
    fn a_list_says_how_to_continue() {
        let mut list = ListSegmentsResponse { segments: vec![segment()], next: "6.7".into() };
        let rows = "ID  COLLECTION  PARTITION  STATE    LEVEL  VISIBLE  ROWS  BYTES\n\
                    7   5           6          flushed  L1     yes      3     0";
        assert_eq!(list.table(), format!("{rows}\nmore with --after 6.7"));
        list.next.clear();
        assert_eq!(list.table(), rows);
    }

    #[test]
    fn one_segment_for_people_and_for_programs() {
        let index =
            SegmentIndex { name: "v".into(), state: "failed".into(), reason: "a\nb".into(), ..Default::default() };
        let response = DescribeSegmentResponse {
            segment: Some(Segment { dropped_ms: 1, ..segment() }),
            indexes: vec![index],
            tasks: vec![Task { id: 9, kind: "sort".into(), node: 0, attempt: 0 }],
            ..DescribeSegmentResponse::default()
        };
        let details = SegmentDetails::from(response);
        let people = details.table();
        assert!(people.contains("dropped:         1970-01-01T00:00:00.001"), "{people}");
        assert!(people.contains("failed  0      a b"), "{people}");
        assert!(people.ends_with("TASK  KIND  NODE  ATTEMPT\n9     sort  -     0"), "{people}");
        let programs = serde_json::to_value(&details).unwrap();
        assert_eq!((&programs["id"], &programs["tasks"][0]["node"]), (&7.into(), &serde_json::Value::Null));
    }

    #[test]
    fn the_json_format_is_stable() {
        let response = DescribeSegmentResponse {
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
        assert_eq!(serde_json::to_string(&SegmentDetails::from(response)).unwrap(), expected);
        let expected = r#"{"segments":[],"next":null}"#;
        assert_eq!(serde_json::to_string(&ListSegmentsResponse::default()).unwrap(), expected);
    }
}
