//! `roostctl compaction list|show|run`: inspects and starts compactions. A manual request consists of `parts`, which
//! are individual compactions.

use clap::Subcommand;
use roost_cluster::client::data::{
    Compaction, DescribeCompactionRequest, DescribeCompactionResponse, ListCompactionsRequest, ListCompactionsResponse,
    RunCompactionRequest, RunCompactionResponse,
};
use serde::Serialize;

use super::alias::DatabaseArg;
use super::context::Context;
use super::data::{ListArgs, call_data, client, non_empty, non_zero, text_or_dash, time_or_dash, with_page_hint};
use super::exit::CtlError;
use super::option;
use super::output::{Report, format_pairs, or_dash, table};

const LIST_JSON: &str = "\
JSON: {\"compactions\": [{\"id\", \"kind\": or null, \"state\", \"collection_id\", \"partition_id\": or null,
  \"vchannel\": or null, \"node\": or null, \"attempt\", \"request\": id or null, \"sources\": [segment],
  \"targets\": [segment], \"started_ms\": or null}], \"next\": value for --after, or null at the end}";
const SHOW_JSON: &str = "JSON: as in list, and \"waits_for\": or null, \"parts\": [as in list]";
const RUN_JSON: &str = "JSON: {\"id\": null if there is nothing to compact, \"parts\": count}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List waiting and running compactions
    #[command(after_help = LIST_JSON)]
    List {
        #[command(flatten)]
        selection: ListArgs,
        /// Only those of this partition of the collection: its name or id
        #[arg(long, requires = "collection", conflicts_with = "requested")]
        partition: Option<String>,
        /// Only those in this state; completed and failed need --requested
        #[arg(long, ignore_case = true, value_parser = option::one_of(&["waiting", "running", "completed", "failed"]))]
        state: Option<String>,
        /// List the requests of users instead, including those that ended in the last day
        #[arg(long)]
        requested: bool,
    },
    /// Show one compaction, or a request with its parts
    #[command(after_help = SHOW_JSON)]
    Show { id: i64 },
    /// Compact a collection now, also if the leader sees no benefit
    #[command(after_help = RUN_JSON)]
    Run {
        /// Name, alias or id of the collection
        collection: String,
        #[command(flatten)]
        scope: DatabaseArg,
        /// Compact only this partition: its name or id
        #[arg(long)]
        partition: Option<String>,
        /// Only write deletes into the files of the segments that they concern
        #[arg(long)]
        deletes: bool,
        /// Distribute the rows by the clustering key
        #[arg(long, conflicts_with = "deletes")]
        cluster: bool,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List { selection, partition, state, requested } => {
            let request = ListCompactionsRequest { filter: Some(selection.into_filter(partition, state)), requested };
            let rpc = call_data(ctx, request, async |mut data, req| data.list_compactions(req).await);
            ctx.output.print(&rpc.await?)
        }
        Command::Show { id } => {
            let request = DescribeCompactionRequest { id };
            let rpc = call_data(ctx, request, async |mut data, req| data.describe_compaction(req).await);
            ctx.output.print(&CompactionDetails::from(rpc.await?))
        }
        Command::Run { collection, scope, partition, deletes, cluster } => {
            let kind = if deletes {
                "deletes"
            } else if cluster {
                "cluster"
            } else {
                ""
            };
            let session = ctx.dialer.with_leader().await?;
            let partition = partition.unwrap_or_default();
            let request = RunCompactionRequest { db_name: scope.db, collection, partition, kind: kind.to_owned() };
            let rpc = session.call(request, async |channel, req| client(channel).run_compaction(req).await);
            ctx.output.print(&rpc.await?)
        }
    }
}

impl Report for RunCompactionResponse {
    fn table(&self) -> String {
        match self.id {
            Some(id) if self.parts == 0 => format!("compaction {id} has begun, and waits for other tasks"),
            Some(id) => format!("compaction {id} with {} parts has begun", self.parts),
            None => "there is nothing to compact".to_owned(),
        }
    }
}

