//! `roostctl wal`: shows the kind of each channel's WAL, and changes it. The leader does the work.

use std::time::Duration;

use clap::Subcommand;
use roost_state_machine::pb::roost_streaming::{ChangeWalRequest, ChannelWal, DescribeWalRequest, DescribeWalResponse};
use roost_state_machine::state::streaming::wal_change::LOSS_ADVICE;
use serde::Serialize;

use super::channel::client;
use super::confirm::confirm;
use super::connect::parse_timeout;
use super::context::Context;
use super::data::{format_time, non_empty, non_zero};
use super::exit::{CtlError, one_line};
use super::output::{DoneReport, Report, or_dash, table};
use super::wait::{self, Poll, Progress};

const STATUS_JSON: &str = "\
JSON: {\"channels\": [{\"name\", \"kind\", \"stage\"}], \"checking\": kind or null,
  \"change\": {\"target\", \"started_ms\", \"ended_ms\", \"obstacle\"} or null}
The stage is waiting, flushing, draining, closing, opening, reading or done, and null while no change runs.";
const CHANGE_HELP: &str = "\
Every streaming node first proves that it can use the target. The channels then change one after another, and the writes
to each wait for a moment. The command returns when a strong read has passed on all of them. The change goes on if the
command is interrupted, and the same command waits for it again.

JSON: {\"kind\": \"wal\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show each channel's kind of WAL, and its stage in a change
    #[command(after_help = STATUS_JSON)]
    Status,
    /// Move all channels to another kind of WAL, while the cluster serves
    #[command(after_help = CHANGE_HELP)]
    Change(ChangeArgs),
}

#[derive(Debug, clap::Args)]
pub struct ChangeArgs {
    /// The new kind
    #[arg(value_parser = ["woodpecker", "kafka", "pulsar"], ignore_case = true)]
    kind: String,
    /// Only check the nodes and the target
    #[arg(long)]
    dry_run: bool,
    /// Return once the check has passed
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    /// The longest wait; the work goes on after it
    #[arg(long, value_name = "TIME", default_value = wait::TIMEOUT_DEFAULT, value_parser = parse_timeout)]
    wait_timeout: Duration,
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::Status => ctx.output.print(&WalStatus::from(describe(ctx).await?)),
        Command::Change(args) => change(ctx, args).await,
    }
}

async fn describe(ctx: &Context) -> Result<DescribeWalResponse, CtlError> {
    let session = ctx.dialer.any_node().await?;
    session.call(DescribeWalRequest {}, async |channel, req| client(channel).describe_wal(req).await).await
}

async fn change(ctx: &Context, args: ChangeArgs) -> Result<(), CtlError> {
    let kind = args.kind.to_lowercase();
    let question = question(&describe(ctx).await?, &kind).filter(|_| !args.dry_run);
    if let Some(question) = &question {
        confirm(ctx.yes, question)?;
    }
    let accept_loss = question.is_some_and(|question| question.contains(LOSS_ADVICE));
    let session = ctx.dialer.with_leader().await?;
    let request = ChangeWalRequest { kind: kind.clone(), dry_run: args.dry_run, accept_loss };
    let check = session.call(request, async |channel, req| client(channel).change_wal(req).await).await?.check;
    let refused = |reason: &str| CtlError::Failed(format!("the WAL cannot change to {kind}: {reason}"));
    let poll = async || {
        let state = describe(ctx).await?;
        let own_check = state.check.as_ref().filter(|last| last.number == check);
        if own_check.is_some_and(|last| last.is_running) {
            let detail = "every streaming node tries the target".to_owned();
            return Ok(Poll::Pending(Progress { state: "checking".to_owned(), percent: None, detail }));
        }
        if args.dry_run && own_check.is_some_and(|last| last.error.is_empty()) {
            return Ok(Poll::Done(("checked", format!("every streaming node can use {kind}"))));
        }
        Ok(match state.has_reached(&kind, check).map_err(|reason| refused(&reason))? {
            true => Poll::Done(("changed", format!("all {} channels are in {kind}", state.channels.len()))),
            false if args.no_wait => {
                Poll::Done(("begun", "the change has begun; see `roostctl wal status`".to_owned()))
            }
            false => Poll::Pending(progress(&state)),
        })
    };
    let (done, text) = wait::until(&format!("the change to {kind}"), args.wait_timeout, poll).await?;
    ctx.output.print(&DoneReport { kind: "wal", name: &kind, done }.with_text(text))
}

