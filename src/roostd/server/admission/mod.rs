//! Admission control for callers that have not yet presented a password or the cluster secret.
//!
//! - `limiter`: limits the number of unauthenticated calls
//! - `logins`: the addresses of Milvus' processes, which may call the coordinators without the secret
//! - `management`: who may use the routes below `/management`
//! - `operators`: operator authentication

mod limiter;
mod logins;
mod management;
mod operators;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use roost_cluster::rpc::{AuthProof, SecretExemptions};
use roost_platform::process::metrics::Metrics;
use tonic::Status;

use super::ingress::DenialLog;

pub use limiter::EvictingLimiter;
pub use logins::{LoginGuard, LoginTracker};
pub use management::ManagementGuard;
pub use operators::{OperatorLayer, deduct_elapsed};

/// Path prefixes of the calls that Milvus' processes make to their coordinators, with its server id.
const COORDINATOR_PREFIXES: [&str; 3] = ["/milvus.proto.rootcoord.", "/milvus.proto.data.", "/milvus.proto.query."];
/// The streaming calls that they make. These carry no server id, so an address opens no other, such as Broadcast.
const STREAMING_CALLS: [&str; 3] = [
    "/milvus.proto.streaming.StreamingCoordBroadcastService/Ack",
    "/milvus.proto.streaming.StreamingCoordAssignmentService/AssignmentDiscover",
    "/milvus.proto.streaming.StreamingCoordAssignmentService/UpdateReplicateConfiguration",
];
/// Health probes need no login, because they come from machines that run no logged-in process.
const HEALTH_PREFIX: &str = "/grpc.health.v1.";
const WRONG_SECRET: &str =
    "this listener requires the cluster's shared secret (metadata roost-secret); it is missing or wrong";

/// The callers of the internal listener that need no secret.
pub struct InternalExemptions {
    logins: LoginTracker,
    /// `security.strict`.
    needs_login: bool,
    denials: DenialLog,
}

impl InternalExemptions {
    pub fn new(logins: LoginTracker, needs_login: bool, metrics: &Metrics) -> Arc<Self> {
        Arc::new(InternalExemptions { logins, needs_login, denials: DenialLog::new(metrics, "internal") })
    }

    /// A call that is admitted by its address must still carry the coordinator's id, which `TargetCheckLayer` checks.
    async fn authenticate(&self, path: &str, caller: IpAddr) -> Option<AuthProof> {
        if !self.logins.is_in_trusted_network(caller) {
            return None;
        }
        if path.starts_with(HEALTH_PREFIX) {
            return Some(AuthProof::None);
        }
        let is_for_coordinator =
            COORDINATOR_PREFIXES.iter().any(|service| path.starts_with(service)) || STREAMING_CALLS.contains(&path);
        (is_for_coordinator && (!self.needs_login || self.logins.confirm(caller).await)).then_some(AuthProof::Address)
    }
}

#[tonic::async_trait]
impl SecretExemptions for InternalExemptions {
    async fn admit(&self, path: &str, source: Option<SocketAddr>) -> Result<AuthProof, Status> {
        let caller = source.map(|source| source.ip().to_canonical());
        if let Some(caller) = caller
            && let Some(proof) = self.authenticate(path, caller).await
        {
            return Ok(proof);
        }
        let from = caller.map_or_else(String::new, |caller| format!(" ({caller})"));
        self.denials.record("", source, path, WRONG_SECRET);
        Err(Status::unauthenticated(format!(
            "{WRONG_SECRET}. Milvus' own processes need none if cluster.trusted_networks names their address{from}, \
             and if they log in at the etcd API from it, with milvus.password"
        )))
    }
}

/// The peer listener exempts no caller.
pub struct NoExemptions(pub DenialLog);

#[tonic::async_trait]
impl SecretExemptions for NoExemptions {
    async fn admit(&self, path: &str, source: Option<SocketAddr>) -> Result<AuthProof, Status> {
        self.0.record("", source, path, WRONG_SECRET);
        Err(Status::unauthenticated(WRONG_SECRET))
    }
}
