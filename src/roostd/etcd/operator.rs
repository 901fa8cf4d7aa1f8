//! Calls the leader's operator API for etcd's Cluster and Maintenance services, which any member serves. The calls go
//! to the leader's peer listener, even if this node leads.

use std::sync::Arc;
use std::time::Instant;

use roost_core::admin::REASON_KEY;
use roost_core::cluster::peers::{Authenticate, Peers};
use roost_core::cluster::replica::Replica;
use roost_core::limits;
use roost_core::pb::admin::admin_client::AdminClient;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::error::{LEARNER_NOT_READY, MEMBER_NOT_FOUND, NO_LEADER, TIMEOUT, UNHEALTHY_CLUSTER};

pub type Client = AdminClient<InterceptedService<Channel, Authenticate>>;

/// Calls the operator API of the leader. Cheap to clone.
#[derive(Clone)]
pub struct Operator {
    replica: Arc<dyn Replica>,
    peers: Arc<Peers>,
}

impl Operator {
    pub fn new(replica: Arc<dyn Replica>, peers: Arc<Peers>) -> Self {
        Operator { replica, peers }
    }

    /// Calls the leader, or the next leader if leadership has changed. A call that may have been executed is not
    /// repeated.
    pub async fn ask<A, F>(&self, deadline: Instant, rpc: impl Fn(Client) -> F) -> Result<A, Status>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        loop {
            let refused = match self.leader() {
                Some(address) => {
                    let asked = tokio::time::timeout_at(deadline.into(), rpc(self.client(&address)?)).await;
                    match asked.map_err(|_| TIMEOUT.status())? {
                        Ok(answer) => return Ok(answer.into_inner()),
                        Err(status) => status,
                    }
                }
                None => NO_LEADER.status(),
            };
            let passing = refused.message() == NO_LEADER.text || matches!(reason(&refused), "not-leader" | "no-leader");
            if !passing || Instant::now() + limits::LEADER_RETRY_MAX >= deadline {
                return Err(refused);
            }
            tokio::time::sleep(limits::LEADER_RETRY_MAX).await;
        }
    }

    fn leader(&self) -> Option<String> {
        let leader = self.replica.leadership().borrow().leader?;
        self.replica.members().into_iter().find(|member| member.id == leader).map(|member| member.peer)
    }

    fn client(&self, address: &str) -> Result<Client, Status> {
        let channel = self.peers.channel(address);
        let channel = channel.map_err(|error| Status::internal(format!("etcdserver: {address}: {error}")))?;
        let client = AdminClient::new(self.peers.authenticated(channel));
        Ok(client.max_decoding_message_size(limits::ADMIN_MESSAGE_BYTES_MAX))
    }
}

fn reason(status: &Status) -> &str {
    status.metadata().get(REASON_KEY).and_then(|reason| reason.to_str().ok()).unwrap_or_default()
}

/// Returns whether the call failed because a learner has not caught up.
pub fn lagging(status: &Status) -> bool {
    reason(status) == "lagging"
}

/// Converts an error of the admin API to the one that etcd's clients expect.
pub fn as_etcd(status: Status) -> Status {
    match status.code() {
        _ if status.message().starts_with("etcdserver:") => status,
        _ if lagging(&status) => LEARNER_NOT_READY.status(),
        _ if reason(&status) == "no-quorum" => UNHEALTHY_CLUSTER.status(),
        Code::NotFound => MEMBER_NOT_FOUND.status(),
        code => Status::new(code, format!("etcdserver: {}", status.message())),
    }
}
