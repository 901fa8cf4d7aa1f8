//! `roostctl migrate`: moves a running Milvus onto Roost. The leader does the work, so any command can be repeated.

use std::time::Duration;

use roost_state_machine::pb::migration::{CutOverRequest, MoveStage, MoveStatus, StartMoveRequest};

use super::api::{MigrationApi, MoveRpc};
use super::etcd_args::EtcdLoginArgs;
use super::import::{self, FENCED, parse_root_path};
use super::move_status::MoveReport;
use super::source::ImportSource;
use super::summary::{MigrationResult, MigrationSummary};
use crate::confirm::confirm;
use crate::connect::{Endpoint, parse_timeout};
use crate::context::Context;
use crate::exit::{CtlError, one_line};
use crate::output::{note, warn};
use crate::wait::{self, Poll, Progress};

/// What a cut takes beyond its limit: a last round of copying before it, and the exit of mixcoord after it.
const CUT_MARGIN: Duration = Duration::from_secs(15);

pub const ABOUT: &str = "\
Move a running Milvus 2.6 or 3.0 onto this empty cluster, without a stop.
After `start`, Roost forwards the etcd API to Milvus' etcd. Restart each process of Milvus, also mixcoord, with Roost as
its etcd. `cutover` then ends mixcoord and takes its place, while the nodes keep their channels and segments.
Afterwards, garbage collection waits for `roostctl gc release`.";

const STATUS_JSON: &str = "\
JSON: {\"stage\": \"none\", \"forwarding\", \"holding\", \"ending\" or \"done\", \"etcd\": [address], \"root_path\",
 \"began_ms\", \"processes\": [{\"name\", \"address\", \"uses_roost\"}], \"segments\", \"segments_left\",
 \"blockers\": [text], \"failure\", \"held_for_ms\"}";

const START_JSON: &str = "JSON: as for `import milvus`, with the outcome \"started\"";

#[derive(clap::Subcommand, Debug)]
pub enum Command {
    /// Check Milvus' metadata, and forward the etcd API to its etcd; repeat it to change the addresses or the login
    #[command(after_help = START_JSON)]
    Start(StartArgs),
    /// Show what is left before the cut, and which processes still use the old etcd
    #[command(after_help = STATUS_JSON)]
    Status,
    /// Wait until nothing is left, and take the place of Milvus' coordinator
    #[command(after_help = STATUS_JSON)]
    Cutover {
        /// The longest time for which Milvus' calls to its etcd wait; beyond it the cut undoes itself
        #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_timeout)]
        limit: Duration,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Wait until all processes use the old etcd again, and empty this cluster
    #[command(after_help = STATUS_JSON)]
    Abort(WaitArgs),
}

#[derive(clap::Args, Debug)]
pub struct StartArgs {
    /// Client addresses of Milvus' etcd. Each node of Roost connects to them, and needs the same files for TLS
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    etcd: Vec<Endpoint>,
    /// Milvus' etcd.rootPath
    #[arg(long, value_name = "PATH", default_value = "by-dev", value_parser = parse_root_path)]
    root_path: String,
    #[command(flatten)]
    login: EtcdLoginArgs,
}

#[derive(clap::Args, Debug)]
pub struct WaitArgs {
    /// The longest wait for what is left
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_timeout)]
    wait_timeout: Duration,
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    let api = MigrationApi::new(&ctx.dialer);
    let status = match command {
        Command::Start(args) => return start(ctx, &api, args).await,
        Command::Status => api.call_move(&MoveRpc::Get).await?,
        Command::Cutover { limit, wait } => cut_over(ctx, api, limit, wait.wait_timeout).await?,
        Command::Abort(wait) => abort(&api, wait.wait_timeout).await?,
    };
    ctx.output.print(&MoveReport::from(status))
}

