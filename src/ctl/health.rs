//! `roostctl health`: the checks of members, coordinators, nodes and loaded collections.

use super::Context;
use super::exit::{Failure, one_line};
use super::output::{Report, table};
use roost_core::limits;
use roost_core::pb::monitor::monitor_client::MonitorClient;
use roost_core::pb::monitor::{Check, CheckHealthRequest, CheckHealthResponse};

pub const JSON: &str = "\
JSON: {\"state\": Healthy|Degraded|Unhealthy,
  \"checks\": [{\"scope\", \"name\", \"state\", \"message\", \"time_ms\", \"duration_us\"}]}";

#[derive(Debug, clap::Args)]
pub struct Command {
    /// Also list the collections that are healthy
    #[arg(long)]
    all: bool,
    /// Exit with 0 if the cluster is degraded
    #[arg(long)]
    allow_degraded: bool,
}

pub async fn run(context: &Context, Command { all, allow_degraded }: Command) -> Result<(), Failure> {
    let session = context.dialer.with_leader().await?;
    let rpc = session.of(CheckHealthRequest { all }, async |channel, it| {
        MonitorClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX).check_health(it).await
    });
    let found = rpc.await?;
    context.output.print(&found)?;
    judge(&found.state, allow_degraded)
}

/// Returns the end of a command that has found this state.
pub fn judge(state: &str, allow_degraded: bool) -> Result<(), Failure> {
    match state {
        "Healthy" => Ok(()),
        "Degraded" if allow_degraded => Ok(()),
        state => Err(Failure::Unhealthy(state.to_lowercase())),
    }
}

impl Report for CheckHealthResponse {
    fn table(&self) -> String {
        let row = |check: &Check| {
            let took = format!("{:.1}ms", check.duration_us as f64 / 1000.0);
            vec![check.scope.clone(), one_line(&check.name), check.state.clone(), took, one_line(&check.message)]
        };
        table(&["SCOPE", "NAME", "STATE", "TOOK", "MESSAGE"], self.checks.iter().map(row))
    }
}
