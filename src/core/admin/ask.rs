//! Requests the status of another member.

use std::sync::Arc;

use roost_raft::host::innermost_cause;
use tonic::Request;
use tonic::transport::Channel;

use crate::cluster::peers::Peers;
use crate::limits;
use crate::pb::admin::admin_client::AdminClient;
use crate::pb::admin::{NodeStatus, StatusRequest};

/// Queries the other members. This is a trait, so that tests need no network.
#[tonic::async_trait]
pub trait AskMember: Send + Sync + 'static {
    /// Returns the status of the node at this address, or why there is none. The caller limits the time.
    async fn status(&self, address: &str) -> Result<NodeStatus, String>;

    /// Does the same at a peer address, which may need other TLS settings.
    async fn peer_status(&self, address: &str) -> Result<NodeStatus, String> {
        self.status(address).await
    }
}

/// Queries members over the channels to the other nodes.
pub struct MemberCalls {
    peers: Arc<Peers>,
    channel: fn(&Peers, &str) -> Result<Channel, tonic::transport::Error>,
}

impl MemberCalls {
    /// Asks at internal addresses.
    pub fn new(peers: Arc<Peers>) -> Self {
        MemberCalls { peers, channel: Peers::internal_channel }
    }

    pub fn at_peer_addresses(peers: Arc<Peers>) -> Self {
        MemberCalls { peers, channel: Peers::channel }
    }
}

#[tonic::async_trait]
impl AskMember for MemberCalls {
    async fn peer_status(&self, address: &str) -> Result<NodeStatus, String> {
        MemberCalls::at_peer_addresses(self.peers.clone()).status(address).await
    }

    async fn status(&self, address: &str) -> Result<NodeStatus, String> {
        let channel =
            (self.channel)(&self.peers, address).map_err(|error| format!("bad address {address}: {error}"))?;
        let mut client = AdminClient::new(self.peers.authenticated(channel))
            .max_decoding_message_size(limits::ADMIN_MESSAGE_BYTES_MAX);
        let mut request = Request::new(StatusRequest {});
        request.set_timeout(limits::MEMBER_STATUS_TIMEOUT);
        match client.status(request).await {
            Ok(answer) => Ok(answer.into_inner()),
            Err(status) => Err(format!("{address}: {}", innermost_cause(&status))),
        }
    }
}
