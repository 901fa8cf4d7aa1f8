//! `roostctl import milvus`. It keeps no state: a repeated command makes the same batches, and Roost knows how many of
//! them it has.

use std::convert::Infallible;
use std::path::PathBuf;

use futures::{StreamExt, TryStreamExt, stream};
use roost_core::pb::migration::{AddBatchRequest, BeginImportRequest, FinishImportRequest, Import, Phase};
use roost_core::state::migration::Digest;
use roost_migration::Meta;

use super::batches::Batches;
use super::calls::{Call, Calls};
use super::etcd_args::Login;
use super::meter::Meter;
use super::preflight::Preflight;
use super::source::Source;
use super::status;
use super::summary::{Outcome, Summary};
use crate::confirm::confirm;
use crate::connect::Endpoint;
use crate::exit::{Failure, one_line};
use crate::output::{note, warn};
use crate::view::hex;
use crate::{Context, config};

/// Batches in flight, so that the next one has arrived when the leader has applied one.
const BATCHES_AT_ONCE: usize = 4;
/// The part of the source's description that Roost stores.
const DESCRIPTION_CHARS: usize = 200;
const SHOWN_SESSIONS: usize = 20;

pub const ABOUT: &str = "\
Move the metadata of a Milvus 2.6 or 3.0 into a running, empty Roost cluster.

Reads Milvus' keys from its etcd, which is never written, or from a snapshot of it. All processes of Milvus must have
stopped: sessions in an etcd refuse the import, and sessions in a snapshot need confirmation. A dry run works beside the
running Milvus. It needs no Roost, but asks one that answers whether it would take the import.

Roost looks for a sample of the recorded files with its own settings. A dry run fails if it finds none, if the channels
or the kind of WAL differ from its settings, or if the WAL is RocksMQ. The import then warns and needs confirmation.

Roost serves nothing until the import is complete and verified. Repeat the command to continue after a break.
Afterwards, garbage collection waits for `roostctl gc release`.";

pub fn help() -> String {
    format!("{}\n{}", super::HELP, status::JSON)
}

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("action").required(true).args(["etcd", "snapshot", "status", "abort"]))]
pub struct Args {
    /// Client addresses of Milvus' etcd
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    etcd: Vec<Endpoint>,
    /// A file of `etcdctl snapshot save`
    #[arg(long, value_name = "FILE", conflicts_with = "Login")]
    snapshot: Option<PathBuf>,
    /// Milvus' etcd.rootPath
    #[arg(long, value_name = "PATH", default_value = "by-dev", value_parser = parse_root_path)]
    root_path: String,
    /// Only report what an import would do
    #[arg(long)]
    dry_run: bool,
    /// Show the open or the finished import
    #[arg(long, conflicts_with_all = ["dry_run", "root_path", "Login"])]
    status: bool,
    /// Abort the open import, so that the cluster is empty again
    #[arg(long, conflicts_with_all = ["dry_run", "root_path", "Login"])]
    abort: bool,
    #[command(flatten)]
    login: Login,
}

/// Milvus ignores a slash at the end.
fn parse_root_path(text: &str) -> Result<String, Infallible> {
    Ok(text.trim().trim_end_matches('/').to_owned())
}

pub async fn run(context: &Context, args: Args) -> Result<(), Failure> {
    if args.status {
        return status::show(context).await;
    }
    if args.abort {
        return status::abort(context).await;
    }
    let root_path = &args.root_path;
    let store = args.login.store(context, args.etcd)?;
    let calls = Calls::new(&context.dialer);
    if !args.dry_run {
        check_early(context, &calls, root_path).await?;
    }
    let source = match &args.snapshot {
        Some(file) => Source::of_snapshot(file, root_path)?,
        None => Source::of_etcd(store, root_path).await?,
    };
    let (batches, report) = Batches::of(&source.keys, root_path)?;
    let mut summary = Summary::new(source.description.clone(), root_path, &source.keys, report);
    summary.digest = Some(hex(&batches.digest.to_vec()));
    summary.sessions = roost_migration::sessions(&Meta::new(&source.keys, root_path))?;
    if args.dry_run {
        ask_roost(context, root_path, batches.digest, &mut summary).await;
        summary.heed_obstacles();
    }
    match summary.refusal() {
        Some(failure) => summary.refuse(context, failure),
        None if args.dry_run => summary.print(context, Outcome::Checked),
        None => Transfer { calls, source, batches, root_path }.run(context, summary).await,
    }
}

/// Returns the call that refuses what the beginning of an import would, and changes nothing.
fn check(root_path: &str) -> Call {
    Call::Begin(BeginImportRequest { root_path: root_path.to_owned(), check_only: true, ..Default::default() })
}

/// Fails if Roost is missing or not empty, before a read that may take a minute. Another root path shows later, because
/// only the source tells whether the option or Roost's setting is wrong.
async fn check_early(context: &Context, calls: &Calls<'_>, root_path: &str) -> Result<(), Failure> {
    let is_new = calls.make(Call::Get).await?.phase() == Phase::None;
    if is_new && config::value(context, "etcd.root_path").await? == root_path {
        calls.make(check(root_path)).await?;
    }
    Ok(())
}

