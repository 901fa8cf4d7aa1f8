//! Forwards requests from etcd's Cluster and Maintenance services, which any member serves, to the leader's admin API.
//! The calls go to the leader's peer listener, even if this node is the leader.

use std::sync::Arc;
use std::time::Instant;

use roost_admin::REASON_KEY;
use roost_cluster::peers::{AuthInterceptor, Peers};
use roost_cluster::raft_node::RaftNode;
use roost_state_machine::limits;
use roost_state_machine::pb::admin::admin_client::AdminClient;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::error::{LEARNER_NOT_READY, MEMBER_NOT_FOUND, NO_LEADER, TIMEOUT, UNHEALTHY_CLUSTER};

pub type AdminStub = AdminClient<InterceptedService<Channel, AuthInterceptor>>;

/// A client for the current leader's admin API. Cheap to clone.
#[derive(Clone)]
pub struct LeaderAdmin {
    raft: Arc<dyn RaftNode>,
    peers: Arc<Peers>,
}

impl LeaderAdmin {
    pub fn new(raft: Arc<dyn RaftNode>, peers: Arc<Peers>) -> Self {
        LeaderAdmin { raft, peers }
    }

    /// Calls the leader, retrying across leader changes. A call that may have been executed is not retried.
    pub async fn call<A, F>(&self, deadline: Instant, rpc: impl Fn(AdminStub) -> F) -> Result<A, Status>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        loop {
            let error = match self.leader() {
                Some(address) => {
                    let result = tokio::time::timeout_at(deadline.into(), rpc(self.client(&address)?)).await;
                    match result.map_err(|_| TIMEOUT.status())? {
                        Ok(response) => return Ok(response.into_inner()),
                        Err(status) => status,
                    }
                }
                None => NO_LEADER.status(),
            };
            let is_transient =
                error.message() == NO_LEADER.text || matches!(reason(&error), "not-leader" | "no-leader");
            if !is_transient || Instant::now() + limits::LEADER_BACKOFF_MAX >= deadline {
                return Err(error);
            }
            tokio::time::sleep(limits::LEADER_BACKOFF_MAX).await;
        }
    }

    fn leader(&self) -> Option<String> {
        let leader = self.raft.leadership().borrow().leader?;
        self.raft.members().into_iter().find(|member| member.id == leader).map(|member| member.peer)
    }

    fn client(&self, address: &str) -> Result<AdminStub, Status> {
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
pub fn is_lagging(status: &Status) -> bool {
    reason(status) == "lagging"
}

/// Converts an error of the admin API to the one that etcd's clients expect.
pub fn to_etcd(status: Status) -> Status {
    match status.code() {
        _ if status.message().starts_with("etcdserver:") => status,
        _ if is_lagging(&status) => LEARNER_NOT_READY.status(),
        _ if reason(&status) == "no-quorum" => UNHEALTHY_CLUSTER.status(),
        Code::NotFound => MEMBER_NOT_FOUND.status(),
        code => Status::new(code, format!("etcdserver: {}", status.message())),
    }
}
