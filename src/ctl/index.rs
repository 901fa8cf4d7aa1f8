//! `roostctl index`: creates and replaces indexes, and shows their build progress.

mod create;
mod replace;

use std::collections::BTreeMap;

use clap::Subcommand;
use roost_cluster::client::data::{
    DescribeIndexRequest, DescribeIndexResponse, Index, IndexCause, ListIndexesResponse,
};
use roost_state_machine::state::catalog::name::QualifiedName;
use serde::Serialize;

use super::alias::DatabaseArg;
use super::context::Context;
use super::data::{ListArgs, call_data, text_or_dash, with_page_hint};
use super::exit::{CtlError, one_line};
use super::option;
use super::output::{Report, format_pairs, table};

const STATES: [&str; 4] = ["building", "switching", "finished", "failed"];
const LIST_JSON: &str = "\
JSON: {\"indexes\": [{\"id\", \"name\", \"database\", \"collection\", \"collection_id\", \"field_id\", \"type\",
  \"state\", \"rows\", \"indexed_rows\", \"segments\", \"indexed_segments\", \"failed_segments\", \"reason\": or null,
\"replaced_id\": or null, \"copies\", \"switched_copies\"}],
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
        selection: ListArgs,
        /// Only those in this state
        #[arg(long, ignore_case = true, value_parser = option::one_of(&STATES))]
        state: Option<String>,
    },
    /// Show one index with its parameters
    #[command(after_help = SHOW_JSON)]
    Show {
        #[command(flatten)]
        named: IndexArgs,
    },
    /// Explain why segments lack an index
    #[command(after_help = EXPLAIN_JSON)]
    Explain {
        #[command(flatten)]
        named: IndexArgs,
    },
    /// Create an index; succeeds if an identical one exists
    #[command(after_help = create::HELP)]
    Create(create::CreateIndexArgs),
    /// Replace the index of a field, also while the collection is loaded
    #[command(after_help = replace::HELP)]
    Replace(replace::ReplaceArgs),
    /// Cancel a replacement, and keep the old index
    #[command(after_help = replace::CANCEL_JSON)]
    CancelReplace(replace::CancelArgs),
}

/// One index.
#[derive(Debug, clap::Args)]
pub struct IndexArgs {
    /// Name, alias or id of the collection
    collection: String,
    /// Name or id of the index
    index: String,
    #[command(flatten)]
    scope: DatabaseArg,
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List { selection, state } => {
            let request = selection.into_filter(None, state);
            let rpc = call_data(ctx, request, async |mut data, req| data.list_indexes(req).await);
            ctx.output.print(&rpc.await?)
        }
        Command::Show { named } => {
            let DescribeIndexResponse { index, params, .. } = describe(ctx, named).await?;
            ctx.output.print(&IndexDetails { index: index.unwrap_or_default(), params })
        }
        Command::Explain { named } => ctx.output.print(&Explanation::from(describe(ctx, named).await?)),
        Command::Create(args) => create::run(ctx, args).await,
        Command::Replace(args) => replace::run(ctx, args).await,
        Command::CancelReplace(args) => replace::cancel(ctx, args).await,
    }
}

async fn describe(ctx: &Context, args: IndexArgs) -> Result<DescribeIndexResponse, CtlError> {
    let request = DescribeIndexRequest { db_name: args.scope.db, collection: args.collection, index: args.index };
    call_data(ctx, request, async |mut data, req| data.describe_index(req).await).await
}

impl Report for ListIndexesResponse {
    fn table(&self) -> String {
        let row = |index: &Index| {
            let segments = format!("{}/{}", index.indexed_segments, index.segments);
            let rows = format!("{}/{}", index.indexed_rows, index.rows);
            let name = index.name.clone();
            let collection = QualifiedName::new(&index.database, &index.collection).to_string();
            vec![index.id.to_string(), name, collection, index.r#type.clone(), index.state.clone(), segments, rows]
        };
        let header = ["ID", "NAME", "COLLECTION", "TYPE", "STATE", "SEGMENTS", "ROWS"];
        with_page_hint(table(&header, self.indexes.iter().map(row)), &self.next)
    }
}

#[derive(Debug, Serialize)]
struct IndexDetails {
    #[serde(flatten)]
    index: Index,
    params: BTreeMap<String, String>,
}

impl Report for IndexDetails {
    fn table(&self) -> String {
        let index = &self.index;
        let params = self.params.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>();
        let mut pairs = vec![
            ("id", index.id.to_string()),
            ("name", index.name.clone()),
            (
                "collection",
                format!("{} ({})", QualifiedName::new(&index.database, &index.collection), index.collection_id),
            ),
            ("field", index.field_id.to_string()),
            ("type", index.r#type.clone()),
            ("parameters", one_line(&params.join(" "))),
            ("state", index.state.clone()),
            ("rows", format!("{} of {}", index.indexed_rows, index.rows)),
            ("segments", format!("{} of {}", index.indexed_segments, index.segments)),
            ("failed segments", index.failed_segments.to_string()),
            ("last error", text_or_dash(&index.reason)),
        ];
        if index.replaced_id != 0 {
            pairs.push(("replaces", index.replaced_id.to_string()));
            pairs.push(("switched copies", format!("{} of {}", index.switched_copies, index.copies)));
        }
        format_pairs(&pairs)
    }
}

#[derive(Debug, Serialize)]
struct Explanation {
    id: i64,
    state: String,
    causes: Vec<IndexCause>,
    partial: bool,
}

impl From<DescribeIndexResponse> for Explanation {
    fn from(response: DescribeIndexResponse) -> Self {
        let index = response.index.unwrap_or_default();
        Explanation { id: index.id, state: index.state, causes: response.causes, partial: response.partial }
    }
}

impl Report for Explanation {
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
        let mut response = DescribeIndexResponse { causes: vec![cause(3, 7), cause(1, 8)], ..Default::default() };
        let people = Explanation::from(response.clone()).table();
        assert_eq!(people, "3 segments, such as 7: no data node\nsegment 8: no data node");
        response.causes.clear();
        assert_eq!(Explanation::from(response.clone()).table(), "every flushed segment has the index");
        response.partial = true;
        assert!(Explanation::from(response).table().contains("more segments"));
    }

    #[test]
    fn progress_is_a_fraction() {
        let index = Index { id: 4, name: "v".into(), segments: 3, indexed_segments: 1, ..Index::default() };
        let list = ListIndexesResponse { indexes: vec![index], next: String::new() };
        assert!(list.table().contains("1/3"), "{}", list.table());
    }

    #[test]
    fn the_json_format_is_stable() {
        let list = ListIndexesResponse { indexes: vec![Index::default()], next: String::new() };
        let expected = concat!(
            r#"{"indexes":[{"id":0,"name":"","database":"","collection":"","collection_id":0,"field_id":0,"#,
            r#""type":"","state":"","rows":0,"indexed_rows":0,"segments":0,"indexed_segments":0,"#,
            r#""failed_segments":0,"reason":null,"replaced_id":null,"copies":0,"switched_copies":0}],"next":null}"#,
        );
        assert_eq!(serde_json::to_string(&list).unwrap(), expected);
        let expected = r#"{"text":"","segments":0,"example":0}"#;
        assert_eq!(serde_json::to_string(&IndexCause::default()).unwrap(), expected);
    }
}
