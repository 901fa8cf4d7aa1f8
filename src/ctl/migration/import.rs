//! `roostctl import milvus`: moves Milvus' metadata into an empty Roost cluster. The command needs no state to resume:
//! a rerun builds the same batches, and Roost knows how many it has applied.

use std::convert::Infallible;
use std::path::PathBuf;

use futures::{StreamExt, TryStreamExt, stream};
use roost_migration::MetaKv;
use roost_state_machine::pb::migration::{AddBatchRequest, BeginImportRequest, FinishImportRequest, Import, Phase};
use roost_state_machine::state::cluster::migration::MigrationDigest;

use super::api::{MigrationApi, MigrationRpc};
use super::batches::ImportBatches;
use super::etcd_args::EtcdLoginArgs;
use super::meter::ProgressMeter;
use super::preflight::Preflight;
use super::source::ImportSource;
use super::summary::{MigrationResult, MigrationSummary};
use super::{fence, status};
use crate::config;
use crate::confirm::confirm;
use crate::connect::Endpoint;
use crate::context::Context;
use crate::exit::{CtlError, one_line};
use crate::output::{DoneReport, note, warn};
use crate::view::hex;

/// Batches are pipelined, so that the next batch has arrived by the time the leader has applied the previous one.
const BATCHES_IN_FLIGHT: usize = 4;
/// Roost stores at most this many characters of the source's description.
const DESCRIPTION_CHARS_MAX: usize = 200;
const LISTED_SESSIONS_MAX: usize = 20;
pub(super) const FENCED: &str = "an earlier import has fenced this metadata, which is outdated if Milvus' processes \
                                 have run on Roost since. Otherwise lift the fence with --abandon";
const UNFENCED: &str = "a file cannot be fenced, and a Milvus that starts on its old etcd would delete newer files: \
                        afterwards run `roostctl import milvus --fence --etcd HOST:PORT`";

pub const ABOUT: &str = "\
Move the metadata of a Milvus 2.6 or 3.0 into a running, empty Roost cluster.

Reads Milvus' keys from its etcd, or from a snapshot of it. All processes of Milvus must have stopped: sessions in an
etcd refuse the import, and a snapshot needs confirmation. A dry run works beside the running Milvus. It
needs no Roost, but asks one that answers whether it would take the import.

The import writes one key of the etcd, a fence that keeps Milvus from starting there. After an import from a snapshot,
set the fence with --fence. To return to that etcd before Milvus' processes have run on Roost, use --abandon.

Roost looks for a sample of the recorded files with its own settings. A dry run fails if it finds none, if the channels
or the kind of WAL differ from its settings, or if the WAL is RocksMQ. The import then warns and needs confirmation.

Roost serves nothing until the import is complete and verified. Repeat the command to continue after a break.
Afterwards, garbage collection waits for `roostctl gc release`.";

pub fn help() -> String {
    format!("{}\n{}", super::HELP, status::JSON_HELP)
}

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("action").required(true).args(["etcd", "snapshot", "status", "abort"]))]
pub struct ImportMilvusArgs {
    /// Client addresses of Milvus' etcd
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    etcd: Vec<Endpoint>,
    /// A file of `etcdctl snapshot save`
    #[arg(long, value_name = "FILE", conflicts_with = "EtcdLoginArgs")]
    snapshot: Option<PathBuf>,
    /// Milvus' etcd.rootPath
    #[arg(long, value_name = "PATH", default_value = "by-dev", value_parser = parse_root_path)]
    root_path: String,
    /// Only report what an import would do
    #[arg(long)]
    dry_run: bool,
    /// Show the open or the finished import
    #[arg(long, conflicts_with_all = ["dry_run", "root_path", "EtcdLoginArgs"])]
    status: bool,
    /// Abort the open import, so that the cluster is empty again
    #[arg(long, conflicts_with_all = ["dry_run", "root_path", "EtcdLoginArgs"])]
    abort: bool,
    /// Only keep Milvus from starting on the etcd
    #[arg(long, requires = "etcd", conflicts_with_all = ["dry_run", "abandon", "snapshot", "status", "abort"])]
    fence: bool,
    /// Close the imported cluster, and let Milvus start on the etcd again
    #[arg(long, requires = "etcd", conflicts_with_all = ["dry_run", "snapshot", "status", "abort"])]
    abandon: bool,
    #[command(flatten)]
    login: EtcdLoginArgs,
}

/// Strips trailing slashes, which Milvus ignores.
pub(super) fn parse_root_path(text: &str) -> Result<String, Infallible> {
    Ok(text.trim().trim_end_matches('/').to_owned())
}

