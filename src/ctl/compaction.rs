//! `roostctl compaction list|show|run`.

use clap::Subcommand;
use serde::Serialize;

use super::alias::DatabaseArg;
use super::data::{Selection, ask, client, continued, present, set, text_or_dash, time_or_dash};
use super::exit::Failure;
use super::output::{Report, facts, or_dash, table};
use super::{Context, option};
use roost_core::client::data::{
    Compaction, DescribeCompactionRequest, DescribeCompactionResponse, ListCompactionsRequest, ListCompactionsResponse,
    RunCompactionRequest, RunCompactionResponse,
};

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
        selection: Selection,
        /// Only those of this partition of the collection: its name or id
        #[arg(long, requires = "collection", conflicts_with = "requested")]
        partition: Option<String>,
        /// Only those in this state; completed and failed need --requested
        #[arg(long, ignore_case = true, value_parser = option::word(&["waiting", "running", "completed", "failed"]))]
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
        place: DatabaseArg,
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

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List { selection, partition, state, requested } => {
            let asked = ListCompactionsRequest { filter: Some(selection.filter(partition, state)), requested };
            let rpc = ask(context, asked, async |mut data, it| data.list_compactions(it).await);
            context.output.print(&rpc.await?)
        }
        Command::Show { id } => {
            let asked = DescribeCompactionRequest { id };
            let rpc = ask(context, asked, async |mut data, it| data.describe_compaction(it).await);
            context.output.print(&Shown::from(rpc.await?))
        }
        Command::Run { collection, place, partition, deletes, cluster } => {
            let kind = match (deletes, cluster) {
                (true, _) => "deletes",
                (_, true) => "cluster",
                _ => "",
            };
            let session = context.dialer.with_leader().await?;
            let partition = partition.unwrap_or_default();
            let asked = RunCompactionRequest { db_name: place.db, collection, partition, kind: kind.to_owned() };
            let rpc = session.of(asked, async |channel, it| client(channel).run_compaction(it).await);
            context.output.print(&rpc.await?)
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
        or_dash(set(compaction.partition_id)),
        or_dash(set(compaction.node)),
        compaction.attempt.to_string(),
        compaction.sources.len().to_string(),
        compaction.targets.len().to_string(),
    ]
}

impl Report for ListCompactionsResponse {
    fn table(&self) -> String {
        continued(table(&HEADER, self.compactions.iter().map(row)), &self.next)
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    compaction: Compaction,
    waits_for: Option<String>,
    parts: Vec<Compaction>,
}

impl From<DescribeCompactionResponse> for Shown {
    fn from(found: DescribeCompactionResponse) -> Self {
        Shown {
            compaction: found.compaction.unwrap_or_default(),
            waits_for: present(found.waits_for),
            parts: found.parts,
        }
    }
}

impl Report for Shown {
    fn table(&self) -> String {
        let line = &self.compaction;
        let ids = |ids: &[i64]| or_dash(present(ids.iter().map(i64::to_string).collect::<Vec<_>>().join(" ")));
        let text = facts(&[
            ("id", line.id.to_string()),
            ("kind", text_or_dash(&line.kind)),
            ("state", line.state.clone()),
            ("waits for", or_dash(self.waits_for.clone())),
            ("collection", line.collection_id.to_string()),
            ("partition", or_dash(set(line.partition_id))),
            ("vchannel", text_or_dash(&line.vchannel)),
            ("node", or_dash(set(line.node))),
            ("started", time_or_dash(line.started_ms)),
            ("replaces", ids(&line.sources)),
            ("new segments", ids(&line.targets)),
        ]);
        match self.parts.is_empty() {
            true => text,
            false => format!("{text}\n\n{}", table(&HEADER, self.parts.iter().map(row))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_shown_with_its_parts() {
        let (kind, state) = ("request".to_owned(), "running".to_owned());
        let request = Compaction { id: 7, kind, state, sources: vec![1, 2], ..Compaction::default() };
        let part = Compaction { id: 8, kind: "merge".into(), partition_id: 5, node: 3, ..request.clone() };
        let found = DescribeCompactionResponse { compaction: Some(request), parts: vec![part], ..Default::default() };
        let people = Shown::from(found).table();
        assert!(people.contains("replaces:     1 2\nnew segments: -"), "{people}");
        assert!(people.ends_with("8   merge  running  0           5          3     0        2        0"), "{people}");
    }

    #[test]
    fn nothing_to_compact_is_no_error() {
        let nothing = RunCompactionResponse { id: None, parts: 0 };
        assert_eq!(nothing.table(), "there is nothing to compact");
        assert_eq!(serde_json::to_string(&nothing).unwrap(), r#"{"id":null,"parts":0}"#);
    }

    #[test]
    fn the_json_has_the_released_form() {
        let list = ListCompactionsResponse { compactions: vec![Compaction::default()], next: String::new() };
        let expected = concat!(
            r#"{"compactions":[{"id":0,"kind":null,"state":"","collection_id":0,"partition_id":null,"#,
            r#""vchannel":null,"node":null,"attempt":0,"request":null,"sources":[],"targets":[],"#,
            r#""started_ms":null}],"next":null}"#,
        );
        assert_eq!(serde_json::to_string(&list).unwrap(), expected);
    }
}