const HEADER: [&str; 9] = ["ID", "KIND", "STATE", "COLLECTION", "PARTITION", "NODE", "ATTEMPT", "SOURCES", "TARGETS"];

fn row(compaction: &Compaction) -> Vec<String> {
    vec![
        compaction.id.to_string(),
        text_or_dash(&compaction.kind),
        compaction.state.clone(),
        compaction.collection_id.to_string(),
        or_dash(non_zero(compaction.partition_id)),
        or_dash(non_zero(compaction.node)),
        compaction.attempt.to_string(),
        compaction.sources.len().to_string(),
        compaction.targets.len().to_string(),
    ]
}

impl Report for ListCompactionsResponse {
    fn table(&self) -> String {
        with_page_hint(table(&HEADER, self.compactions.iter().map(row)), &self.next)
    }
}

#[derive(Debug, Serialize)]
struct CompactionDetails {
    #[serde(flatten)]
    compaction: Compaction,
    waits_for: Option<String>,
    parts: Vec<Compaction>,
}

impl From<DescribeCompactionResponse> for CompactionDetails {
    fn from(response: DescribeCompactionResponse) -> Self {
        CompactionDetails {
            compaction: response.compaction.unwrap_or_default(),
            waits_for: non_empty(response.waits_for),
            parts: response.parts,
        }
    }
}

impl Report for CompactionDetails {
    fn table(&self) -> String {
        let compaction = &self.compaction;
        let ids = |ids: &[i64]| or_dash(non_empty(ids.iter().map(i64::to_string).collect::<Vec<_>>().join(" ")));
        let text = format_pairs(&[
            ("id", compaction.id.to_string()),
            ("kind", text_or_dash(&compaction.kind)),
            ("state", compaction.state.clone()),
            ("waits for", or_dash(self.waits_for.clone())),
            ("collection", compaction.collection_id.to_string()),
            ("partition", or_dash(non_zero(compaction.partition_id))),
            ("vchannel", text_or_dash(&compaction.vchannel)),
            ("node", or_dash(non_zero(compaction.node))),
            ("started", time_or_dash(compaction.started_ms)),
            ("replaces", ids(&compaction.sources)),
            ("new segments", ids(&compaction.targets)),
        ]);
        if self.parts.is_empty() { text } else { format!("{text}\n\n{}", table(&HEADER, self.parts.iter().map(row))) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_shown_with_its_parts() {
        let kind = "request".to_owned();
        let state = "running".to_owned();
        let request = Compaction { id: 7, kind, state, sources: vec![1, 2], ..Compaction::default() };
        let part = Compaction { id: 8, kind: "merge".into(), partition_id: 5, node: 3, ..request.clone() };
        let response =
            DescribeCompactionResponse { compaction: Some(request), parts: vec![part], ..Default::default() };
        let text = CompactionDetails::from(response).table();
        assert!(text.contains("replaces:     1 2\nnew segments: -"), "{text}");
        assert!(text.ends_with("8   merge  running  0           5          3     0        2        0"), "{text}");
    }

    #[test]
    fn nothing_to_compact_is_no_error() {
        let nothing = RunCompactionResponse { id: None, parts: 0 };
        assert_eq!(nothing.table(), "there is nothing to compact");
        assert_eq!(serde_json::to_string(&nothing).unwrap(), r#"{"id":null,"parts":0}"#);
    }

    #[test]
    fn the_json_format_is_stable() {
        let list = ListCompactionsResponse { compactions: vec![Compaction::default()], next: String::new() };
        let expected = concat!(
            r#"{"compactions":[{"id":0,"kind":null,"state":"","collection_id":0,"partition_id":null,"#,
            r#""vchannel":null,"node":null,"attempt":0,"request":null,"sources":[],"targets":[],"#,
            r#""started_ms":null}],"next":null}"#,
        );
        assert_eq!(serde_json::to_string(&list).unwrap(), expected);
    }
}