/// Adds to a dry run what Roost would refuse, if it answers.
async fn ask_roost(context: &Context, root_path: &str, digest: Digest, summary: &mut Summary) {
    // Unlike the call, this does not wait for a node that is not there.
    if let Err(failure) = context.dialer.any().await {
        summary.roost_checked = false;
        return note(&format!("Roost was not checked: {failure}"));
    }
    let calls = Calls::new(&context.dialer);
    match calls.make(check(root_path)).await {
        Ok(import) if import.phase() == Phase::None || import.is_of(digest) => {}
        Ok(import) => summary
            .report
            .refusals
            .add(format!("Roost has another import ({}): see `roostctl import milvus --status`", import.description)),
        Err(failure) => summary.report.refusals.add(failure.to_string()),
    }
    // Both calls may fail for the same reason.
    if let Err(failure) = compare_settings(&calls, summary).await
        && summary.report.refusals.is_empty()
    {
        summary.report.refusals.add(failure.to_string());
    }
}

async fn compare_settings(calls: &Calls<'_>, summary: &mut Summary) -> Result<(), Failure> {
    summary.preflight.ask(calls, &summary.report.needs, !summary.sessions.is_empty()).await
}

struct Transfer<'a> {
    calls: Calls<'a>,
    source: Source,
    batches: Batches,
    root_path: &'a str,
}

impl Transfer<'_> {
    async fn run(mut self, context: &Context, mut summary: Summary) -> Result<(), Failure> {
        let earlier = self.calls.make(Call::Get).await?;
        let is_known = earlier.is_of(self.batches.digest);
        if is_known && earlier.phase() == Phase::Done {
            summary.kept_settings = earlier.kept_settings;
            return summary.print(context, Outcome::DoneBefore);
        }
        // Nobody is asked about an import that Roost refuses anyway.
        self.calls.make(check(self.root_path)).await?;
        compare_settings(&self.calls, &mut summary).await?;
        if let Err(failure) = self.confirm_risks(context, &summary) {
            return summary.refuse(context, failure);
        }
        summary.accept_obstacles();
        let begun = self.begin().await?;
        if is_known {
            note(&format!("resuming after {} of {} batches", begun.applied, begun.batches));
        }
        self.send_from(begun.applied).await?;
        self.source.check_unchanged(self.root_path).await?;
        summary.kept_settings = self.finish().await?.kept_settings;
        summary.resumed = is_known;
        summary.print(context, Outcome::Done)
    }

    /// Warns of each risk, also with `--yes`, and asks once.
    fn confirm_risks(&self, context: &Context, summary: &Summary) -> Result<(), Failure> {
        let unstopped = self.check_stopped(&summary.sessions)?;
        let Preflight { obstacles, warnings, .. } = &summary.preflight;
        let risks: Vec<&String> = obstacles.iter().chain(warnings).chain(&unstopped).collect();
        risks.iter().for_each(|risk| warn(&one_line(risk)));
        if risks.is_empty() { Ok(()) } else { confirm(context.yes, "Import it despite these warnings?") }
    }

    /// Fails for sessions in an etcd. Returns a warning for those in a snapshot, whose processes may have been dead.
    fn check_stopped(&self, sessions: &[String]) -> Result<Option<String>, Failure> {
        if sessions.is_empty() {
            return Ok(None);
        }
        let shown: Vec<_> = sessions.iter().take(SHOWN_SESSIONS).map(|name| one_line(name)).collect();
        let found = format!("{} has {} sessions ({})", self.source.description, sessions.len(), shown.join(", "));
        if self.source.is_snapshot() {
            return Ok(Some(format!("{found}. What these processes wrote afterwards would be lost")));
        }
        Err(Failure::Failed(format!("{found}: stop all processes of Milvus, and wait until their sessions have ended")))
    }

    async fn begin(&self) -> Result<Import, Failure> {
        let request = BeginImportRequest {
            digest: self.batches.digest.to_vec(),
            batches: self.batches.count(),
            root_path: self.root_path.to_owned(),
            description: self.source.description.chars().take(DESCRIPTION_CHARS).collect(),
            check_only: false,
        };
        self.calls.make(Call::Begin(request)).await
    }

    async fn send_from(&self, first: u64) -> Result<(), Failure> {
        let sent = stream::iter(first..self.batches.count()).map(|number| self.send(number));
        let mut sent = sent.buffered(BATCHES_AT_ONCE);
        let mut meter = Meter::new("batches sent");
        while sent.try_next().await.inspect_err(|_| note_open())?.is_some() {
            meter.add(1);
        }
        Ok(())
    }

    async fn send(&self, number: u64) -> Result<Import, Failure> {
        let request =
            AddBatchRequest { digest: self.batches.digest.to_vec(), number, batch: self.batches.get(number)? };
        self.calls.make(Call::Add(request)).await
    }

    async fn finish(&self) -> Result<Import, Failure> {
        loop {
            let request = FinishImportRequest { digest: self.batches.digest.to_vec() };
            let import = self.calls.make(Call::Finish(request)).await.inspect_err(|_| note_open())?;
            match import.phase() {
                Phase::Done => return Ok(import),
                Phase::Verifying => note("the leader verifies the import"),
                Phase::Failed => {
                    import.problems.iter().for_each(|problem| note(&one_line(problem)));
                    let advice = "empty the cluster with `roostctl import milvus --abort`";
                    return Err(Failure::Failed(format!("the verification has found these problems: {advice}")));
                }
                Phase::None | Phase::Receiving | Phase::Aborting => {
                    return Err(Failure::Failed("the import was aborted".to_owned()));
                }
            }
        }
    }
}

fn note_open() {
    note("the import has not ended: repeat the command to continue it, or use `roostctl import milvus --abort`");
}
