//! Deals with callers that have not shown a password or the cluster's secret.
//!
//! - `lobby`: bounds their calls
//! - `logins`: the addresses of Milvus' processes, which may call the coordinators without the secret
//! - `management`: who may use the routes below `/management`
//! - `operators`: the logins of operators

mod lobby;
mod logins;
mod management;
mod operators;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use roost_core::access::Strictness;
use roost_core::process::metrics::Metrics;
use roost_core::rpc::{Exemptions, Proof};
use tonic::Status;

use super::ingress::Denials;

pub use lobby::Lobby;
pub use logins::{Logins, OpenCall};
pub use management::ManagementGuard;
pub use operators::{OperatorLayer, deduct_wait};

/// Path prefixes of the calls that Milvus' processes make to their coordinators. All other calls on the internal
/// listener are Roost's own.
const COORDINATORS: [&str; 4] =
    ["/milvus.proto.rootcoord.", "/milvus.proto.data.", "/milvus.proto.query.", "/milvus.proto.streaming."];
/// Probes come from machines on which no process logs in.
const PROBES: &str = "/grpc.health.v1.";
const INTERNAL: &str = "listen.internal";
const WRONG_SECRET: &str =
    "this listener requires the cluster's shared secret (metadata roost-secret); it is missing or wrong";

/// The callers of the internal listener that need no secret.
pub struct InternalExemptions {
    logins: Logins,
    strictness: Arc<Strictness>,
    is_on_loopback: bool,
    denials: Denials,
}

impl InternalExemptions {
    pub fn new(listener: SocketAddr, logins: Logins, strictness: Arc<Strictness>, metrics: &Metrics) -> Arc<Self> {
        let (is_on_loopback, denials) = (listener.ip().is_loopback(), Denials::new(metrics, "internal"));
        Arc::new(InternalExemptions { logins, strictness, is_on_loopback, denials })
    }

    async fn proof(&self, path: &str, caller: IpAddr) -> Option<Proof> {
        let is_trusted = self.logins.is_in_trusted_network(caller);
        let may_be_milvus = is_trusted && COORDINATORS.iter().any(|service| path.starts_with(service));
        if is_trusted && path.starts_with(PROBES) {
            return Some(Proof::None);
        }
        if may_be_milvus && self.logins.has(caller) {
            return Some(Proof::Address);
        }
        if (may_be_milvus || self.is_on_loopback) && !self.strictness.is_strict() {
            self.warn(caller, may_be_milvus);
            return Some(Proof::None);
        }
        (may_be_milvus && self.logins.confirm(caller).await).then_some(Proof::Address)
    }

    /// Asks the other nodes first, without delaying the call.
    fn warn(&self, caller: IpAddr, may_be_milvus: bool) {
        if !self.strictness.is_warning_due(caller, INTERNAL) {
            return;
        }
        let (logins, strictness) = (self.logins.clone(), self.strictness.clone());
        tokio::spawn(async move {
            if !may_be_milvus || !logins.confirm(caller).await {
                strictness.warn(caller, INTERNAL);
            }
        });
    }
}

#[tonic::async_trait]
impl Exemptions for InternalExemptions {
    async fn admit(&self, path: &str, source: Option<SocketAddr>) -> Result<Proof, Status> {
        let caller = source.map(|source| source.ip().to_canonical());
        if let Some(caller) = caller
            && let Some(proof) = self.proof(path, caller).await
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
pub struct NoExemptions(pub Denials);

#[tonic::async_trait]
impl Exemptions for NoExemptions {
    async fn admit(&self, path: &str, source: Option<SocketAddr>) -> Result<Proof, Status> {
        self.0.record("", source, path, WRONG_SECRET);
        Err(Status::unauthenticated(WRONG_SECRET))
    }
}