async fn start(ctx: &Context, api: &MigrationApi<'_>, args: StartArgs) -> Result<(), CtlError> {
    let root_path = args.root_path;
    let client = args.login.client(ctx, args.etcd)?;
    let etcd = args.login.for_nodes(&client)?;
    import::precheck(ctx, api, &root_path).await?;
    let stage = api.call_move(&MoveRpc::Get).await?.stage();
    let source = ImportSource::from_etcd(client, &root_path).await?;
    let (_, mut summary) = import::translate(&source, &root_path)?;
    // Processes that run through Roost depend on a new address or password, whatever the report says.
    if stage == MoveStage::None {
        summary.report.refusals.lines.extend(source.is_fenced.then(|| FENCED.to_owned()));
        if let Err(failure) = check(ctx, api, &root_path, &mut summary).await {
            return summary.print_and_fail(ctx, failure);
        }
    }
    summary.obstacles_to_warnings();
    summary.sessions.clear();
    summary.digest = None;
    if stage == MoveStage::Done {
        return summary.print(ctx, MigrationResult::DoneBefore);
    }
    let status = api.call_move(&MoveRpc::Start(StartMoveRequest { etcd: Some(etcd), root_path })).await?;
    if let Some(first) = status.blockers.first() {
        let advice = "restart no process of Milvus before this command has succeeded";
        return Err(CtlError::Failed(format!("the move has begun, but {}: {advice}", one_line(first))));
    }
    summary.print(ctx, MigrationResult::Started)
}

/// Makes the checks of an import.
async fn check(
    ctx: &Context,
    api: &MigrationApi<'_>,
    root_path: &str,
    summary: &mut MigrationSummary,
) -> Result<(), CtlError> {
    summary.error().map_or(Ok(()), Err)?;
    api.call(import::check_only_rpc(root_path)).await?;
    import::compare_settings(api, summary).await?;
    let risks: Vec<&String> = summary.preflight.obstacles.iter().chain(&summary.preflight.warnings).collect();
    for risk in &risks {
        warn(&one_line(risk));
    }
    if risks.is_empty() { Ok(()) } else { confirm(ctx.yes, "Begin the move despite these warnings?") }
}

async fn cut_over(
    ctx: &Context,
    api: MigrationApi<'_>,
    limit: Duration,
    wait_timeout: Duration,
) -> Result<MoveStatus, CtlError> {
    if !matches!(api.call_move(&MoveRpc::Get).await?.stage(), MoveStage::None | MoveStage::Done) {
        confirm(ctx.yes, "End Milvus' coordinator, and take its place? The way back then needs a stop.")?;
    }
    let api = api.waiting_longer(limit.saturating_add(CUT_MARGIN));
    let cut = MoveRpc::CutOver(CutOverRequest { limit_ms: u64::try_from(limit.as_millis()).unwrap_or(u64::MAX) });
    repeat(&api, &cut, wait_timeout, |status| {
        if status.failure.is_empty() {
            return Ok(status.stage() == MoveStage::Done);
        }
        let failure = one_line(&status.failure);
        Err(CtlError::Failed(format!("the cut has failed, and Milvus keeps its coordinator: {failure}")))
    })
    .await
}

async fn abort(api: &MigrationApi<'_>, wait_timeout: Duration) -> Result<MoveStatus, CtlError> {
    if api.call_move(&MoveRpc::Get).await?.processes.iter().any(|process| process.uses_roost) {
        note("restart the processes of Milvus with their old etcd; Roost forwards their calls until then");
    }
    repeat(api, &MoveRpc::Abort, wait_timeout, |status| Ok(status.blockers.is_empty())).await
}

/// Makes the call until it has taken effect. Nothing goes on in the background after the time limit.
async fn repeat(
    api: &MigrationApi<'_>,
    call: &MoveRpc,
    wait_timeout: Duration,
    is_done: impl Fn(&MoveStatus) -> Result<bool, CtlError>,
) -> Result<MoveStatus, CtlError> {
    let mut blockers = Vec::new();
    let polling = wait::until("the move", wait_timeout, async || {
        blockers.clear();
        let status = api.call_move(call).await?;
        blockers.clone_from(&status.blockers);
        Ok(if is_done(&status)? { Poll::Done(status) } else { waiting(&status) })
    });
    match polling.await {
        Err(CtlError::TimedOut(_)) if !blockers.is_empty() => {
            let waited = humantime::format_duration(wait_timeout);
            Err(CtlError::TimedOut(format!("gave up after {waited}: {}", one_line(&blockers.join("; ")))))
        }
        outcome => outcome,
    }
}

fn waiting(status: &MoveStatus) -> Poll<MoveStatus> {
    let detail = match status.blockers.as_slice() {
        [] => "a cut is under way".to_owned(),
        [only] => only.clone(),
        [first, more @ ..] => format!("{first} (and {} more)", more.len()),
    };
    Poll::Pending(Progress { state: "waiting".to_owned(), percent: None, detail })
}
