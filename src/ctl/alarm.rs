//! `roostctl alarm list|disarm`: lists and clears the cluster's alarms.

use clap::Subcommand;
use roost_state_machine::pb::admin::{Alarm, AlarmDisarmRequest, AlarmListRequest};
use serde::Serialize;

use super::confirm::confirm;
use super::context::Context;
use super::exit::CtlError;
use super::output::{Report, warn};
use super::view::alarm_table;

const JSON_HELP: &str = "JSON: {\"alarms\": [{\"kind\", \"node_id\", \"message\"}]}";
const KINDS: [&str; 3] = ["NOSPACE", "CORRUPT", "INVARIANT"];

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the raised alarms
    #[command(after_help = JSON_HELP)]
    List,
    /// Clear alarms whose cause is gone; prints the cleared alarms
    #[command(after_help = JSON_HELP)]
    Disarm {
        /// Only alarms of this kind: NOSPACE, CORRUPT or INVARIANT
        #[arg(long)]
        kind: Option<String>,
        /// Only alarms that this member raised
        #[arg(long, value_name = "NODE_ID", value_parser = clap::value_parser!(u64).range(1..))]
        node: Option<u64>,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List => list(ctx).await,
        Command::Disarm { kind, node } => disarm(ctx, kind, node).await,
    }
}

async fn list(ctx: &Context) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let rpc = session.call_admin(AlarmListRequest {}, async |mut client, req| client.alarm_list(req).await);
    let alarms = Alarms { alarms: rpc.await?.alarms };
    ctx.output.print(&alarms)
}

async fn disarm(ctx: &Context, kind: Option<String>, node: Option<u64>) -> Result<(), CtlError> {
    let kind = kind.map(|kind| kind.to_ascii_uppercase());
    if let Some(kind) = kind.as_deref().filter(|kind| !KINDS.contains(kind)) {
        warn(&format!("--kind {kind} is unknown; known are {}", KINDS.join(", ")));
    }
    let kind_label = kind.as_deref().unwrap_or("every");
    let node_suffix = node.map_or_else(String::new, |node| format!(" of node {node}"));
    confirm(ctx.yes, &format!("Clear {kind_label} alarm{node_suffix}? Writes that it blocked will resume."))?;
    let request = AlarmDisarmRequest { kind: kind.unwrap_or_default(), node_id: node.unwrap_or_default() };
    let rpc = ctx.dialer.call_leader(request, async |mut client, req| client.alarm_disarm(req).await);
    let alarms = Alarms { alarms: rpc.await?.alarms };
    ctx.output.print(&alarms)
}

#[derive(Debug, Serialize)]
struct Alarms {
    alarms: Vec<Alarm>,
}

impl Report for Alarms {
    fn table(&self) -> String {
        if self.alarms.is_empty() { "no alarms".to_owned() } else { alarm_table(&self.alarms) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_alarms_are_shown_as_text_and_as_an_empty_list() {
        let none = Alarms { alarms: Vec::new() };
        assert_eq!(none.table(), "no alarms");
        assert_eq!(serde_json::to_string(&none).unwrap(), r#"{"alarms":[]}"#);
    }
}
