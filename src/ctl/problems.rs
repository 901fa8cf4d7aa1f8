//! `roostctl problems`: lists the cluster's current problems, each with its start time, cause and remedy.

use roost_state_machine::pb::monitor::monitor_client::MonitorClient;
use roost_state_machine::pb::monitor::{ListProblemsRequest, ListProblemsResponse, Problem};

use super::context::Context;
use super::data::format_time;
use super::exit::{CtlError, one_line};
use super::health::ensure_healthy;
use super::output::Report;

pub const JSON_HELP: &str = "\
JSON: {\"state\": Healthy|Degraded|Unhealthy, \"node\": the member that answered,
  \"complete\": false without the leader's checks, \"checked_ms\", \"omitted\": problems after the first 50,
  \"age_ms\": of the checks, or 0 if they began after the call,
  \"problems\": [{\"kind\", \"subject\", \"state\", \"title\", \"cause\", \"since_ms\", \"remedy\",
                \"commands\": [line], \"database\": or null, \"collection\": or null}]}";

#[derive(Debug, clap::Args)]
pub struct ProblemsArgs {
    /// Exit with 0 if the cluster is degraded
    #[arg(long)]
    allow_degraded: bool,
    /// Show the last checks at once, and do not wait for new ones
    #[arg(long)]
    cached: bool,
}

pub async fn run(ctx: &Context, ProblemsArgs { allow_degraded, cached }: ProblemsArgs) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let rpc = session.call(ListProblemsRequest { cached }, async |channel, req| {
        MonitorClient::new(channel).list_problems(req).await
    });
    let response = rpc.await?;
    ctx.output.print(&response)?;
    ensure_healthy(effective_state(&response), allow_degraded)
}

/// A cluster that was checked only in part is not known to be healthy.
fn effective_state(response: &ListProblemsResponse) -> &str {
    if response.state == "Healthy" && !response.complete { "Degraded" } else { &response.state }
}

fn format_problem(problem: &Problem) -> String {
    // Such a problem leaves the cluster healthy.
    let label = if problem.state == "Healthy" { "One database" } else { &problem.state };
    let mut lines = vec![
        one_line(&format!("{label}: {} [{}]", problem.title, problem.kind)),
        format!("  since: {}", format_time(problem.since_ms)),
        format!("  why:   {}", one_line(&problem.cause)),
        format!("  do:    {}", one_line(&problem.remedy)),
    ];
    lines.extend(problem.commands.iter().map(|command| format!("         $ {}", one_line(command))));
    lines.join("\n")
}

impl Report for ListProblemsResponse {
    fn table(&self) -> String {
        let mut parts: Vec<String> = self.problems.iter().map(format_problem).collect();
        if self.omitted > 0 {
            parts.push(format!("and {} more problems", self.omitted));
        }
        if !self.complete {
            parts.push(format!("node {} has checked only the members: it has no report of a leader", self.node));
        } else if parts.is_empty() {
            parts.push("no problems".to_owned());
        }
        if self.age_ms > 0 {
            parts.push(format!("these checks began {:.1} s ago", self.age_ms as f64 / 1000.0));
        }
        parts.join("\n\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_is_well_only_with_the_leaders_checks() {
        let response = |complete| ListProblemsResponse { node: 2, complete, ..Default::default() }.table();
        assert_eq!(response(true), "no problems");
        assert!(response(false).starts_with("node 2 has checked only the members"));
        let old = ListProblemsResponse { state: "Healthy".into(), age_ms: 2500, ..Default::default() };
        assert!(old.table().ends_with("began 2.5 s ago") && effective_state(&old) == "Degraded");
    }
}
