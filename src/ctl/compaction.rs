//! `roostctl compaction list|show|run`.

use clap::Subcommand;
use serde::Serialize;

use super::Context;
use super::alias::DatabaseArg;
use super::data::{Selection, ask, client, continued, present, set, time};
use super::exit::Failure;
use super::output::{Report, facts, or_dash, table};
use roost_core::client::data::{
    Compaction, DescribeCompactionRequest, DescribeCompactionResponse, ListCompactionsRequest, RunCompactionRequest,
    RunCompactionResponse,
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
        #[arg(long, value_parser = ["waiting", "running", "completed", "failed"])]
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
            let rpc = ask(context, asked, |mut data, asked| async move { data.list_compactions(asked).await });
            let found = rpc.await?;
            let compactions = found.compactions.into_iter().map(Line::from).collect();
            context.output.print(&Lines { compactions, next: present(found.next) })
        }
        Command::Show { id } => {
            let asked = DescribeCompactionRequest { id };
            let rpc = ask(context, asked, |mut data, asked| async move { data.describe_compaction(asked).await });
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
            let rpc =
                session.of(asked, |channel, request| async move { client(channel).run_compaction(request).await });
            let RunCompactionResponse { id, parts } = rpc.await?;
            context.output.print(&Begun { id, parts })
        }
    }
}

#[derive(Debug, Serialize)]
struct Begun {
    id: Option<i64>,
    parts: u32,
}

impl Report for Begun {
    fn table(&self) -> String {
        match self.id {
            Some(id) => format!("compaction {id} with {} parts has begun", self.parts),
            None => "there is nothing to compact".to_owned(),
        }
    }
}

#[derive(Debug, Serialize)]
struct Lines {
    compactions: Vec<Line>,
    next: Option<String>,
}

#[derive(Debug, Serialize)]
struct Line {
    id: i64,
    kind: Option<String>,
    state: String,
    collection_id: i64,
    partition_id: Option<i64>,
    vchannel: Option<String>,
    node: Option<i64>,
    attempt: i64,
    request: Option<i64>,
    sources: Vec<i64>,
    targets: Vec<i64>,
    started_ms: Option<u64>,
}

impl From<Compaction> for Line {
    fn from(row: Compaction) -> Self {
        Line {
            id: row.id,
            kind: present(row.kind),
            state: row.state,
            collection_id: row.collection_id,
            partition_id: set(row.partition_id),
            vchannel: present(row.vchannel),
            node: set(row.node),
            attempt: row.attempt,
            request: set(row.request),
            sources: row.sources,
            targets: row.targets,
            started_ms: set(row.started_ms),
        }
    }
}

const HEADER: [&str; 9] = ["ID", "KIND", "STATE", "COLLECTION", "PARTITION", "NODE", "ATTEMPT", "SOURCES", "TARGETS"];

impl Line {
    fn row(&self) -> Vec<String> {
        let partition = or_dash(self.partition_id);
        let (sources, targets) = (self.sources.len().to_string(), self.targets.len().to_string());
        let (id, collection) = (self.id.to_string(), self.collection_id.to_string());
        let (state, attempt) = (self.state.clone(), self.attempt.to_string());
        vec![
            id,
            or_dash(self.kind.clone()),
            state,
            collection,
            partition,
            or_dash(self.node),
            attempt,
            sources,
            targets,
        ]
    }
}

impl Report for Lines {
    fn table(&self) -> String {
        continued(table(&HEADER, self.compactions.iter().map(Line::row)), self.next.as_deref())
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    line: Line,
    waits_for: Option<String>,
    parts: Vec<Line>,
}

impl From<DescribeCompactionResponse> for Shown {
    fn from(found: DescribeCompactionResponse) -> Self {
        Shown {
            line: Line::from(found.compaction.unwrap_or_default()),
            waits_for: present(found.waits_for),
            parts: found.parts.into_iter().map(Line::from).collect(),
        }
    }
}

impl Report for Shown {
    fn table(&self) -> String {
        let line = &self.line;
        let ids = |ids: &[i64]| or_dash(present(ids.iter().map(i64::to_string).collect::<Vec<_>>().join(" ")));
        let text = facts(&[
            ("id", line.id.to_string()),
            ("kind", or_dash(line.kind.clone())),
            ("state", line.state.clone()),
            ("waits for", or_dash(self.waits_for.clone())),
            ("collection", line.collection_id.to_string()),
            ("partition", or_dash(line.partition_id)),
            ("vchannel", or_dash(line.vchannel.clone())),
            ("node", or_dash(line.node)),
            ("started", or_dash(line.started_ms.map(time))),
            ("replaces", ids(&line.sources)),
            ("new segments", ids(&line.targets)),
        ]);
        match self.parts.is_empty() {
            true => text,
            false => format!("{text}\n\n{}", table(&HEADER, self.parts.iter().map(Line::row))),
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
        assert_eq!(Begun { id: None, parts: 0 }.table(), "there is nothing to compact");
        assert_eq!(serde_json::to_string(&Begun { id: None, parts: 0 }).unwrap(), r#"{"id":null,"parts":0}"#);
    }
}
