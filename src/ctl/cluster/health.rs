//! `roostctl cluster health`: reports the health of the Raft members and sets the exit code accordingly.

use roost_state_machine::pb::admin::{Alarm, HealthRequest, HealthResponse, Verdict};
use serde::Serialize;

use crate::context::Context;
use crate::exit::{CtlError, one_line};
use crate::output::{Report, format_pairs, or_dash};
use crate::view::alarm_table;

pub const HELP: &str = "\
JSON: {\"verdict\": healthy|degraded|unhealthy, \"reasons\": [text], \"alarms\": [...], \"leader\": id or null,
       \"term\", \"voters\", \"voters_reachable\"}
healthy: no problems. degraded: writes are served, but something needs attention. unhealthy: writes are not served.
The exit code is 6 unless healthy (with --allow-degraded: only when unhealthy).";

pub async fn run(ctx: &Context, allow_degraded: bool) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let health =
        Health::from(session.call_admin(HealthRequest {}, async |mut client, req| client.health(req).await).await?);
    ctx.output.print(&health)?;
    health.ensure_healthy(allow_degraded)
}

#[derive(Debug, Serialize)]
struct Health {
    verdict: &'static str,
    reasons: Vec<String>,
    alarms: Vec<Alarm>,
    leader: Option<u64>,
    term: u64,
    voters: u32,
    voters_reachable: u32,
}

impl From<HealthResponse> for Health {
    fn from(health: HealthResponse) -> Self {
        Health {
            verdict: match health.verdict() {
                Verdict::Healthy => "healthy",
                Verdict::Degraded => "degraded",
                // Treat a verdict that this binary does not support as unhealthy.
                Verdict::Unhealthy | Verdict::Unspecified => "unhealthy",
            },
            reasons: health.reasons,
            alarms: health.alarms,
            leader: health.leader,
            term: health.term,
            voters: health.voters,
            voters_reachable: health.voters_reachable,
        }
    }
}

impl Report for Health {
    fn table(&self) -> String {
        let mut text = format_pairs(&[
            ("verdict", self.verdict.to_owned()),
            ("leader", or_dash(self.leader)),
            ("term", self.term.to_string()),
            ("voters", format!("{} of {} reachable", self.voters_reachable, self.voters)),
        ]);
        for reason in &self.reasons {
            text.push_str(&format!("\n- {}", one_line(reason)));
        }
        if !self.alarms.is_empty() {
            text.push_str(&format!("\n\n{}", alarm_table(&self.alarms)));
        }
        text
    }
}

impl Health {
    fn ensure_healthy(&self, allow_degraded: bool) -> Result<(), CtlError> {
        match self.verdict {
            "healthy" => Ok(()),
            "degraded" if allow_degraded => Ok(()),
            verdict => Err(CtlError::Unhealthy(verdict.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_decides_the_exit_code() {
        let exit_code = |verdict: i32, allow_degraded| {
            let health = Health::from(HealthResponse { verdict, ..Default::default() });
            health.ensure_healthy(allow_degraded).map_err(|failure| failure.exit_code())
        };
        assert_eq!(exit_code(Verdict::Healthy.into(), false), Ok(()));
        assert_eq!(exit_code(Verdict::Degraded.into(), false), Err(6));
        assert_eq!(exit_code(Verdict::Degraded.into(), true), Ok(()));
        assert_eq!(exit_code(Verdict::Unhealthy.into(), true), Err(6));
        assert_eq!(exit_code(77, true), Err(6));
    }

    #[test]
    fn health_lists_reasons_and_alarms() {
        let alarm = Alarm { kind: "NOSPACE".into(), node_id: 3, message: "below 512 MiB".into(), ..Default::default() };
        let health = Health::from(HealthResponse {
            verdict: Verdict::Degraded.into(),
            reasons: vec!["node 3 does not answer".into()],
            alarms: vec![alarm],
            voters: 3,
            voters_reachable: 2,
            ..Default::default()
        });
        let text = health.table();
        assert!(text.contains("\n- node 3 does not answer\n\nKIND"), "{text}");
        assert!(text.contains("2 of 3 reachable"), "{text}");
    }
}
