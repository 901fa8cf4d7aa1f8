//! Requests the status of another member.

use tonic::Request;

use crate::cluster::peers::{MemberAddress, Peers};
use crate::limits;
use crate::pb::admin::admin_client::AdminClient;
use crate::pb::admin::{NodeStatus, StatusRequest};

/// Queries the other members. This is a trait, so that tests need no network.
#[tonic::async_trait]
pub trait AskMember: Send + Sync + 'static {
    /// Returns the status of the node at this address, or soon the reason why there is none.
    async fn status(&self, member: MemberAddress<'_>) -> Result<NodeStatus, String>;
}

#[tonic::async_trait]
impl AskMember for Peers {
    async fn status(&self, member: MemberAddress<'_>) -> Result<NodeStatus, String> {
        let mut request = Request::new(StatusRequest {});
        request.set_timeout(limits::MEMBER_STATUS_TIMEOUT);
        let asking = self.ask(member, limits::MEMBER_STATUS_TIMEOUT, |channel| async move {
            AdminClient::new(channel).max_decoding_message_size(limits::ADMIN_MESSAGE_BYTES_MAX).status(request).await
        });
        asking.await
    }
}
