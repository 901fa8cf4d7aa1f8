//! Asks all members what they have forwarded.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use roost_cluster::peers::{MemberAddress, Peers};
use roost_cluster::raft_node::{ClusterMember, RaftNode};
use roost_state_machine::pb::migration::live_moves_client::LiveMovesClient;
use roost_state_machine::pb::migration::{Forwarding, GetForwardingRequest};
use tonic::Request;

pub(crate) const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// Each member's id, with its answer or the reason why there is none.
pub(crate) struct MemberReports(pub Vec<(u64, Result<Forwarding, String>)>);

impl MemberReports {
    pub async fn collect(raft: &dyn RaftNode, peers: &Peers) -> Self {
        MemberReports(join_all(raft.members().iter().map(|member| ask(peers, member))).await)
    }

    /// Returns the leases that are being renewed through Roost.
    pub fn leases(&self) -> BTreeSet<i64> {
        self.answers().flat_map(|(_, answer)| &answer.leases).copied().collect()
    }

    /// Describes the members that answer, but cannot forward.
    pub fn errors(&self) -> Vec<String> {
        let failing = self.answers().filter(|(_, answer)| !answer.error.is_empty());
        failing.map(|(id, answer)| format!("node {id} cannot use the old etcd: {}", answer.error)).collect()
    }

    pub fn silent(&self) -> Vec<String> {
        let silent = self.0.iter().filter_map(|(id, answer)| Some((id, answer.as_ref().err()?)));
        silent.map(|(id, reason)| format!("node {id} does not answer: {reason}")).collect()
    }

    pub fn answers(&self) -> impl Iterator<Item = (u64, &Forwarding)> {
        self.0.iter().filter_map(|(id, answer)| Some((*id, answer.as_ref().ok()?)))
    }
}

async fn ask(peers: &Peers, member: &ClusterMember) -> (u64, Result<Forwarding, String>) {
    let answer = peers.call(MemberAddress::Internal(&member.internal), MEMBER_TIMEOUT, |channel| async move {
        let mut request = Request::new(GetForwardingRequest {});
        request.set_timeout(MEMBER_TIMEOUT);
        LiveMovesClient::new(channel).get_forwarding(request).await
    });
    (member.id, answer.await)
}
