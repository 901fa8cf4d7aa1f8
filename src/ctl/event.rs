//! `roostctl event list`: committed changes, one per line.

use std::time::{Duration, Instant};

use clap::{Subcommand, value_parser};
use serde::Serialize;

use super::data::time;
use super::exit::{Failure, one_line};
use super::output::{Report, note, warn};
use super::{Context, option};
use roost_core::pb::monitor::monitor_client::MonitorClient;
use roost_core::pb::monitor::{Event, ReadEventsRequest, ReadEventsResponse};
use roost_core::state::journal::KINDS;

const JSON: &str = "\
JSON: one object a line: {\"id\", \"time_ms\", \"kind\", \"action\", \"subject\", \"collection_id\", \"detail\",
  \"source\", \"user\"}, and with --stale \"stale\": true if no leader answered.
Missed events are reported on stderr.";
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show events, oldest first
    #[command(after_help = JSON)]
    List {
        /// Only events of these kinds
        #[arg(long, value_delimiter = ',', ignore_case = true, value_parser = option::word(KINDS))]
        kind: Vec<String>,
        /// Number of the newest events to show
        #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20, conflicts_with = "after")]
        #[arg(value_parser = value_parser!(u32).range(1..=1000))]
        last: u32,
        /// Show every event after this one
        #[arg(long, value_name = "ID")]
        after: Option<u64>,
        /// Continue with new events, on another node if this one fails
        #[arg(short, long)]
        follow: bool,
        /// Without a leader, show the events that the node has
        #[arg(long, conflicts_with = "follow")]
        stale: bool,
    },
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    let Command::List { kind: kinds, last, after, follow, stale } = command;
    let limit = if after.is_some() { 0 } else { last };
    let mut request = ReadEventsRequest { after, kinds, limit, wait: false, allow_stale: stale };
    let timeout = context.dialer.timeout;
    let mut found = read(context, &request, Instant::now() + timeout).await?;
    if found.stale {
        warn("no leader answered, so the node may lack the latest events");
    }
    loop {
        if found.missed > 0 {
            note(&format!("roostctl: missed {} events, which are no longer stored", found.missed));
        }
        let stale = stale.then_some(found.stale);
        found.events.iter().try_for_each(|event| context.output.print_line(&Line { event, stale }))?;
        if !found.more && !follow {
            return Ok(());
        }
        (request.after, request.limit, request.wait) = (Some(found.revision), 0, follow);
        // A call that waits for events may use up a whole timeout before another node is tried.
        let deadline = Instant::now() + if follow { timeout * 2 } else { timeout };
        found = loop {
            match read(context, &request, deadline.min(Instant::now() + timeout)).await {
                Err(_) if Instant::now() + RETRY_PAUSE < deadline => tokio::time::sleep(RETRY_PAUSE).await,
                outcome => break outcome?,
            }
        };
    }
}

async fn read(
    context: &Context,
    request: &ReadEventsRequest,
    deadline: Instant,
) -> Result<ReadEventsResponse, Failure> {
    let session = match request.allow_stale {
        true => context.dialer.any().await?,
        false => context.dialer.with_leader_until(deadline.into()).await?,
    };
    session.of(request.clone(), |channel, it| async move { MonitorClient::new(channel).read_events(it).await }).await
}

#[derive(Debug, Serialize)]
struct Line<'e> {
    #[serde(flatten)]
    event: &'e Event,
    #[serde(skip_serializing_if = "Option::is_none")]
    stale: Option<bool>,
}

impl Report for Line<'_> {
    fn table(&self) -> String {
        let Event { id, time_ms, kind, action, subject, detail, source, user, .. } = self.event;
        let detail = if detail.is_empty() { String::new() } else { format!(": {detail}") };
        let by = if user.is_empty() { source.clone() } else { format!("{user} at {source}") };
        format!("{id:>8} {} {}", time(*time_ms), one_line(&format!("{kind} {subject} {action}{detail} (by {by})")))
    }
}
