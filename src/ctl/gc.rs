//! `roostctl gc list|show|run|pause|resume|release`: controls garbage collection in the object store. A pause expires
//! by itself. A hold (`held`), as after a restore, lasts until an operator reviews a dry run and releases it.

use std::time::Duration;

use clap::Subcommand;
use roost_cluster::client::data::{
    DescribeGarbageRunRequest, GarbagePause, GarbageRun, ListGarbageRunsRequest, ListGarbageRunsResponse,
    PauseGarbageCollectionRequest, ReleaseGarbageCollectionRequest, ResumeGarbageCollectionRequest,
    StartGarbageRunRequest,
};
use roost_state_machine::state::catalog::name::QualifiedName;

use super::alias::DatabaseArg;
use super::confirm::confirm;
use super::context::Context;
use super::data::{call_data, client, format_time, non_zero, time_or_dash};
use super::exit::{CtlError, one_line};
use super::option;
use super::output::{DoneReport, Report, format_pairs, table};
use super::session::CtlSession;
use super::wait::{self, Poll, Progress};

const LIST_JSON: &str = "\
JSON: {\"held\": reason or null, \"reviewed\": bool, \"pauses\": [{\"collection_id\": or null for all, \"ticket\",
  \"until_ms\"}], \"runs\": [{\"id\", \"state\", \"dry\", \"scan\", \"created_ms\", \"started_ms\": or null,
  \"ended_ms\": or null, \"files\", \"bytes\", \"failed_files\", \"segments\", \"indexes\", \"errors\": [text],
  \"examples\": [file], \"missing_files\", \"incomplete_collections\": [name], \"foreign_files\", \"foreign_bytes\",
  \"foreign_written_ms\": or null, \"foreign_examples\": [file], \"odd_keys\", \"odd_examples\": [key]}]}";
const RUN_JSON: &str = "JSON: one of the runs of `gc list`";
const DONE_JSON: &str = "JSON: {\"kind\": \"garbage collection\", \"name\", \"done\"}";
const ALL: &str = "all collections";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the latest 100 runs, the pauses, and what holds deletions back
    #[command(after_help = LIST_JSON)]
    List,
    /// Show one run
    #[command(after_help = RUN_JSON)]
    Show { id: i64 },
    /// Start a run now
    #[command(after_help = RUN_JSON)]
    Run {
        /// Delete nothing, only show what would be deleted
        #[arg(long)]
        dry_run: bool,
        /// Wait until the run has ended, within --timeout
        #[arg(long)]
        wait: bool,
    },
    /// Delete nothing for some time, for example during a backup
    #[command(after_help = DONE_JSON)]
    Pause {
        #[command(flatten)]
        scope: PauseScope,
        /// How long: minutes, or a time such as 2h
        #[arg(long = "minutes", value_name = "TIME", default_value = "60", value_parser = parse_pause)]
        length: Duration,
    },
    /// End a pause; succeeds if there is none
    #[command(after_help = DONE_JSON)]
    Resume {
        #[command(flatten)]
        scope: PauseScope,
    },
    /// Allow deletions that were held back, after reviewing a dry run
    #[command(after_help = DONE_JSON)]
    Release {
        /// Also delete the foreign files of that dry run: their cluster is permanently gone
        #[arg(long)]
        adopt: bool,
    },
}

/// What a pause protects.
#[derive(Debug, clap::Args)]
pub struct PauseScope {
    /// Only this collection: its name, alias or id
    #[arg(long)]
    collection: Option<String>,
    #[command(flatten)]
    scope: DatabaseArg,
    /// Name of the pause; pauses with different names are independent
    #[arg(long, default_value = "roostctl")]
    ticket: String,
}

impl PauseScope {
    /// Returns the name for programs, and that for people.
    fn names(&self) -> [String; 2] {
        match &self.collection {
            Some(name) => [name.clone(), QualifiedName::new(&self.scope.db, name).to_string()],
            None => [ALL; 2].map(str::to_owned),
        }
    }
}

