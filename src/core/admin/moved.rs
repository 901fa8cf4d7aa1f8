//! Updates the membership when the configured addresses of this node have changed. Otherwise clients and other nodes
//! would continue to use the old ones.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tonic::Code;

use super::Node;
use super::status::member;
use crate::cluster::peers::Peers;
use crate::pb::admin::admin_client::AdminClient;
use crate::pb::admin::{Address, MemberMoveRequest, NodeStatus};

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_secs(1);
/// How long one member may take to reach the leader and to record the addresses.
const REPORT_WAIT: Duration = Duration::from_secs(5);
/// The time after which an unchanged error is logged again.
const REMINDER: Duration = Duration::from_secs(600);
/// The timeout for a connection to this node's own address.
const OWN_ADDRESS_WAIT: Duration = Duration::from_secs(2);

/// Returns once the membership contains this node with the addresses `own`. Waits while this node is not a member.
/// `configured` has the peer addresses in this node's configuration.
pub async fn tell_cluster(node: Arc<dyn Node>, peers: Arc<Peers>, own: Address, configured: Vec<String>) {
    let mut logged: Option<(String, Instant)> = None;
    loop {
        let status = node.status().ok().filter(|status| status.removed.is_empty());
        let known = status.as_ref().and_then(|status| member(status, status.node_id)?.address.clone());
        if let (Some(status), Some(known)) = (status, known) {
            if known == own {
                if logged.is_some() {
                    tracing::info!(addresses = %shown(&own), "the cluster has recorded this node's new addresses");
                }
                return;
            }
            if logged.is_none() {
                tracing::warn!(
                    known = %shown(&known), configured = %shown(&own),
                    "this node has moved: its configured addresses are new to the cluster; reporting them to the leader"
                );
                logged = Some((String::new(), Instant::now()));
            }
            if let Err(why) = report(&status, &peers, &own, &configured).await
                && logged.as_ref().is_none_or(|(last, at)| *last != why || at.elapsed() > REMINDER)
            {
                tracing::error!(
                    known = %shown(&known), configured = %shown(&own), why,
                    "the leader rejects the new addresses, so others still use the old ones; correct advertise or \
                     cluster.initial_members on this node"
                );
                logged = Some((why, Instant::now()));
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn shown(address: &Address) -> String {
    format!("client {}, internal {}, peer {}", address.client, address.internal, address.peer)
}

/// Reports the addresses to each member in turn, because a node with a new peer address does not know the leader. The
/// configured addresses follow, because the others may have moved while this node was down. This node comes last: the
/// leader does not find it, so it can only wait.
/// Returns the reason if the leader rejects them. Without a leader the next attempt may succeed.
async fn report(status: &NodeStatus, peers: &Peers, own: &Address, configured: &[String]) -> Result<(), String> {
    let others = status.members.iter().filter(|member| member.id != status.node_id);
    let known: Vec<&String> = others.filter_map(|member| Some(&member.address.as_ref()?.peer)).collect();
    let configured = configured.iter().filter(|address| **address != own.peer && !known.contains(address));
    let addresses: Vec<&String> = known.iter().copied().chain(configured).chain([&own.peer]).collect();
    for address in addresses {
        let Ok(channel) = peers.channel(address) else { continue };
        let mut client = AdminClient::new(peers.authenticated(channel));
        let request = MemberMoveRequest { id: status.node_id, address: Some(own.clone()) };
        match tokio::time::timeout(REPORT_WAIT, client.member_move(request)).await {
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

/// Logs a warning if an advertised address has another port than the listener, and accepts no connection.
pub async fn check_own(name: &str, listens: std::net::SocketAddr, advertised: &str) {
    let port = advertised.rsplit(':').next().and_then(|port| port.parse().ok());
    if port == Some(listens.port()) {
        return;
    }
    let reached = tokio::time::timeout(OWN_ADDRESS_WAIT, TcpStream::connect(advertised)).await;
    if !matches!(reached, Ok(Ok(_))) {
        tracing::warn!(
            %listens, advertised,
            "nothing answers where others are told to reach this node; correct advertise.{name} or \
             cluster.initial_members"
        );
    }
}
