//! `roostctl leader show|transfer`.

use clap::Subcommand;
use serde::Serialize;

use super::Context;
use super::connect::Endpoint;
use super::exit::Failure;
use super::output::{Report, facts, note, or_dash};
use roost_core::pb::admin::{Address, LeaderShowResponse, LeaderTransferRequest, LeaderTransferResponse};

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
        /// The new leader; default: the voter that has most of the log
        #[arg(value_name = "NODE_ID")]
        to: Option<u64>,
    },
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::Show => show(context).await,
        Command::Transfer { to } => transfer(context, to).await,
    }
}

#[derive(Debug, PartialEq, Serialize)]
struct Leader {
    leader: Option<u64>,
    term: u64,
    address: Option<Address>,
}

impl Report for Leader {
    fn table(&self) -> String {
        let address = self.address.clone().unwrap_or_default();
        facts(&[
            ("leader", or_dash(self.leader)),
            ("term", self.term.to_string()),
            ("peer", address.peer),
            ("client", address.client),
            ("internal", address.internal),
        ])
    }
}

async fn show(context: &Context) -> Result<(), Failure> {
    let leader = newest(context.dialer.every().await)?;
    context.output.print(&leader)?;
    match leader.leader {
        Some(_) => Ok(()),
        None => Err(Failure::NoLeader(format!("none was elected in term {}", leader.term))),
    }
}

/// Returns the answer with the highest term. Within a term, a node that has a leader is more up to date than one
/// without.
fn newest(answers: Vec<(Endpoint, Result<LeaderShowResponse, Failure>)>) -> Result<Leader, Failure> {
    let mut newest: Option<LeaderShowResponse> = None;
    let mut failures = Vec::new();
    for (_, answer) in answers {
        match answer {
            Ok(answer) => {
                let rank = |answer: &LeaderShowResponse| (answer.term, answer.leader.is_some());
                if newest.as_ref().is_none_or(|newest| rank(newest) < rank(&answer)) {
                    newest = Some(answer);
                }
            }
            Err(failure) => failures.push(failure),
        }
    }
    match newest {
        Some(newest) => Ok(Leader {
            leader: newest.leader,
            term: newest.term,
            address: newest.address.filter(|_| newest.leader.is_some()),
        }),
        None => Err(most_telling(failures)),
    }
}

/// Returns the most informative failure. A refusal is more informative than an unreachable node.
fn most_telling(failures: Vec<Failure>) -> Failure {
    let (away, refusing): (Vec<_>, Vec<_>) =
        failures.into_iter().partition(|failure| matches!(failure, Failure::Unreachable(_)));
    let texts = away.iter().map(|failure| match failure {
        Failure::Unreachable(why) => why.clone(),
        other => other.to_string(),
    });
    let away = texts.collect::<Vec<_>>().join("; ");
    refusing.into_iter().next().unwrap_or(Failure::Unreachable(away))
}

impl Report for LeaderTransferResponse {
    fn table(&self) -> String {
        format!("leader {} -> {} in term {} after {} ms", self.from, self.to, self.term, self.took_ms)
    }
}

async fn transfer(context: &Context, to: Option<u64>) -> Result<(), Failure> {
    // The server's timeout is a little shorter than ours, so that its reason arrives.
    let timeout_ms = u32::try_from(context.dialer.timeout.as_millis() * 8 / 10).unwrap_or(u32::MAX);
    let request = LeaderTransferRequest { to, timeout_ms };
    let done = context.dialer.on_leader(request, async |mut client, it| client.leader_transfer(it).await).await?;
    if done.from == done.to {
        note(&format!("node {} is already the leader; nothing to do", done.to));
    }
    context.output.print(&done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use roost_core::pb::admin::Address;

    fn answered(term: u64, leader: Option<u64>) -> (Endpoint, Result<LeaderShowResponse, Failure>) {
        let address = leader.map(|id| Address { client: format!("c{id}:1"), ..Default::default() });
        ("n:1".parse().unwrap(), Ok(LeaderShowResponse { leader, term, address }))
    }

    fn away() -> (Endpoint, Result<LeaderShowResponse, Failure>) {
        ("n:1".parse().unwrap(), Err(Failure::Unreachable("n:1: refused".into())))
    }

    #[test]
    fn an_isolated_former_leader_is_outvoted_by_its_term() {
        let leader = newest(vec![answered(3, Some(1)), away(), answered(4, Some(2)), answered(4, None)]).unwrap();
        assert_eq!((leader.leader, leader.term), (Some(2), 4));
        assert_eq!(leader.address.unwrap().client, "c2:1");
    }

    #[test]
    fn the_documented_json() {
        let leader = newest(vec![answered(9, None)]).unwrap();
        assert_eq!(serde_json::to_string(&leader).unwrap(), r#"{"leader":null,"term":9,"address":null}"#);
        let leader = newest(vec![answered(9, Some(3))]).unwrap();
        assert_eq!(
            serde_json::to_string(&leader).unwrap(),
            r#"{"leader":3,"term":9,"address":{"peer":"","client":"c3:1","internal":""}}"#
        );
    }

    #[test]
    fn no_answer_is_unreachable_and_a_refusal_wins() {
        assert_eq!(newest(vec![away(), away()]).unwrap_err().exit_code(), 3);
        let refusing = ("n:2".parse().unwrap(), Err(Failure::Failed("n:2: wrong secret".into())));
        assert_eq!(newest(vec![away(), refusing]).unwrap_err().exit_code(), 1);
    }
}
