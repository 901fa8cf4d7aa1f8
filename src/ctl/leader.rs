//! `roostctl leader show|transfer`: shows the Raft leader or transfers the leadership.

use clap::Subcommand;
use roost_state_machine::pb::admin::{LeaderShowResponse, LeaderTransferRequest, LeaderTransferResponse};

use super::context::Context;
use super::exit::CtlError;
use super::output::{Report, format_pairs, note, or_dash};

const SHOW_JSON: &str = "\
JSON: {\"leader\": id or null, \"term\": n, \"address\": {\"peer\", \"client\", \"internal\"} or null}
Queries all given endpoints and uses the answer with the highest term. Without a leader, the exit code is 4.";
const TRANSFER_JSON: &str = "JSON: {\"from\": id, \"to\": id, \"term\": n, \"took_ms\": n}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the current leader
    #[command(after_help = SHOW_JSON)]
    Show,
    /// Transfer the leadership to another voter and wait for the outcome
    #[command(after_help = TRANSFER_JSON)]
    Transfer {
        /// The new leader; default: the voter with the most up-to-date Raft log
        #[arg(value_name = "NODE_ID")]
        to: Option<u64>,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::Show => show(ctx).await,
        Command::Transfer { to } => transfer(ctx, to).await,
    }
}

impl Report for LeaderShowResponse {
    fn table(&self) -> String {
        let address = self.address.clone().unwrap_or_default();
        format_pairs(&[
            ("leader", or_dash(self.leader)),
            ("term", self.term.to_string()),
            ("peer", address.peer),
            ("client", address.client),
            ("internal", address.internal),
        ])
    }
}

async fn show(ctx: &Context) -> Result<(), CtlError> {
    let leader = latest_leader(ctx.dialer.probe_all().await)?;
    ctx.output.print(&leader)?;
    match leader.leader {
        Some(_) => Ok(()),
        None => Err(CtlError::NoLeader(format!("none was elected in term {}", leader.term))),
    }
}

/// Picks the response with the highest term. Within a term, a node that knows the leader is more up to date.
fn latest_leader(responses: Vec<Result<LeaderShowResponse, CtlError>>) -> Result<LeaderShowResponse, CtlError> {
    let mut newest: Option<LeaderShowResponse> = None;
    let mut failures = Vec::new();
    for response in responses {
        match response {
            Ok(response) => {
                let rank = |response: &LeaderShowResponse| (response.term, response.leader.is_some());
                if newest.as_ref().is_none_or(|newest| rank(newest) < rank(&response)) {
                    newest = Some(response);
                }
            }
            Err(failure) => failures.push(failure),
        }
    }
    newest.ok_or_else(|| most_informative(failures))
}

/// Prefers a node's error response over connection errors, which are otherwise merged into one.
fn most_informative(failures: Vec<CtlError>) -> CtlError {
    let mut reasons = Vec::new();
    for failure in failures {
        let CtlError::Unreachable(reason) = failure else { return failure };
        reasons.push(reason);
    }
    CtlError::Unreachable(reasons.join("; "))
}

impl Report for LeaderTransferResponse {
    fn table(&self) -> String {
        format!("leader {} -> {} in term {} after {} ms", self.from, self.to, self.term, self.took_ms)
    }
}

async fn transfer(ctx: &Context, to: Option<u64>) -> Result<(), CtlError> {
    // Give the server a slightly shorter timeout than ours, so that its error arrives before we time out.
    let timeout_ms = u32::try_from(ctx.dialer.timeout.as_millis() * 8 / 10).unwrap_or(u32::MAX);
    let request = LeaderTransferRequest { to, timeout_ms };
    let response = ctx.dialer.call_leader(request, async |mut client, req| client.leader_transfer(req).await).await?;
    if response.from == response.to {
        note(&format!("node {} is already the leader; nothing to do", response.to));
    }
    ctx.output.print(&response)
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::admin::Address;

    use super::*;

    fn reply(term: u64, leader: Option<u64>) -> Result<LeaderShowResponse, CtlError> {
        let address = leader.map(|id| Address { client: format!("c{id}:1"), ..Default::default() });
        Ok(LeaderShowResponse { leader, term, address })
    }

    fn unreachable() -> Result<LeaderShowResponse, CtlError> {
        Err(CtlError::Unreachable("n:1: refused".into()))
    }

    #[test]
    fn an_isolated_former_leader_is_outvoted_by_its_term() {
        let leader = latest_leader(vec![reply(3, Some(1)), unreachable(), reply(4, Some(2)), reply(4, None)]).unwrap();
        assert_eq!((leader.leader, leader.term), (Some(2), 4));
        assert_eq!(leader.address.unwrap().client, "c2:1");
    }

    #[test]
    fn the_documented_json() {
        let leader = latest_leader(vec![reply(9, None)]).unwrap();
        assert_eq!(serde_json::to_string(&leader).unwrap(), r#"{"leader":null,"term":9,"address":null}"#);
        let leader = latest_leader(vec![reply(9, Some(3))]).unwrap();
        assert_eq!(
            serde_json::to_string(&leader).unwrap(),
            r#"{"leader":3,"term":9,"address":{"peer":"","client":"c3:1","internal":""}}"#
        );
    }

    #[test]
    fn no_answer_is_unreachable_and_a_refusal_wins() {
        assert_eq!(latest_leader(vec![unreachable(), unreachable()]).unwrap_err().exit_code(), 3);
        let rejected = Err(CtlError::Failed("n:2: wrong secret".into()));
        assert_eq!(latest_leader(vec![unreachable(), rejected]).unwrap_err().exit_code(), 1);
    }
}
