//! Sends settings requests to the other members' internal listeners.

use std::time::{Duration, Instant};

use futures::future::join_all;
use roost_cluster::peers::{MemberAddress, Peers};
use roost_cluster::raft_node::ClusterMember;
use roost_state_machine::limits;
use roost_state_machine::pb::settings::settings_client::SettingsClient;
use roost_state_machine::pb::settings::{NodeSettings, SetLogLevelRequest, ShowSettingsRequest, Unconfirmed};
use tonic::Request;

/// Limits how long an unresponsive member can delay a call.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) enum MemberRequest {
    Settings,
    LogLevel(SetLogLevelRequest),
}

/// Returns the responses and the members that failed. A log level response contains only the node ID.
pub(super) async fn fan_out(
    peers: &Peers,
    members: &[ClusterMember],
    message: &MemberRequest,
    deadline: Instant,
) -> (Vec<NodeSettings>, Vec<Unconfirmed>) {
    // Time out before the caller does, so that it still learns which members did not respond.
    let timeout = MEMBER_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()) / 4 * 3);
    let calls = members.iter().map(|member| call(peers, member, message.clone(), timeout));
    let outcomes = join_all(calls.collect::<Vec<_>>()).await;
    let mut responses = Vec::new();
    let mut unconfirmed = Vec::new();
    for (member, outcome) in members.iter().zip(outcomes) {
        let reason = match outcome {
            Ok(response) if response.node == member.id => {
                responses.push(response);
                continue;
            }
            Ok(response) => format!("node {} answers at its address", response.node),
            Err(reason) => reason,
        };
        unconfirmed.push(Unconfirmed { node: member.id, reason: format!("{}: {reason}", member.internal) });
    }
    (responses, unconfirmed)
}

async fn call(
    peers: &Peers,
    member: &ClusterMember,
    message: MemberRequest,
    timeout: Duration,
) -> Result<NodeSettings, String> {
    let rpc = peers.call(MemberAddress::Internal(&member.internal), timeout, |channel| async move {
        let mut client = SettingsClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX);
        Ok(match message {
            MemberRequest::Settings => {
                let mut request = Request::new(ShowSettingsRequest { all_members: false });
                request.set_timeout(timeout);
                client.show_settings(request).await?.map(|mut reply| reply.nodes.pop().unwrap_or_default())
            }
            MemberRequest::LogLevel(request) => {
                let set = client.set_log_level(SetLogLevelRequest { node: member.id, forwarded: true, ..request });
                set.await?.map(|_| NodeSettings { node: member.id, ..Default::default() })
            }
        })
    });
    rpc.await
}