pub async fn run(ctx: &Context, args: ImportMilvusArgs) -> Result<(), CtlError> {
    if args.status {
        return status::show(ctx).await;
    }
    if args.abort {
        return status::abort(ctx).await;
    }
    let root_path = &args.root_path;
    let client = args.login.client(ctx, args.etcd)?;
    let api = MigrationApi::new(&ctx.dialer);
    if args.abandon {
        return fence::abandon(ctx, client, root_path).await;
    }
    if args.fence {
        return fence_only(ctx, ImportSource::from_etcd(client, root_path).await?, root_path).await;
    }
    if !args.dry_run {
        precheck(ctx, &api, root_path).await?;
    }
    let source = match &args.snapshot {
        Some(file) => ImportSource::from_snapshot(file, root_path)?,
        None => ImportSource::from_etcd(client, root_path).await?,
    };
    let (batches, mut summary) = translate(&source, root_path)?;
    if args.dry_run {
        summary.preflight.warnings.extend(source.is_fenced.then(|| FENCED.to_owned()));
        check_with_roost(ctx, root_path, batches.digest, &mut summary).await;
        summary.obstacles_to_errors();
    }
    match summary.error() {
        Some(failure) => summary.print_and_fail(ctx, failure),
        None if args.dry_run => summary.print(ctx, MigrationResult::Checked),
        None => Importer { api, source, batches, root_path }.run(ctx, summary).await,
    }
}

pub(super) fn translate(source: &ImportSource, root_path: &str) -> Result<(ImportBatches, MigrationSummary), CtlError> {
    let (batches, report) = ImportBatches::build(&source.keys, root_path)?;
    let mut summary = MigrationSummary::new(source.description.clone(), root_path, &source.keys, report);
    summary.digest = Some(hex(&batches.digest.to_vec()));
    summary.sessions = roost_migration::sessions(&MetaKv::new(&source.keys, root_path))?;
    Ok((batches, summary))
}

async fn fence_only(ctx: &Context, mut source: ImportSource, root_path: &str) -> Result<(), CtlError> {
    check_stopped(&source, &roost_migration::sessions(&MetaKv::new(&source.keys, root_path))?)?;
    let (batches, _) = ImportBatches::build(&source.keys, root_path)?;
    source.fence(root_path, &batches.digest.to_vec()).await?;
    let done = DoneReport { kind: "import", name: "milvus", done: "fenced" };
    ctx.output.print(&done.with_text(format!("Milvus cannot start on {} any more", source.description)))
}

/// Fails if a live etcd has sessions. Sessions in a snapshot may be stale, so they only yield a warning.
fn check_stopped(source: &ImportSource, sessions: &[String]) -> Result<Option<String>, CtlError> {
    if sessions.is_empty() {
        return Ok(None);
    }
    let names: Vec<_> = sessions.iter().take(LISTED_SESSIONS_MAX).map(|name| one_line(name)).collect();
    let text = format!("{} has {} sessions ({})", source.description, sessions.len(), names.join(", "));
    if source.is_snapshot() {
        return Ok(Some(format!("{text}. What these processes wrote afterwards would be lost")));
    }
    Err(CtlError::Failed(format!("{text}: stop all processes of Milvus, and wait until their sessions have ended")))
}

/// Returns a BeginImport call that runs the server's checks without changing anything.
pub(super) fn check_only_rpc(root_path: &str) -> MigrationRpc {
    MigrationRpc::Begin(BeginImportRequest { root_path: root_path.to_owned(), check_only: true, ..Default::default() })
}

/// Fails fast if Roost is unreachable or not empty, because reading the source may take a minute. A root path mismatch
/// is reported later, because only the source shows whether the option or Roost's setting is wrong.
pub(super) async fn precheck(ctx: &Context, api: &MigrationApi<'_>, root_path: &str) -> Result<(), CtlError> {
    let is_new = api.call(MigrationRpc::Get).await?.phase() == Phase::None;
    if is_new && config::get_value(ctx, "etcd.root_path").await? == root_path {
        api.call(check_only_rpc(root_path)).await?;
    }
    Ok(())
}

/// Adds Roost's objections to the summary of a dry run, if Roost is reachable.
async fn check_with_roost(ctx: &Context, root_path: &str, digest: MigrationDigest, summary: &mut MigrationSummary) {
    // Probe first: unlike a migration call, the probe does not keep retrying an unreachable node.
    if let Err(failure) = ctx.dialer.any_node().await {
        summary.roost_checked = false;
        return note(&format!("Roost was not checked: {failure}"));
    }
    let api = MigrationApi::new(&ctx.dialer);
    match api.call(check_only_rpc(root_path)).await {
        Ok(import) if import.phase() == Phase::None || import.has_digest(digest) => {}
        Ok(import) => summary
            .report
            .refusals
            .add(format!("Roost has another import ({}): see `roostctl import milvus --status`", import.description)),
        Err(failure) => summary.report.refusals.add(failure.to_string()),
    }
    // Both calls may fail for the same reason.
    if let Err(failure) = compare_settings(&api, summary).await
        && summary.report.refusals.is_empty()
    {
        summary.report.refusals.add(failure.to_string());
    }
}

