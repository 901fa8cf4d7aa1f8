//! Updates the membership when the configured addresses of this node have changed. Otherwise clients and other nodes
//! would continue to use the old ones.

use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_cluster::peers::Peers;
use roost_cluster::status::find_member;
use roost_state_machine::pb::admin::admin_client::AdminClient;
use roost_state_machine::pb::admin::{Address, MemberMoveRequest, NodeStatus};
use tokio::net::TcpStream;
use tonic::Code;

use super::AdminNode;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long one member may take to reach the leader and to record the addresses.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which an unchanged error is logged again.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Retries until the membership lists this node with the addresses `local`. Waits while this node is not a member.
/// `seeds` holds the peer addresses from this node's configuration.
pub async fn publish_addresses(node: Arc<dyn AdminNode>, peers: Arc<Peers>, local: Address, seeds: Vec<String>) {
    let mut last_log: Option<(String, Instant)> = None;
    loop {
        let status = node.status().ok().filter(|status| status.removed.is_empty());
        let stored = status.as_ref().and_then(|status| find_member(status, status.node_id)?.address.clone());
        if let (Some(status), Some(stored)) = (status, stored) {
            if stored == local {
                if last_log.is_some() {
                    tracing::info!(addresses = %describe(&local), "the cluster has recorded this node's new addresses");
                }
                return;
            }
            if last_log.is_none() {
                tracing::warn!(
                    known = %describe(&stored), configured = %describe(&local),
                    "this node has moved: its configured addresses are new to the cluster; reporting them to the leader"
                );
                last_log = Some((String::new(), Instant::now()));
            }
            if let Err(reason) = report(&status, &peers, &local, &seeds).await
                && last_log.as_ref().is_none_or(|(last, at)| *last != reason || at.elapsed() > LOG_REPEAT_INTERVAL)
            {
                tracing::error!(
                    known = %describe(&stored), configured = %describe(&local), reason,
                    "the leader rejects the new addresses, so others still use the old ones; correct advertise or \
                     cluster.initial_members on this node"
                );
                last_log = Some((reason, Instant::now()));
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn describe(address: &Address) -> String {
    format!("client {}, internal {}, peer {}", address.client, address.internal, address.peer)
}

/// Sends the new addresses to each member in turn, because a node with a new peer address does not know the leader. The
/// seeds are tried next, because the members may have moved while this node was down. This node is tried last: the
/// leader cannot reach it, so it can only wait.
/// Fails only if the leader rejects the addresses. If there is no leader, the next attempt may succeed.
async fn report(status: &NodeStatus, peers: &Peers, local: &Address, seeds: &[String]) -> Result<(), String> {
    let others = status.members.iter().filter(|member| member.id != status.node_id);
    let stored: Vec<&String> = others.filter_map(|member| Some(&member.address.as_ref()?.peer)).collect();
    let seeds = seeds.iter().filter(|address| **address != local.peer && !stored.contains(address));
    let addresses: Vec<&String> = stored.iter().copied().chain(seeds).chain([&local.peer]).collect();
    for address in addresses {
        let Ok(channel) = peers.channel(address) else { continue };
        let mut client = AdminClient::new(peers.authenticated(channel));
        let request = MemberMoveRequest { id: status.node_id, address: Some(local.clone()) };
        match tokio::time::timeout(REPORT_TIMEOUT, client.member_move(request)).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(rejection)) if rejection.code() == Code::InvalidArgument => {
                return Err(rejection.message().to_owned());
            }
            Ok(Err(error)) => tracing::debug!(address, %error, "cannot report this node's new addresses"),
            Err(_) => tracing::debug!(address, "no answer to the report of this node's new addresses"),
        }
    }
    Ok(())
}

/// Logs a warning if an advertised address uses a different port than the listener and accepts no connections.
pub async fn check_advertised(name: &str, listens: std::net::SocketAddr, advertised: &str) {
    let port = advertised.rsplit(':').next().and_then(|port| port.parse().ok());
    if port == Some(listens.port()) {
        return;
    }
    let result = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(advertised)).await;
    if !matches!(result, Ok(Ok(_))) {
        tracing::warn!(
            %listens, advertised,
            "nothing answers where others are told to reach this node; correct advertise.{name} or \
             cluster.initial_members"
        );
    }
}
