//! `roostctl import-job list|show|start|wait|commit|abort`: manages bulk import jobs.

mod start;

use std::time::Duration;

use clap::Subcommand;
use roost_cluster::client::data::{
    AbortImportJobRequest, CommitImportJobRequest, DescribeImportJobRequest, DescribeImportJobResponse, ImportFile,
    ImportJob, ListImportJobsResponse,
};
use roost_state_machine::error::Cause;
use roost_state_machine::state::catalog::name::QualifiedName;
use serde::Serialize;

use super::confirm::confirm;
use super::connect::parse_timeout;
use super::context::Context;
use super::data::{ListArgs, call_data, client, format_time, text_or_dash, time_or_dash, with_page_hint};
use super::exit::{CtlError, one_line};
use super::option;
use super::output::{DoneReport, Report, format_pairs, table};
use super::wait::{self, Poll, Progress};

const STATES: &[&str] =
    &["announced", "scanning", "writing", "building", "uncommitted", "committing", "loading", "completed", "failed"];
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
        selection: ListArgs,
        /// Only those into this partition of the collection: its name or id
        #[arg(long, requires = "collection")]
        partition: Option<String>,
        /// Only those in this state
        #[arg(long, ignore_case = true)]
        #[arg(value_parser = option::one_of(STATES))]
        state: Option<String>,
    },
    /// Show one bulk import with its files
    #[command(after_help = SHOW_JSON)]
    Show { id: i64 },
    /// Begin to import files of the object store into a collection
    #[command(after_help = start::HELP)]
    Start(start::StartImportArgs),
    /// Wait until a bulk import is completed or awaits its commit; fails if the import does
    #[command(after_help = SHOW_JSON)]
    Wait {
        id: i64,
        /// The longest wait; the work goes on after it
        #[arg(long, value_name = "TIME", default_value = wait::TIMEOUT_DEFAULT, value_parser = parse_timeout)]
        wait_timeout: Duration,
    },
    /// Commit a bulk import with auto_commit=false, which makes its rows visible
    #[command(after_help = DONE_JSON)]
    Commit { id: i64 },
    /// End a bulk import; none of its rows becomes visible
    #[command(after_help = DONE_JSON)]
    Abort { id: i64 },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List { selection, partition, state } => {
            let request = selection.into_filter(partition, state);
            let rpc = call_data(ctx, request, async |mut data, req| data.list_import_jobs(req).await);
            ctx.output.print(&rpc.await?)
        }
        Command::Show { id } => ctx.output.print(&describe(ctx, id).await?),
        Command::Start(args) => {
            let started = start::start(ctx, &args).await?;
            match args.wait.limit() {
                Some(limit) => wait_for(ctx, started.id, limit).await,
                None => ctx.output.print(&started),
            }
        }
        Command::Wait { id, wait_timeout } => wait_for(ctx, id, wait_timeout).await,
        Command::Commit { id } => {
            let session = ctx.dialer.with_leader().await?;
            let request = CommitImportJobRequest { id };
            session.call(request, async |channel, req| client(channel).commit_import_job(req).await).await?;
            ctx.output.print(&DoneReport { kind: "import", name: &id.to_string(), done: "committed" })
        }
        Command::Abort { id } => {
            confirm(ctx.yes, &format!("End import {id} without its rows?"))?;
            let session = ctx.dialer.with_leader().await?;
            let request = AbortImportJobRequest { id };
            if !session.call(request, async |channel, req| client(channel).abort_import_job(req).await).await?.changed {
                let text = format!("import {id} was not aborted, because it has ended or is committed");
                return Err(CtlError::Rejected(Cause::FailedPrecondition, text));
            }
            ctx.output.print(&DoneReport { kind: "import", name: &id.to_string(), done: "aborted" })
        }
    }
}

async fn describe(ctx: &Context, id: i64) -> Result<JobDetails, CtlError> {
    let request = DescribeImportJobRequest { id };
    call_data(ctx, request, async |mut data, req| data.describe_import_job(req).await).await.map(JobDetails::from)
}

async fn wait_for(ctx: &Context, id: i64, limit: Duration) -> Result<(), CtlError> {
    let poll = async || {
        let details = describe(ctx, id).await?;
        let job = &details.job;
        match job.state.as_str() {
            "completed" | "uncommitted" => Ok(Poll::Done(details)),
            "failed" => Err(CtlError::Failed(format!("import {id} has failed: {}", one_line(&job.reason)))),
            state => {
                let reason = if job.reason.is_empty() { String::new() } else { format!("; {}", job.reason) };
                let detail = format!("{} of {} rows{reason}", details.imported_rows, details.rows);
                Ok(Poll::Pending(Progress { state: state.to_owned(), percent: Some(details.percent), detail }))
            }
        }
    };
    ctx.output.print(&wait::until(&format!("import {id}"), limit, poll).await?)
}

impl Report for ListImportJobsResponse {
    fn table(&self) -> String {
        let row = |job: &ImportJob| {
            let reason = text_or_dash(&job.reason);
            let collection = QualifiedName::new(&job.database, &job.collection).to_string();
            vec![job.id.to_string(), collection, job.state.clone(), format_time(job.created_ms), reason]
        };
        let header = ["ID", "COLLECTION", "STATE", "CREATED", "REASON"];
        with_page_hint(table(&header, self.jobs.iter().map(row)), &self.next)
    }
}

#[derive(Debug, Serialize)]
struct JobDetails {
    #[serde(flatten)]
    job: ImportJob,
    percent: i64,
    rows: i64,
    imported_rows: i64,
    files: Vec<ImportFile>,
}

impl From<DescribeImportJobResponse> for JobDetails {
    fn from(response: DescribeImportJobResponse) -> Self {
        let DescribeImportJobResponse { job, percent, rows, imported_rows, files } = response;
        JobDetails { job: job.unwrap_or_default(), percent, rows, imported_rows, files }
    }
}

impl Report for JobDetails {
    fn table(&self) -> String {
        let job = &self.job;
        let text = format_pairs(&[
            ("id", job.id.to_string()),
            ("collection", format!("{} ({})", QualifiedName::new(&job.database, &job.collection), job.collection_id)),
            ("state", job.state.clone()),
            ("reason", text_or_dash(&job.reason)),
            ("progress", format!("{} %", self.percent)),
            ("rows", format!("{} of {}", self.imported_rows, self.rows)),
            ("tasks left", job.tasks_left.to_string()),
            ("created", format_time(job.created_ms)),
            ("ended", time_or_dash(job.ended_ms)),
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
        let response = DescribeImportJobResponse { job: Some(job), files: vec![file], rows: 4, ..Default::default() };
        let details = JobDetails::from(response);
        let people = details.table();
        assert!(people.contains("reason:     bad file"), "{people}");
        assert!(people.ends_with("[a.parquet]  9      4     50 %"), "{people}");
        let programs = serde_json::to_value(&details).unwrap();
        assert_eq!((&programs["ended_ms"], &programs["files"][0]["rows"]), (&serde_json::Value::Null, &4.into()));
    }

    #[test]
    fn the_json_format_is_stable() {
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
