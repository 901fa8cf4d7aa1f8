//! `roostctl import-job list|show|commit|abort`.

use clap::Subcommand;
use serde::Serialize;

use super::confirm::confirm;
use super::data::{Selection, ask, client, continued, text_or_dash, time, time_or_dash};
use super::exit::{Failure, one_line};
use super::output::{Done, Report, facts, table};
use super::{Context, option};
use roost_core::client::data::{
    AbortImportJobRequest, CommitImportJobRequest, DescribeImportJobRequest, DescribeImportJobResponse, ImportFile,
    ImportJob, ListImportJobsResponse,
};

const STATES: &[&str] =
    &["announced", "scanning", "writing", "building", "uncommitted", "committing", "completed", "failed"];
const LIST_JSON: &str = "\
JSON: {\"jobs\": [{\"id\", \"database\": or null, \"collection\", \"collection_id\", \"state\", \"reason\": or null,
  \"created_ms\", \"ended_ms\": or null, \"tasks_left\"}], \"next\": value for --after, or null at the end}";
const SHOW_JSON: &str = "\
JSON: as in list, and \"percent\", \"rows\", \"imported_rows\",
  \"files\": [{\"name\", \"bytes\", \"rows\", \"percent\"}]";
const DONE_JSON: &str = "JSON: {\"kind\": \"import\", \"name\", \"done\"}";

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
        #[arg(long, ignore_case = true)]
        #[arg(value_parser = option::word(STATES))]
        state: Option<String>,
    },
    /// Show one bulk import with its files
    #[command(after_help = SHOW_JSON)]
    Show { id: i64 },
    /// Show the rows of a bulk import with auto_commit=false that is uncommitted
    #[command(after_help = DONE_JSON)]
    Commit { id: i64 },
    /// End a bulk import; none of its rows becomes visible
    #[command(after_help = DONE_JSON)]
    Abort { id: i64 },
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List { selection, partition, state } => {
            let asked = selection.filter(partition, state);
            let rpc = ask(context, asked, async |mut data, it| data.list_import_jobs(it).await);
            context.output.print(&rpc.await?)
        }
        Command::Show { id } => {
            let asked = DescribeImportJobRequest { id };
            let rpc = ask(context, asked, async |mut data, it| data.describe_import_job(it).await);
            context.output.print(&Shown::from(rpc.await?))
        }
        Command::Commit { id } => {
            let session = context.dialer.with_leader().await?;
            let asked = CommitImportJobRequest { id };
            session.of(asked, async |channel, it| client(channel).commit_import_job(it).await).await?;
            context.output.print(&Done { kind: "import", name: &id.to_string(), done: "committed" })
        }
        Command::Abort { id } => {
            confirm(context.yes, &format!("End import {id} without its rows?"))?;
            let session = context.dialer.with_leader().await?;
            let asked = AbortImportJobRequest { id };
            if !session.of(asked, async |channel, it| client(channel).abort_import_job(it).await).await?.changed {
                return Err(Failure::Failed(format!(
                    "import {id} was not aborted, because it has ended or is committed"
                )));
            }
            context.output.print(&Done { kind: "import", name: &id.to_string(), done: "aborted" })
        }
    }
}

impl Report for ListImportJobsResponse {
    fn table(&self) -> String {
        let row = |line: &ImportJob| {
            let reason = text_or_dash(&line.reason);
            let (collection, state) = (line.collection.clone(), line.state.clone());
            vec![line.id.to_string(), collection, state, time(line.created_ms), reason]
        };
        let header = ["ID", "COLLECTION", "STATE", "CREATED", "REASON"];
        continued(table(&header, self.jobs.iter().map(row)), &self.next)
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    job: ImportJob,
    percent: i64,
    rows: i64,
    imported_rows: i64,
    files: Vec<ImportFile>,
}

impl From<DescribeImportJobResponse> for Shown {
    fn from(found: DescribeImportJobResponse) -> Self {
        let DescribeImportJobResponse { job, percent, rows, imported_rows, files } = found;
        Shown { job: job.unwrap_or_default(), percent, rows, imported_rows, files }
    }
}

impl Report for Shown {
    fn table(&self) -> String {
        let line = &self.job;
        let text = facts(&[
            ("id", line.id.to_string()),
            ("collection", format!("{} ({})", line.collection, line.collection_id)),
            ("state", line.state.clone()),
            ("reason", text_or_dash(&line.reason)),
            ("progress", format!("{} %", self.percent)),
            ("rows", format!("{} of {}", self.imported_rows, self.rows)),
            ("tasks left", line.tasks_left.to_string()),
            ("created", time(line.created_ms)),
            ("ended", time_or_dash(line.ended_ms)),
        ]);
        if self.files.is_empty() {
            return text;
        }
        let row = |file: &ImportFile| {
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

    #[test]
    fn the_json_has_the_released_form() {
        let list = ListImportJobsResponse { jobs: vec![ImportJob::default()], next: String::new() };
        let expected = concat!(
            r#"{"jobs":[{"id":0,"database":null,"collection":"","collection_id":0,"state":"","reason":null,"#,
            r#""created_ms":0,"ended_ms":null,"tasks_left":0}],"next":null}"#,
        );
        assert_eq!(serde_json::to_string(&list).unwrap(), expected);
        let expected = r#"{"name":"","bytes":0,"rows":0,"percent":0}"#;
        assert_eq!(serde_json::to_string(&ImportFile::default()).unwrap(), expected);
    }
}
