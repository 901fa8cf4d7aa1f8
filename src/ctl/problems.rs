//! `roostctl problems`: what is wrong, since when, why, and what to do.

use super::Context;
use super::data::time;
use super::exit::{Failure, one_line};
use super::health::judge;
use super::output::Report;
use roost_core::pb::monitor::monitor_client::MonitorClient;
use roost_core::pb::monitor::{ListProblemsRequest, ListProblemsResponse, Problem};

pub const JSON: &str = "\
JSON: {\"state\": Healthy|Degraded|Unhealthy, \"node\": the member that answered,
  \"complete\": false without the leader's checks, \"checked_ms\", \"omitted\": problems after the first 50,
  \"age_ms\": of the checks, or 0 if they began after the call,
  \"problems\": [{\"kind\", \"subject\", \"state\", \"title\", \"cause\", \"since_ms\", \"remedy\",
                \"commands\": [line], \"database\": or null, \"collection\": or null}]}";

#[derive(Debug, clap::Args)]
pub struct Command {
    /// Exit with 0 if the cluster is degraded
    #[arg(long)]
    allow_degraded: bool,
    /// Show the last checks at once, and do not wait for new ones
    #[arg(long)]
    cached: bool,
}

pub async fn run(context: &Context, Command { allow_degraded, cached }: Command) -> Result<(), Failure> {
    let session = context.dialer.any().await?;
    let rpc = session
        .of(ListProblemsRequest { cached }, async |channel, it| MonitorClient::new(channel).list_problems(it).await);
    let found = rpc.await?;
    context.output.print(&found)?;
    judge(verdict(&found), allow_degraded)
}

/// A cluster that was checked only in part is not known to be healthy.
fn verdict(found: &ListProblemsResponse) -> &str {
    if found.state == "Healthy" && !found.complete { "Degraded" } else { &found.state }
}

fn paragraph(problem: &Problem) -> String {
    let mut lines = vec![
        one_line(&format!("{}: {} [{}]", problem.state, problem.title, problem.kind)),
        format!("  since: {}", time(problem.since_ms)),
        format!("  why:   {}", one_line(&problem.cause)),
        format!("  do:    {}", one_line(&problem.remedy)),
    ];
    lines.extend(problem.commands.iter().map(|command| format!("         $ {}", one_line(command))));
    lines.join("\n")
}

impl Report for ListProblemsResponse {
    fn table(&self) -> String {
        let mut parts: Vec<String> = self.problems.iter().map(paragraph).collect();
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
        let found = |complete| ListProblemsResponse { node: 2, complete, ..Default::default() }.table();
        assert_eq!(found(true), "no problems");
        assert!(found(false).starts_with("node 2 has checked only the members"));
        let old = ListProblemsResponse { state: "Healthy".into(), age_ms: 2500, ..Default::default() };
        assert!(old.table().ends_with("began 2.5 s ago") && verdict(&old) == "Degraded");
    }
}
