//! `roostctl index list|show|explain`.

use std::collections::BTreeMap;

use clap::Subcommand;
use serde::Serialize;

use super::Context;
use super::alias::DatabaseArg;
use super::data::{Selection, ask, continued, present};
use super::exit::{Failure, one_line};
use super::output::{Report, facts, or_dash, table};
use roost_core::client::data::{DescribeIndexRequest, DescribeIndexResponse, Index, IndexCause};

const LIST_JSON: &str = "\
JSON: {\"indexes\": [{\"id\", \"name\", \"collection\", \"collection_id\", \"field_id\", \"type\", \"state\", \"rows\",
  \"indexed_rows\", \"segments\", \"indexed_segments\", \"failed_segments\", \"reason\": or null}],
  \"next\": value for --after, or null at the end}";
const SHOW_JSON: &str = "JSON: as in list, and \"params\": {key: value}";
const EXPLAIN_JSON: &str = "\
JSON: {\"id\", \"state\", \"causes\": [{\"text\", \"segments\": count, \"example\": id of a segment}],
  \"partial\": there were too many segments to check all}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List indexes with their progress
    #[command(after_help = LIST_JSON)]
    List {
        #[command(flatten)]
        selection: Selection,
        /// Only those in this state
        #[arg(long, value_parser = ["building", "finished", "failed"])]
        state: Option<String>,
    },
    /// Show one index with its parameters
    #[command(after_help = SHOW_JSON)]
    Show {
        #[command(flatten)]
        named: Named,
    },
    /// Explain why segments lack an index
    #[command(after_help = EXPLAIN_JSON)]
    Explain {
        #[command(flatten)]
        named: Named,
    },
}

/// One index.
#[derive(Debug, clap::Args)]
pub struct Named {
    /// Name, alias or id of the collection
    collection: String,
    /// Name or id of the index
    index: String,
    #[command(flatten)]
    place: DatabaseArg,
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List { selection, state } => {
            let asked = selection.filter(None, state);
            let rpc = ask(context, asked, |mut data, asked| async move { data.list_indexes(asked).await });
            let found = rpc.await?;
            let indexes = found.indexes.into_iter().map(Line::from).collect();
            context.output.print(&Lines { indexes, next: present(found.next) })
        }
        Command::Show { named } => {
            let DescribeIndexResponse { index, params, .. } = described(context, named).await?;
            context.output.print(&Shown { line: Line::from(index.unwrap_or_default()), params })
        }
        Command::Explain { named } => context.output.print(&Explained::from(described(context, named).await?)),
    }
}

async fn described(context: &Context, named: Named) -> Result<DescribeIndexResponse, Failure> {
    let asked = DescribeIndexRequest { db_name: named.place.db, collection: named.collection, index: named.index };
    ask(context, asked, |mut data, asked| async move { data.describe_index(asked).await }).await
}

#[derive(Debug, Serialize)]
struct Lines {
    indexes: Vec<Line>,
    next: Option<String>,
}

#[derive(Debug, Serialize)]
struct Line {
    id: i64,
    name: String,
    collection: String,
    collection_id: i64,
    field_id: i64,
    r#type: String,
    state: String,
    rows: i64,
    indexed_rows: i64,
    segments: i64,
    indexed_segments: i64,
    failed_segments: i64,
    reason: Option<String>,
}

impl From<Index> for Line {
    fn from(row: Index) -> Self {
        Line {
            id: row.id,
            name: row.name,
            collection: row.collection,
            collection_id: row.collection_id,
            field_id: row.field_id,
            r#type: row.r#type,
            state: row.state,
            rows: row.rows,
            indexed_rows: row.indexed_rows,
            segments: row.segments,
            indexed_segments: row.indexed_segments,
            failed_segments: row.failed_segments,
            reason: present(row.reason),
        }
    }
}

impl Report for Lines {
    fn table(&self) -> String {
        let row = |line: &Line| {
            let segments = format!("{}/{}", line.indexed_segments, line.segments);
            let rows = format!("{}/{}", line.indexed_rows, line.rows);
            let (name, collection) = (line.name.clone(), line.collection.clone());
            vec![line.id.to_string(), name, collection, line.r#type.clone(), line.state.clone(), segments, rows]
        };
        let header = ["ID", "NAME", "COLLECTION", "TYPE", "STATE", "SEGMENTS", "ROWS"];
        continued(table(&header, self.indexes.iter().map(row)), self.next.as_deref())
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    line: Line,
    params: BTreeMap<String, String>,
}

impl Report for Shown {
    fn table(&self) -> String {
        let line = &self.line;
        let params = self.params.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>();
        facts(&[
            ("id", line.id.to_string()),
            ("name", line.name.clone()),
            ("collection", format!("{} ({})", line.collection, line.collection_id)),
            ("field", line.field_id.to_string()),
            ("type", line.r#type.clone()),
            ("parameters", one_line(&params.join(" "))),
            ("state", line.state.clone()),
            ("rows", format!("{} of {}", line.indexed_rows, line.rows)),
            ("segments", format!("{} of {}", line.indexed_segments, line.segments)),
            ("failed segments", line.failed_segments.to_string()),
            ("last error", or_dash(line.reason.as_deref().map(one_line))),
        ])
    }
}

#[derive(Debug, Serialize)]
struct Explained {
    id: i64,
    state: String,
    causes: Vec<Group>,
    partial: bool,
}

#[derive(Debug, Serialize)]
struct Group {
    text: String,
    segments: u32,
    example: i64,
}

impl From<DescribeIndexResponse> for Explained {
    fn from(found: DescribeIndexResponse) -> Self {
        let index = found.index.unwrap_or_default();
        let group = |IndexCause { text, segments, example }| Group { text, segments, example };
        let causes = found.causes.into_iter().map(group).collect();
        Explained { id: index.id, state: index.state, causes, partial: found.partial }
    }
}

impl Report for Explained {
    fn table(&self) -> String {
        let line = |Group { text, segments, example }: &Group| match segments {
            1 => format!("segment {example}: {}", one_line(text)),
            _ => format!("{segments} segments, such as {example}: {}", one_line(text)),
        };
        let mut lines: Vec<String> = self.causes.iter().map(line).collect();
        if self.partial {
            lines.push("there are more segments or causes than were checked".to_owned());
        } else if lines.is_empty() {
            lines.push("every flushed segment has the index".to_owned());
        }
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_counted() {
        let cause = |segments, example| IndexCause { text: "no data node".into(), segments, example };
        let mut found = DescribeIndexResponse { causes: vec![cause(3, 7), cause(1, 8)], ..Default::default() };
        let people = Explained::from(found.clone()).table();
        assert_eq!(people, "3 segments, such as 7: no data node\nsegment 8: no data node");
        found.causes.clear();
        assert_eq!(Explained::from(found.clone()).table(), "every flushed segment has the index");
        found.partial = true;
        assert!(Explained::from(found).table().contains("more segments"));
    }

    #[test]
    fn progress_is_a_fraction() {
        let index = Index { id: 4, name: "v".into(), segments: 3, indexed_segments: 1, ..Index::default() };
        let lines = Lines { indexes: vec![Line::from(index)], next: None };
        assert!(lines.table().contains("1/3"), "{}", lines.table());
    }
}
