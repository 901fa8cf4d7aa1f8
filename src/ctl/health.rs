//! `roostctl health`: runs health checks on members, coordinators, worker nodes and loaded collections.

use roost_state_machine::limits;
use roost_state_machine::pb::monitor::monitor_client::MonitorClient;
use roost_state_machine::pb::monitor::{Check, CheckHealthRequest, CheckHealthResponse};

use super::context::Context;
use super::exit::{CtlError, one_line};
use super::output::{Report, table};

pub const JSON_HELP: &str = "\
JSON: {\"state\": Healthy|Degraded|Unhealthy,
  \"checks\": [{\"scope\", \"name\", \"state\", \"message\", \"time_ms\", \"duration_us\"}]}";

#[derive(Debug, clap::Args)]
pub struct HealthArgs {
    /// Also list the collections that are healthy
    #[arg(long)]
    all: bool,
    /// Exit with 0 if the cluster is degraded
    #[arg(long)]
    allow_degraded: bool,
}

pub async fn run(ctx: &Context, HealthArgs { all, allow_degraded }: HealthArgs) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let rpc = session.call(CheckHealthRequest { all }, async |channel, req| {
        MonitorClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX).check_health(req).await
    });
    let response = rpc.await?;
    ctx.output.print(&response)?;
    ensure_healthy(&response.state, allow_degraded)
}

/// Maps a health state to the command's result, which determines the exit code.
pub fn ensure_healthy(state: &str, allow_degraded: bool) -> Result<(), CtlError> {
    match state {
        "Healthy" => Ok(()),
        "Degraded" if allow_degraded => Ok(()),
        state => Err(CtlError::Unhealthy(state.to_lowercase())),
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
