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

use roost_core::access::StrictMode;
use roost_core::process::metrics::Metrics;
use roost_core::rpc::{AuthProof, SecretExemptions};
use tonic::Status;

use super::ingress::DenialLog;

pub use limiter::EvictingLimiter;
pub use logins::{LoginGuard, LoginTracker};
pub use management::ManagementGuard;
pub use operators::{OperatorLayer, deduct_elapsed};

/// Path prefixes of the calls that Milvus' processes make to their coordinators. All other calls on the internal
/// listener are Roost's own.
const COORDINATOR_PREFIXES: [&str; 4] =
    ["/milvus.proto.rootcoord.", "/milvus.proto.data.", "/milvus.proto.query.", "/milvus.proto.streaming."];
/// Health probes need no login, because they come from machines that run no logged-in process.
const HEALTH_PREFIX: &str = "/grpc.health.v1.";
const LISTENER_KEY: &str = "listen.internal";
const WRONG_SECRET: &str =
    "this listener requires the cluster's shared secret (metadata roost-secret); it is missing or wrong";

/// The callers of the internal listener that need no secret.
pub struct InternalExemptions {
    logins: LoginTracker,
    /// Unless strict, admits loopback and trusted-network callers with a warning, as older versions need.
    strictness: Arc<StrictMode>,
    is_on_loopback: bool,
    denials: DenialLog,
}

impl InternalExemptions {
    pub fn new(
        listener: SocketAddr,
        logins: LoginTracker,
        strictness: Arc<StrictMode>,
        metrics: &Metrics,
    ) -> Arc<Self> {
        let (is_on_loopback, denials) = (listener.ip().is_loopback(), DenialLog::new(metrics, "internal"));
        Arc::new(InternalExemptions { logins, strictness, is_on_loopback, denials })
    }

    async fn authenticate(&self, path: &str, caller: IpAddr) -> Option<AuthProof> {
        let is_trusted = self.logins.is_in_trusted_network(caller);
        let may_be_milvus = is_trusted && COORDINATOR_PREFIXES.iter().any(|service| path.starts_with(service));
        if is_trusted && path.starts_with(HEALTH_PREFIX) {
            return Some(AuthProof::None);
        }
        if may_be_milvus && self.logins.contains(caller) {
            return Some(AuthProof::Address);
        }
        if (may_be_milvus || self.is_on_loopback) && !self.strictness.is_strict() {
            self.warn(caller, may_be_milvus);
            return Some(AuthProof::None);
        }
        (may_be_milvus && self.logins.confirm(caller).await).then_some(AuthProof::Address)
    }

    /// Warns about an unauthenticated caller, after checking in the background that no peer knows its login.
    fn warn(&self, caller: IpAddr, may_be_milvus: bool) {
        if !self.strictness.is_warning_due(caller, LISTENER_KEY) {
            return;
        }
        let (logins, strictness) = (self.logins.clone(), self.strictness.clone());
        tokio::spawn(async move {
            if !may_be_milvus || !logins.confirm(caller).await {
                strictness.warn(caller, LISTENER_KEY);
            }
        });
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
             and if they log in at the etcd API from it"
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
