//! `roostctl state hash`: compares state machine hashes to check that the members have not diverged.

use std::collections::BTreeMap;

use clap::Subcommand;
use roost_state_machine::pb::admin::{MemberListRequest, StateHashRequest, StateHashResponse};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::exit::CtlError;
use super::limits;
use super::output::{Report, or_dash, table};
use super::session::CtlSession;
use super::view::hex;

const JSON_HELP: &str = "\
JSON: {\"index\", \"equal\": bool, \"nodes\": [{\"node_id\", \"hash\": hex or null, \"error\": text or null}]}
With --all, the members are queried until all that answer report the hash at one common index. The exit code is 1 if
hashes differ, if a member does not answer, or if no common index was found within --timeout.";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the hash over all replicated rows
    #[command(after_help = JSON_HELP)]
    Hash {
        /// Compare all members at a common applied index
        #[arg(long)]
        all: bool,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    let Command::Hash { all } = command;
    let session = ctx.dialer.any_node().await?;
    if !all {
        let response = fetch_hash(&session, 0).await?;
        let now = response.now.unwrap_or_default();
        let node = NodeHash { node_id: response.node_id, hash: Some(hex(&now.hash)), error: None };
        return ctx.output.print(&HashReport { index: now.index, equal: true, nodes: vec![node] });
    }
    let hashes = compare(ctx, &session).await?;
    ctx.output.print(&hashes)?;
    hashes.ensure_equal()
}

async fn fetch_hash(session: &CtlSession, min_index: u64) -> Result<StateHashResponse, CtlError> {
    let request = StateHashRequest { min_index };
    session.call_admin(request, async |mut client, req| client.state_hash(req).await).await
}

/// Queries the members until they report a common index. Each round waits for the highest index of the previous one.
async fn compare(ctx: &Context, session: &CtlSession) -> Result<HashReport, CtlError> {
    let rpc = session.call_admin(MemberListRequest {}, async |mut client, req| client.member_list(req).await);
    let members = rpc.await?.members;
    let deadline = Instant::now() + ctx.dialer.timeout;
    let connects = members.into_iter().map(|member| async move {
        let internal = member.address.unwrap_or_default().internal;
        (member.id, ctx.dialer.connect_to(&internal).await)
    });
    let sessions = futures::future::join_all(connects).await;
    let mut min_index = 0;
    loop {
        let calls = sessions.iter().map(|(id, session)| async move {
            let result = match session {
                Ok(session) => fetch_hash(session, min_index).await.map_err(|failure| failure.to_string()),
                Err(failure) => Err(failure.to_string()),
            };
            (*id, result.map(to_history))
        });
        let results = futures::future::join_all(calls).await;
        let max_index = results.iter().filter_map(|(_, result)| result.as_ref().ok()?.keys().next_back()).max();
        min_index = max_index.copied().unwrap_or(min_index);
        match compare_at_common_index(results) {
            Some(hashes) => return Ok(hashes),
            None if Instant::now() + limits::CTL_RETRY_DELAY < deadline => sleep(limits::CTL_RETRY_DELAY).await,
            None => {
                return Err(CtlError::Failed(
                    "the members never reported a common index; try again under less load".to_owned(),
                ));
            }
        }
    }
}

/// The state hashes of one member, by Raft log index.
type HashHistory = BTreeMap<u64, Vec<u8>>;

fn to_history(response: StateHashResponse) -> HashHistory {
    response.recent.into_iter().chain(response.now).map(|point| (point.index, point.hash)).collect()
}

/// Returns the hashes at the highest index that all answering members have reported, if there is one.
fn compare_at_common_index(results: Vec<(u64, Result<HashHistory, String>)>) -> Option<HashReport> {
    let histories: Vec<&HashHistory> = results.iter().filter_map(|(_, result)| result.as_ref().ok()).collect();
    let index = match histories.split_first() {
        Some((first, others)) => {
            let is_common = |index: &&u64| others.iter().all(|other| other.contains_key(*index));
            *first.keys().rev().find(is_common)?
        }
        None => 0,
    };
    let nodes: Vec<NodeHash> = results
        .into_iter()
        .map(|(node_id, result)| match result {
            Ok(hashes) => NodeHash { node_id, hash: hashes.get(&index).map(|hash| hex(hash)), error: None },
            Err(error) => NodeHash { node_id, hash: None, error: Some(error) },
        })
        .collect();
    let mut hashes = nodes.iter().filter_map(|node| node.hash.as_ref());
    let first = hashes.next();
    let equal = hashes.all(|hash| Some(hash) == first);
    Some(HashReport { index, equal, nodes })
}

#[derive(Debug, Serialize)]
struct HashReport {
    index: u64,
    equal: bool,
    nodes: Vec<NodeHash>,
}

#[derive(Debug, Serialize)]
struct NodeHash {
    node_id: u64,
    hash: Option<String>,
    error: Option<String>,
}

impl Report for HashReport {
    fn table(&self) -> String {
        let rows = self.nodes.iter().map(|node| {
            let hash = node.hash.clone().or_else(|| node.error.clone());
            vec![node.node_id.to_string(), self.index.to_string(), or_dash(hash)]
        });
        table(&["NODE", "INDEX", "HASH"], rows)
    }
}

impl HashReport {
    fn ensure_equal(&self) -> Result<(), CtlError> {
        if !self.equal {
            return Err(CtlError::Failed(format!("the members' states DIFFER at index {}", self.index)));
        }
        match self.nodes.iter().find(|node| node.hash.is_none()) {
            Some(node) => Err(CtlError::Failed(format!("node {} was not compared", node.node_id))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reports(node_id: u64, hashes: &[(u64, u8)]) -> (u64, Result<HashHistory, String>) {
        (node_id, Ok(hashes.iter().map(|(index, hash)| (*index, vec![*hash])).collect()))
    }

    #[test]
    fn members_meet_at_the_highest_common_index() {
        let hashes = compare_at_common_index(vec![
            reports(1, &[(5, 50), (6, 60), (8, 80)]),
            reports(2, &[(4, 40), (6, 60), (7, 70)]),
        ])
        .unwrap();
        assert_eq!((hashes.index, hashes.equal), (6, true));
        assert!(hashes.ensure_equal().is_ok());
        assert_eq!(hashes.table(), "NODE  INDEX  HASH\n1     6      3c\n2     6      3c");
    }

    #[test]
    fn members_without_a_common_index_are_queried_again() {
        assert!(compare_at_common_index(vec![reports(1, &[(5, 50)]), reports(2, &[(6, 60)])]).is_none());
    }

    #[test]
    fn a_difference_and_an_absence_both_fail() {
        let differing = compare_at_common_index(vec![reports(1, &[(5, 50)]), reports(2, &[(5, 51)])]).unwrap();
        assert!(!differing.equal);
        assert!(differing.ensure_equal().unwrap_err().to_string().contains("DIFFER"));
        let absent = compare_at_common_index(vec![reports(1, &[(5, 50)]), (2, Err("refused".into()))]).unwrap();
        assert!(absent.equal);
        assert_eq!(absent.ensure_equal().unwrap_err().to_string(), "node 2 was not compared");
        assert!(absent.table().ends_with("2     5      refused"));
    }
}
