//! The client that fetches the status of another cluster member.

use roost_cluster::peers::{MemberAddress, Peers};
use roost_state_machine::pb::admin::admin_client::AdminClient;
use roost_state_machine::pb::admin::{NodeStatus, StatusRequest};
use tonic::Request;

use crate::limits;

/// Queries the other members. This is a trait, so that tests need no network.
#[tonic::async_trait]
pub trait MemberClient: Send + Sync + 'static {
    /// Returns the status of the node at this address, or an error message after at most a short timeout.
    async fn status(&self, member: MemberAddress<'_>) -> Result<NodeStatus, String>;

    /// Whether internal listeners must not be called, because the secret would reach them in cleartext.
    fn avoids_internal_listeners(&self) -> bool {
        false
    }
}

#[tonic::async_trait]
impl MemberClient for Peers {
    async fn status(&self, member: MemberAddress<'_>) -> Result<NodeStatus, String> {
        let mut request = Request::new(StatusRequest {});
        request.set_timeout(limits::MEMBER_STATUS_TIMEOUT);
        // This call needs no stamp, with which a node of another cluster would refuse to say who it is.
        let detour = self.detour(member);
        let member = detour.as_deref().map_or(member, MemberAddress::Peer);
        let response = self.call(member, limits::MEMBER_STATUS_TIMEOUT, |channel| async move {
            AdminClient::new(channel).max_decoding_message_size(limits::ADMIN_MESSAGE_BYTES_MAX).status(request).await
        });
        response.await
    }

    fn avoids_internal_listeners(&self) -> bool {
        self.uses_only_peer_link()
    }
}