pub(super) async fn compare_settings(api: &MigrationApi<'_>, summary: &mut MigrationSummary) -> Result<(), CtlError> {
    summary.preflight.check_with_leader(api, &summary.report.needs, !summary.sessions.is_empty()).await
}

struct Importer<'a> {
    api: MigrationApi<'a>,
    source: ImportSource,
    batches: ImportBatches,
    root_path: &'a str,
}

impl Importer<'_> {
    async fn run(mut self, ctx: &Context, mut summary: MigrationSummary) -> Result<(), CtlError> {
        let existing = self.api.call(MigrationRpc::Get).await?;
        let is_rerun = existing.has_digest(self.batches.digest);
        if is_rerun && existing.phase() == Phase::Done {
            summary.kept_settings = existing.kept_settings;
            return summary.print(ctx, MigrationResult::DoneBefore);
        }
        if self.source.is_fenced && !is_rerun {
            summary.report.refusals.add(FENCED.to_owned());
            return summary.print_and_fail(ctx, CtlError::Failed(format!("refused: {FENCED}")));
        }
        // Check first, so that the operator is not prompted for an import that Roost would reject anyway.
        self.api.call(check_only_rpc(self.root_path)).await?;
        compare_settings(&self.api, &mut summary).await?;
        if let Err(failure) = self.confirm_risks(ctx, &summary) {
            return summary.print_and_fail(ctx, failure);
        }
        summary.obstacles_to_warnings();
        let import = self.begin().await?;
        if is_rerun {
            note(&format!("resuming after {} of {} batches", import.applied, import.batches));
        }
        self.send_from(import.applied).await?;
        self.source.check_unchanged(self.root_path).await?;
        let digest = self.batches.digest.to_vec();
        self.source.fence(self.root_path, &digest).await.inspect_err(|_| print_resume_hint())?;
        summary.kept_settings = self.finish().await?.kept_settings;
        summary.resumed = is_rerun;
        summary.print(ctx, MigrationResult::Done)
    }

    /// Prints a warning for each risk, even with `--yes`, and then prompts once.
    fn confirm_risks(&self, ctx: &Context, summary: &MigrationSummary) -> Result<(), CtlError> {
        let session_warning = check_stopped(&self.source, &summary.sessions)?;
        let Preflight { obstacles, warnings, .. } = &summary.preflight;
        let unfenced = self.source.is_snapshot().then(|| UNFENCED.to_owned());
        let risks: Vec<&String> = obstacles.iter().chain(warnings).chain(&session_warning).chain(&unfenced).collect();
        for risk in &risks {
            warn(&one_line(risk));
        }
        if risks.is_empty() { Ok(()) } else { confirm(ctx.yes, "Import it despite these warnings?") }
    }

    async fn begin(&self) -> Result<Import, CtlError> {
        let request = BeginImportRequest {
            digest: self.batches.digest.to_vec(),
            batches: self.batches.count(),
            root_path: self.root_path.to_owned(),
            description: self.source.description.chars().take(DESCRIPTION_CHARS_MAX).collect(),
            check_only: false,
        };
        self.api.call(MigrationRpc::Begin(request)).await
    }

    async fn send_from(&self, first: u64) -> Result<(), CtlError> {
        let sends = stream::iter(first..self.batches.count()).map(|number| self.send(number));
        let mut sends = sends.buffered(BATCHES_IN_FLIGHT);
        let mut meter = ProgressMeter::new("batches sent");
        while sends.try_next().await.inspect_err(|_| print_resume_hint())?.is_some() {
            meter.add(1);
        }
        Ok(())
    }

    async fn send(&self, number: u64) -> Result<Import, CtlError> {
        let request =
            AddBatchRequest { digest: self.batches.digest.to_vec(), number, batch: self.batches.get(number)? };
        self.api.call(MigrationRpc::Add(request)).await
    }

    async fn finish(&self) -> Result<Import, CtlError> {
        loop {
            let request = FinishImportRequest { digest: self.batches.digest.to_vec() };
            let import = self.api.call(MigrationRpc::Finish(request)).await.inspect_err(|_| print_resume_hint())?;
            match import.phase() {
                Phase::Done => return Ok(import),
                Phase::Verifying => note("the leader verifies the import"),
                Phase::Failed => {
                    for problem in &import.problems {
                        note(&one_line(problem));
                    }
                    let advice = "empty the cluster with `roostctl import milvus --abort`, then use --abandon";
                    return Err(CtlError::Failed(format!("the verification has found these problems: {advice}")));
                }
                Phase::None | Phase::Receiving | Phase::Aborting => {
                    return Err(CtlError::Failed("the import was aborted".to_owned()));
                }
            }
        }
    }
}

fn print_resume_hint() {
    note("the import has not ended: repeat the command to continue it, or use `roostctl import milvus --abort`");
}