fn parse_pause(text: &str) -> Result<Duration, String> {
    const DAYS_MAX: u64 = 365;
    let length = option::parse_duration(text, Duration::from_secs(60))?;
    if !(1..=DAYS_MAX * 86_400).contains(&length.as_secs()) {
        return Err(format!("not between a second and {DAYS_MAX} days"));
    }
    Ok(length)
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List => {
            let request = ListGarbageRunsRequest {};
            let rpc = call_data(ctx, request, async |mut data, req| data.list_garbage_runs(req).await);
            ctx.output.print(&rpc.await?)
        }
        Command::Show { id } => ctx.output.print(&describe(&ctx.dialer.any_node().await?, id).await?),
        Command::Run { dry_run: dry, wait } => {
            let session = ctx.dialer.with_leader().await?;
            let request = StartGarbageRunRequest { dry };
            let id = session.call(request, async |channel, req| client(channel).start_garbage_run(req).await).await?.id;
            let run = if wait { wait_for_run(ctx, id).await? } else { describe(&session, id).await? };
            ctx.output.print(&run)
        }
        Command::Pause { scope, length } => {
            let names = scope.names();
            let seconds = length.as_secs();
            let PauseScope { collection, scope, ticket } = scope;
            scope.warn_if_unused(collection.as_deref());
            let db_name = scope.db;
            let collection = collection.unwrap_or_default();
            let request = PauseGarbageCollectionRequest { db_name, collection, ticket, seconds };
            let session = ctx.dialer.with_leader().await?;
            session.call(request, async |channel, req| client(channel).pause_garbage_collection(req).await).await?;
            print_done(ctx, names, "paused")
        }
        Command::Resume { scope } => {
            let names = scope.names();
            let PauseScope { collection, scope, ticket } = scope;
            scope.warn_if_unused(collection.as_deref());
            let db_name = scope.db;
            let collection = collection.unwrap_or_default();
            let request = ResumeGarbageCollectionRequest { db_name, collection, ticket };
            let session = ctx.dialer.with_leader().await?;
            session.call(request, async |channel, req| client(channel).resume_garbage_collection(req).await).await?;
            print_done(ctx, names, "resumed")
        }
        Command::Release { adopt } => release(ctx, adopt).await,
    }
}

async fn release(ctx: &Context, adopt: bool) -> Result<(), CtlError> {
    let files = if adopt { "the files, also those of other clusters," } else { "the files" };
    confirm(ctx.yes, &format!("Delete {files} that the last dry run has shown?"))?;
    let session = ctx.dialer.with_leader().await?;
    let rpc = session.call(ReleaseGarbageCollectionRequest {}, |channel, request| async move {
        if adopt {
            client(channel).adopt_foreign_files(request).await
        } else {
            client(channel).release_garbage_collection(request).await
        }
    });
    rpc.await?;
    print_done(ctx, [ALL; 2].map(str::to_owned), "released")
}

fn print_done(ctx: &Context, [name, shown]: [String; 2], done: &'static str) -> Result<(), CtlError> {
    let message = format!("garbage collection is {done} for {shown}");
    ctx.output.print(&DoneReport { kind: "garbage collection", name: &name, done }.with_text(message))
}

async fn wait_for_run(ctx: &Context, id: i64) -> Result<GarbageRun, CtlError> {
    let poll = async || {
        let run = describe(&ctx.dialer.any_node().await?, id).await?;
        let progress = Progress { state: run.state.clone(), percent: None, detail: format!("{} files", run.files) };
        Ok(if run.ended_ms == 0 { Poll::Pending(progress) } else { Poll::Done(run) })
    };
    wait::until(&format!("run {id}"), ctx.dialer.timeout, poll).await
}

async fn describe(session: &CtlSession, id: i64) -> Result<GarbageRun, CtlError> {
    let request = DescribeGarbageRunRequest { id };
    session.call(request, async |channel, req| client(channel).describe_garbage_run(req).await).await
}

impl Report for ListGarbageRunsResponse {
    fn table(&self) -> String {
        let row = |run: &GarbageRun| {
            let files = run.files.to_string();
            let bytes = run.bytes.to_string();
            let failed = run.failed_files.to_string();
            let dry = if run.dry { "yes" } else { "no" }.to_owned();
            vec![run.id.to_string(), run.state.clone(), dry, format_time(run.created_ms), files, bytes, failed]
        };
        let mut lines = Vec::new();
        if !self.held.is_empty() {
            let next = match self.runs.iter().find(|run| run.scan && run.ended_ms != 0) {
                Some(run) if run.missing_files > 0 => format!("files are missing, see `gc show {}`", run.id),
                _ if self.reviewed => "`gc release` allows them".to_owned(),
                _ => "start with `gc run --dry-run`".to_owned(),
            };
            lines.push(format!("deletions are held back because {}: {next}", one_line(&self.held)));
        }
        lines.extend(self.pauses.iter().map(|GarbagePause { collection_id, ticket, until_ms }| {
            let scope =
                non_zero(*collection_id).map_or_else(|| "all collections".to_owned(), |id| format!("collection {id}"));
            format!("paused for {scope} until {} (ticket {})", format_time(*until_ms), one_line(ticket))
        }));
        let header = ["RUN", "STATE", "DRY", "CREATED", "FILES", "BYTES", "FAILED"];
        lines.push(table(&header, self.runs.iter().map(row)));
        lines.join("\n")
    }
}

impl Report for GarbageRun {
    const LIST: &'static str = "runs";

