//! `roostctl index list|show|explain`.

use std::collections::BTreeMap;

use clap::Subcommand;
use serde::Serialize;

use super::alias::DatabaseArg;
use super::data::{Selection, ask, continued, text_or_dash};
use super::exit::{Failure, one_line};
use super::output::{Report, facts, table};
use super::{Context, option};
use roost_core::client::data::{DescribeIndexRequest, DescribeIndexResponse, Index, IndexCause, ListIndexesResponse};

const LIST_JSON: &str = "\
JSON: {\"indexes\": [{\"id\", \"name\", \"database\", \"collection\", \"collection_id\", \"field_id\", \"type\",
  \"state\", \"rows\", \"indexed_rows\", \"segments\", \"indexed_segments\", \"failed_segments\", \"reason\": or null}],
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
        #[arg(long, ignore_case = true, value_parser = option::word(&["building", "finished", "failed"]))]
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
            let rpc = ask(context, asked, async |mut data, it| data.list_indexes(it).await);
            context.output.print(&rpc.await?)
        }
        Command::Show { named } => {
            let DescribeIndexResponse { index, params, .. } = described(context, named).await?;
            context.output.print(&Shown { index: index.unwrap_or_default(), params })
        }
        Command::Explain { named } => context.output.print(&Explained::from(described(context, named).await?)),
    }
}

async fn described(context: &Context, named: Named) -> Result<DescribeIndexResponse, Failure> {
    let asked = DescribeIndexRequest { db_name: named.place.db, collection: named.collection, index: named.index };
    ask(context, asked, async |mut data, it| data.describe_index(it).await).await
}

impl Report for ListIndexesResponse {
    fn table(&self) -> String {
        let row = |line: &Index| {
            let segments = format!("{}/{}", line.indexed_segments, line.segments);
            let rows = format!("{}/{}", line.indexed_rows, line.rows);
            let (name, collection) = (line.name.clone(), line.collection.clone());
            vec![line.id.to_string(), name, collection, line.r#type.clone(), line.state.clone(), segments, rows]
        };
        let header = ["ID", "NAME", "COLLECTION", "TYPE", "STATE", "SEGMENTS", "ROWS"];
        continued(table(&header, self.indexes.iter().map(row)), &self.next)
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    index: Index,
    params: BTreeMap<String, String>,
}

impl Report for Shown {
    fn table(&self) -> String {
        let line = &self.index;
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
            ("last error", text_or_dash(&line.reason)),
        ])
    }
}

#[derive(Debug, Serialize)]
struct Explained {
    id: i64,
    state: String,
    causes: Vec<IndexCause>,
    partial: bool,
}

impl From<DescribeIndexResponse> for Explained {
    fn from(found: DescribeIndexResponse) -> Self {
        let index = found.index.unwrap_or_default();
        Explained { id: index.id, state: index.state, causes: found.causes, partial: found.partial }
    }
}

impl Report for Explained {
    fn table(&self) -> String {
        let line = |IndexCause { text, segments, example }: &IndexCause| match segments {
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
        let lines = ListIndexesResponse { indexes: vec![index], next: String::new() };
        assert!(lines.table().contains("1/3"), "{}", lines.table());
    }

    #[test]
    fn the_json_has_the_released_form() {
        let list = ListIndexesResponse { indexes: vec![Index::default()], next: String::new() };
        let expected = concat!(
            r#"{"indexes":[{"id":0,"name":"","database":"","collection":"","collection_id":0,"field_id":0,"#,
            r#""type":"","state":"","rows":0,"indexed_rows":0,"segments":0,"indexed_segments":0,"#,
            r#""failed_segments":0,"reason":null}],"next":null}"#,
        );
        assert_eq!(serde_json::to_string(&list).unwrap(), expected);
        let expected = r#"{"text":"","segments":0,"example":0}"#;
        assert_eq!(serde_json::to_string(&IndexCause::default()).unwrap(), expected);
    }
}
