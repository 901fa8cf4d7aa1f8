//! `roostctl log tail|level`: prints committed Raft log entries, or changes the nodes' logging level.

use std::time::Duration;

use clap::Subcommand;
use roost_state_machine::pb::admin::{LogEntry, LogTailRequest};
use roost_state_machine::pb::settings::{SetLogLevelRequest, SetLogLevelResponse};

use super::config::{client, format_confirmations};
use super::context::Context;
use super::exit::{CtlError, one_line};
use super::option;
use super::output::Report;

const JSON_HELP: &str =
    "JSON: one object a line: {\"index\", \"term\", \"kind\": command|membership|blank|..., \"text\"}";
const LEVEL_JSON: &str = "JSON: {\"confirmed\": [NODE], \"unconfirmed\": [{\"node\", \"reason\"}]}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show committed Raft log entries of a node, oldest first
    #[command(after_help = JSON_HELP)]
    Tail {
        /// Number of the newest entries to show
        #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20, conflicts_with = "from")]
        last: u32,
        /// Show every entry from this Raft log index on
        #[arg(long, value_name = "INDEX")]
        from: Option<u64>,
        /// Continue with new entries as they are committed
        #[arg(short, long)]
        follow: bool,
    },
    /// Add directives to log.level on the running nodes, in place of those that were added before
    #[command(after_help = LEVEL_JSON)]
    Level {
        /// A level, or tracing directives such as roost::datacoord=debug
        #[arg(required_unless_present = "reset")]
        directives: Option<String>,
        /// How long they hold, such as 10m; by default until the node restarts
        #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
        time: Option<Duration>,
        /// Only this member
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        node: Option<u64>,
        /// Return to log.level
        #[arg(long, conflicts_with_all = ["directives", "time"])]
        reset: bool,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::Tail { last, from, follow } => tail(ctx, last, from, follow).await,
        Command::Level { directives, time, node, reset: _ } => {
            let request = SetLogLevelRequest {
                directives: directives.unwrap_or_default(),
                duration_ms: time.map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
                node: node.unwrap_or(0),
                forwarded: false,
            };
            set_level(ctx, request).await
        }
    }
}

/// A number without a unit means seconds.
fn parse_duration(text: &str) -> Result<Duration, String> {
    let time = option::parse_duration(text, Duration::from_secs(1))?;
    if time.as_millis() == 0 { Err("the time is shorter than 1ms".to_owned()) } else { Ok(time) }
}

async fn set_level(ctx: &Context, request: SetLogLevelRequest) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let response = session.call(request, async |channel, req| client(channel).set_log_level(req).await).await?;
    ctx.output.print(&response)?;
    if response.confirmed.is_empty() {
        Err(CtlError::Failed("no node has changed its level".to_owned()))
    } else {
        Ok(())
    }
}

impl Report for SetLogLevelResponse {
    fn table(&self) -> String {
        format_confirmations(&self.confirmed, &self.unconfirmed).join("\n")
    }
}

async fn tail(ctx: &Context, last: u32, from: Option<u64>, follow: bool) -> Result<(), CtlError> {
    if last == 0 && from.is_none() && !follow {
        return Ok(());
    }
    let session = ctx.dialer.any_node().await?;
    // A quiet cluster may commit nothing for hours. HTTP/2 pings detect a node that is gone.
    let idle_timeout = (!follow).then_some(ctx.dialer.timeout);
    let request = LogTailRequest { from_index: from, last, follow };
    let mut stream =
        session.open_stream(request, idle_timeout, async |mut client, req| client.log_tail(req).await).await?;
    while let Some(entry) = stream.next().await? {
        ctx.output.print_line(&entry)?;
    }
    Ok(())
}

impl Report for LogEntry {
    fn table(&self) -> String {
        format!("{:>10} {:>4} {:<10} {}", self.index, self.term, one_line(&self.kind), one_line(&self.text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_one_line_in_both_formats() {
        let entry = LogEntry { index: 7, term: 2, kind: "command".into(), text: "create a\nb".into() };
        assert_eq!(entry.table(), "         7    2 command    create a b");
        let json = serde_json::to_string(&entry).unwrap();
        assert_eq!(json, r#"{"index":7,"term":2,"kind":"command","text":"create a\nb"}"#);
    }
}