    fn table(&self) -> String {
        let verb = if self.dry { "would delete" } else { "deleted" };
        let deleted = format!("{} files of {} bytes", self.files, self.bytes);
        let text = format_pairs(&[
            ("run", self.id.to_string()),
            ("state", self.state.clone()),
            ("created", format_time(self.created_ms)),
            ("ended", time_or_dash(self.ended_ms)),
            (verb, deleted),
            ("segments", self.segments.to_string()),
            ("indexes", self.indexes.to_string()),
            ("failed files", self.failed_files.to_string()),
        ]);
        let errors = self.errors.iter().map(|error| format!("error: {}", one_line(error)));
        let files = self.examples.iter().map(|file| one_line(file));
        std::iter::once(text).chain(errors).chain(files).chain(format_findings(self)).collect::<Vec<_>>().join("\n")
    }
}

/// Describes the keys that are not valid file names, the files of other clusters, and the missing files.
fn format_findings(run: &GarbageRun) -> Vec<String> {
    let mut lines = Vec::new();
    if run.odd_keys > 0 {
        lines.push(format!("odd: {} keys are not valid file names, and are kept:", run.odd_keys));
        lines.extend(run.odd_examples.iter().map(|key| one_line(key)));
    }
    if run.foreign_files > 0 {
        let GarbageRun { foreign_files: files, foreign_bytes: bytes, .. } = run;
        let last = time_or_dash(run.foreign_written_ms);
        lines.push(format!("foreign: {files} files of {bytes} bytes are from another cluster, the last of {last}"));
        lines.push("They are kept, unless you use `gc release --adopt`:".to_owned());
        lines.extend(run.foreign_examples.iter().map(|file| one_line(file)));
    }
    if run.missing_files > 0 {
        let collections = one_line(&run.incomplete_collections.join(", "));
        lines.push(format!("missing: {} recorded files of {collections}", run.missing_files));
        lines.push("Nothing is deleted until you put them back, or drop what lacks them.".to_owned());
    } else if !run.incomplete_collections.is_empty() {
        lines.push(format!("incomplete: {}", one_line(&run.incomplete_collections.join(", "))));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_holds_deletions_back_comes_first() {
        let pause = GarbagePause { collection_id: 0, ticket: "backup".into(), until_ms: 0 };
        let run = GarbageRun { id: 3, state: "completed".into(), dry: true, files: 2, ..GarbageRun::default() };
        let status = ListGarbageRunsResponse {
            held: "the cluster was restored".into(),
            reviewed: true,
            pauses: vec![pause],
            runs: vec![run],
        };
        let people = status.table();
        let lines: Vec<&str> = people.lines().collect();
        assert_eq!(lines[0], "deletions are held back because the cluster was restored: `gc release` allows them");
        assert!(lines[1].starts_with("paused for all collections until 1970-01-01"), "{people}");
        assert!(lines[3].starts_with("3    completed  yes"), "{people}");

        let run = GarbageRun { id: 4, scan: true, ended_ms: 1, missing_files: 2, ..GarbageRun::default() };
        let people = ListGarbageRunsResponse { runs: vec![run], ..status }.table();
        assert!(people.contains("restored: files are missing, see `gc show 4`"), "{people}");
    }

    #[test]
    fn a_dry_run_names_what_is_missing_and_foreign() {
        let incomplete_collections = vec!["default.books".into()];
        let foreign_examples = vec!["insert_log/4".into()];
        let run = GarbageRun {
            missing_files: 2,
            incomplete_collections,
            foreign_files: 1,
            foreign_examples,
            ..GarbageRun::default()
        };
        let people = run.table();
        assert!(people.contains("\nmissing: 2 recorded files of default.books\n"), "{people}");
        assert!(people.contains("--adopt`:\ninsert_log/4\n"), "{people}");
    }

    #[test]
    fn a_dry_run_names_files() {
        let examples = vec!["insert_log/1/2/3".to_owned()];
        let run = GarbageRun { dry: true, files: 1, bytes: 9, examples, ..GarbageRun::default() };
        let people = run.table();
        assert!(people.contains("would delete: 1 files of 9 bytes"), "{people}");
        assert!(people.ends_with("\ninsert_log/1/2/3"), "{people}");
    }

    #[test]
    fn the_json_format_is_stable() {
        let list = ListGarbageRunsResponse {
            pauses: vec![GarbagePause::default()],
            runs: vec![GarbageRun::default()],
            ..ListGarbageRunsResponse::default()
        };
        let expected = concat!(
            r#"{"held":null,"reviewed":false,"pauses":[{"collection_id":null,"ticket":"","until_ms":0}],"#,
            r#""runs":[{"id":0,"state":"","dry":false,"scan":false,"created_ms":0,"started_ms":null,"#,
            r#""ended_ms":null,"files":0,"bytes":0,"failed_files":0,"segments":0,"indexes":0,"errors":[],"#,
            r#""examples":[],"missing_files":0,"incomplete_collections":[],"foreign_files":0,"foreign_bytes":0,"#,
            r#""foreign_written_ms":null,"foreign_examples":[],"odd_keys":0,"odd_examples":[]}]}"#,
        );
        assert_eq!(serde_json::to_string(&list).unwrap(), expected);
    }
}
