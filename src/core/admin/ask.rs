//! Requests the status of another member on its internal listener.

use std::sync::Arc;

use tonic::Request;

use crate::cluster::peers::Peers;
use crate::limits;
use crate::pb::admin::admin_client::AdminClient;
use crate::pb::admin::{NodeStatus, StatusRequest};

/// Queries the other members. This is a trait, so that tests need no network.
#[tonic::async_trait]
pub trait AskMember: Send + Sync + 'static {
    /// Returns the status of the node at this internal address, or why there is none. The caller limits the time.
    async fn status(&self, internal: &str) -> Result<NodeStatus, String>;
}

/// Queries members over the channels to the other nodes.
pub struct MemberCalls {
    peers: Arc<Peers>,
}

impl MemberCalls {
    pub fn new(peers: Arc<Peers>) -> Self {
        MemberCalls { peers }
    }
}

#[tonic::async_trait]
impl AskMember for MemberCalls {
    async fn status(&self, internal: &str) -> Result<NodeStatus, String> {
        let channel = self.peers.channel(internal).map_err(|error| format!("bad address {internal}: {error}"))?;
        let mut client = AdminClient::new(self.peers.authenticated(channel))
            .max_decoding_message_size(limits::ADMIN_MESSAGE_BYTES_MAX);
        let mut request = Request::new(StatusRequest {});
        request.set_timeout(limits::MEMBER_STATUS_TIMEOUT);
        match client.status(request).await {
            Ok(answer) => Ok(answer.into_inner()),
            Err(status) => Err(format!("{internal}: {}", innermost(&status))),
        }
    }
}

/// Returns the innermost cause, which names the reason for a broken connection. The outer causes only say "transport
/// error".
fn innermost(status: &tonic::Status) -> String {
    let mut cause: &dyn std::error::Error = status;
    let mut text = status.message().to_owned();
    while let Some(source) = cause.source() {
        cause = source;
        text = cause.to_string();
    }
    text
}
