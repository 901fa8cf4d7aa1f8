//! `roostctl import-job list|show|abort`.

use clap::Subcommand;
use serde::Serialize;

use super::Context;
use super::confirm::confirm;
use super::data::{Selection, ask, client, continued, present, set, time};
use super::exit::{Failure, one_line};
use super::output::{Done, Report, facts, or_dash, table};
use roost_core::client::data::{
    AbortImportJobRequest, DescribeImportJobRequest, DescribeImportJobResponse, ImportFile, ImportJob,
};

const LIST_JSON: &str = "\
JSON: {\"jobs\": [{\"id\", \"collection\", \"collection_id\", \"state\", \"reason\": or null, \"created_ms\",
  \"ended_ms\": or null, \"tasks_left\"}], \"next\": value for --after, or null at the end}";
const SHOW_JSON: &str = "\
JSON: as in list, and \"percent\", \"rows\", \"imported_rows\",
  \"files\": [{\"name\", \"bytes\", \"rows\", \"percent\"}]";
const ABORT_JSON: &str = "JSON: {\"kind\": \"import\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List bulk imports, oldest first
    #[command(after_help = LIST_JSON)]
    List {
        #[command(flatten)]
        selection: Selection,
        /// Only those into this partition of the collection: its name or id
        #[arg(long, requires = "collection")]
        partition: Option<String>,
        /// Only those in this state
        #[arg(long, value_parser = ["announced", "scanning", "writing", "building", "completed", "failed"])]
        state: Option<String>,
    },
    /// Show one bulk import with its files
    #[command(after_help = SHOW_JSON)]
    Show { id: i64 },
    /// End a bulk import; none of its rows becomes visible
    #[command(after_help = ABORT_JSON)]
    Abort { id: i64 },
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List { selection, partition, state } => {
            let asked = selection.filter(partition, state);
            let rpc = ask(context, asked, |mut data, asked| async move { data.list_import_jobs(asked).await });
            let found = rpc.await?;
            let jobs = found.jobs.into_iter().map(Line::from).collect();
            context.output.print(&Lines { jobs, next: present(found.next) })
        }
        Command::Show { id } => {
            let asked = DescribeImportJobRequest { id };
            let rpc = ask(context, asked, |mut data, asked| async move { data.describe_import_job(asked).await });
            context.output.print(&Shown::from(rpc.await?))
        }
        Command::Abort { id } => {
            confirm(context.yes, &format!("End import {id} without its rows?"))?;
            let session = context.dialer.with_leader().await?;
            let asked = AbortImportJobRequest { id };
            let rpc =
                session.of(asked, |channel, request| async move { client(channel).abort_import_job(request).await });
            if !rpc.await?.changed {
                return Err(Failure::Failed(format!("import {id} was not aborted, because it has ended")));
            }
            context.output.print(&Done { kind: "import", name: &id.to_string(), done: "aborted" })
        }
    }
}

#[derive(Debug, Serialize)]
struct Lines {
    jobs: Vec<Line>,
    next: Option<String>,
}

#[derive(Debug, Serialize)]
struct Line {
    id: i64,
    collection: String,
    collection_id: i64,
    state: String,
    reason: Option<String>,
    created_ms: u64,
    ended_ms: Option<u64>,
    tasks_left: u32,
}

impl From<ImportJob> for Line {
    fn from(row: ImportJob) -> Self {
        Line {
            id: row.id,
            collection: row.collection,
            collection_id: row.collection_id,
            state: row.state,
            reason: present(row.reason),
            created_ms: row.created_ms,
            ended_ms: set(row.ended_ms),
            tasks_left: row.tasks_left,
        }
    }
}

impl Report for Lines {
    fn table(&self) -> String {
        let row = |line: &Line| {
            let reason = or_dash(line.reason.as_deref().map(one_line));
            let (collection, state) = (line.collection.clone(), line.state.clone());
            vec![line.id.to_string(), collection, state, time(line.created_ms), reason]
        };
        let header = ["ID", "COLLECTION", "STATE", "CREATED", "REASON"];
        continued(table(&header, self.jobs.iter().map(row)), self.next.as_deref())
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    line: Line,
    percent: i64,
    rows: i64,
    imported_rows: i64,
    files: Vec<FileLine>,
}

#[derive(Debug, Serialize)]
struct FileLine {
    name: String,
    bytes: i64,
    rows: i64,
    percent: i64,
}

impl From<DescribeImportJobResponse> for Shown {
    fn from(found: DescribeImportJobResponse) -> Self {
        let file = |ImportFile { name, bytes, rows, percent }| FileLine { name, bytes, rows, percent };
        Shown {
            line: Line::from(found.job.unwrap_or_default()),
            percent: found.percent,
            rows: found.rows,
            imported_rows: found.imported_rows,
            files: found.files.into_iter().map(file).collect(),
        }
    }
}

impl Report for Shown {
    fn table(&self) -> String {
        let line = &self.line;
        let text = facts(&[
            ("id", line.id.to_string()),
            ("collection", format!("{} ({})", line.collection, line.collection_id)),
            ("state", line.state.clone()),
            ("reason", or_dash(line.reason.as_deref().map(one_line))),
            ("progress", format!("{} %", self.percent)),
            ("rows", format!("{} of {}", self.imported_rows, self.rows)),
            ("tasks left", line.tasks_left.to_string()),
            ("created", time(line.created_ms)),
            ("ended", or_dash(line.ended_ms.map(time))),
        ]);
        if self.files.is_empty() {
            return text;
        }
        let row = |file: &FileLine| {
            vec![one_line(&file.name), file.bytes.to_string(), file.rows.to_string(), format!("{} %", file.percent)]
        };
        format!("{text}\n\n{}", table(&["FILE", "BYTES", "ROWS", "PROGRESS"], self.files.iter().map(row)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_import_for_people_and_for_programs() {
        let job = ImportJob { id: 7, collection: "books".into(), reason: "bad\nfile".into(), ..ImportJob::default() };
        let file = ImportFile { name: "[a.parquet]".into(), bytes: 9, rows: 4, percent: 50 };
        let found = DescribeImportJobResponse { job: Some(job), files: vec![file], rows: 4, ..Default::default() };
        let shown = Shown::from(found);
        let people = shown.table();
        assert!(people.contains("reason:     bad file"), "{people}");
        assert!(people.ends_with("[a.parquet]  9      4     50 %"), "{people}");
        let programs = serde_json::to_value(&shown).unwrap();
        assert_eq!((&programs["ended_ms"], &programs["files"][0]["rows"]), (&serde_json::Value::Null, &4.into()));
    }
}