/// Returns `None` if the command would only wait.
fn question(state: &DescribeWalResponse, kind: &str) -> Option<String> {
    let change = state.change.clone().unwrap_or_default();
    if change.target == kind && change.ended_ms == 0 {
        return non_empty(change.obstacle).map(|obstacle| format!("The change waits: {}. Go on?", one_line(&obstacle)));
    }
    if state.has_reached(kind, 0) == Ok(true) {
        return None;
    }
    let reuse = if kind != "woodpecker" && change.former.iter().any(|former| former == kind) {
        format!(" The cluster has used {kind} before, so that lasts until the channel's old topic is read.")
    } else {
        String::new()
    };
    Some(format!("The writes to each channel wait while it moves.{reuse} Change the WAL to {kind}?"))
}

fn progress(state: &DescribeWalResponse) -> Progress {
    let count = |stage: &str| state.channels.iter().filter(|channel| channel.stage == stage).count();
    let mut parts = vec![format!("{} of {} channels done", count("done"), state.channels.len())];
    let begun = state.channels.iter().filter(|channel| !matches!(channel.stage.as_str(), "done" | "waiting"));
    parts.extend(begun.map(|channel| format!("{} is {}", channel.name, channel.stage)));
    parts.extend(state.change.as_ref().and_then(|change| non_empty(change.obstacle.clone())));
    Progress { state: "changing".to_owned(), percent: None, detail: parts.join(", ") }
}

#[derive(Debug, Serialize)]
struct WalStatus {
    channels: Vec<ChannelView>,
    checking: Option<String>,
    change: Option<ChangeView>,
}

#[derive(Debug, Serialize)]
struct ChannelView {
    name: String,
    kind: Option<String>,
    stage: Option<String>,
}

#[derive(Debug, Serialize)]
struct ChangeView {
    target: String,
    started_ms: u64,
    ended_ms: Option<u64>,
    obstacle: Option<String>,
}

impl From<DescribeWalResponse> for WalStatus {
    fn from(state: DescribeWalResponse) -> Self {
        let channel =
            |ChannelWal { name, kind, stage }| ChannelView { name, kind: non_empty(kind), stage: non_empty(stage) };
        WalStatus {
            channels: state.channels.into_iter().map(channel).collect(),
            checking: state.check.filter(|check| check.is_running).map(|check| check.target),
            change: state.change.map(|change| ChangeView {
                target: change.target,
                started_ms: change.started_ms,
                ended_ms: non_zero(change.ended_ms),
                obstacle: non_empty(change.obstacle),
            }),
        }
    }
}

impl Report for WalStatus {
    fn table(&self) -> String {
        if self.channels.is_empty() {
            return "no channels: no streaming node has registered yet".to_owned();
        }
        let row = |channel: &ChannelView| {
            vec![channel.name.clone(), or_dash(channel.kind.as_ref()), or_dash(channel.stage.as_ref())]
        };
        let mut lines = vec![table(&["CHANNEL", "WAL", "STAGE"], self.channels.iter().map(row))];
        lines.extend(self.checking.as_ref().map(|kind| format!("the streaming nodes are trying {kind}")));
        if let Some(ChangeView { target, started_ms, ended_ms, obstacle }) = &self.change {
            lines.push(match ended_ms {
                Some(ended_ms) => format!("changed to {target} at {}", format_time(*ended_ms)),
                None => format!("changing to {target} since {}", format_time(*started_ms)),
            });
            lines.extend(obstacle.as_ref().map(|obstacle| format!("the last attempt failed: {}", one_line(obstacle))));
        }
        lines.join("\n")
    }
}
