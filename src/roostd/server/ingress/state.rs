//! The state that all listeners of a node share: its parts, and the limits on concurrent calls.

use std::sync::{Arc, OnceLock};

use http::Request;
use roost_cluster::call::RequestTracker;
use roost_cluster::keyring::Keyring;
use roost_cluster::peers::Peers;
use roost_cluster::raft_node::RaftNode;
use roost_milvus::access::{AccessGuard, AccessRules};
use roost_milvus::inspect::readiness::NodeHealth;
use roost_milvus::quota::RateLimiter;
use roost_milvus::services::NodeServices;
use roost_platform::process::metrics::{MethodSeries, Metrics};
use roost_platform::process::shutdown::Shutdown;
use tokio::sync::Semaphore;
use tonic::body::Body;

use super::active_call::ListenerKind;
use super::audit::{AuditLog, DenialLog};
use super::footprint;
use super::import_gate::ImportGate;
use super::leader_hint::LeaderHint;
use super::methods::{MethodInfo, MethodRegistry};
use super::permits::ListenerPermits;
use crate::etcd::access::EtcdGuard;
use crate::gateway::dataplane::DataPlane;
use crate::limits;
use crate::monitor::calls::CallRecorder;
use crate::server::admission::{EvictingLimiter, LoginTracker};

/// Maximum number of streaming calls that are forwarded to the leader, e.g. of timestamps.
const FORWARDED_STREAMS_MAX: usize = 1024;
/// Maximum number of in-flight REST requests that only a proxy can authenticate: requests with an API key, which a
/// proxy plugin may know, and CORS preflights. Their connections stay anonymous in the memory budget.
const UNVERIFIED_REST_MAX: usize = 32;

/// What the pipelines of all listeners of a node share.
pub struct Ingress {
    pub(super) raft: Arc<dyn RaftNode>,
    pub(super) peers: Arc<Peers>,
    pub(super) keyring: Arc<Keyring>,
    pub(super) methods: MethodRegistry,
    pub import_gate: Arc<ImportGate>,
    pub(super) requests: Arc<RequestTracker>,
    client_permits: ListenerPermits,
    internal_permits: ListenerPermits,
    /// Limits calls to services that have no method table: health and reflection.
    pub(super) other_calls: EvictingLimiter,
    pub(super) other_streams: Arc<Semaphore>,
    pub(super) pending_logins: EvictingLimiter,
    pub(super) unverified_rest: Arc<Semaphore>,
    pub(super) audit: AuditLog,
    pub(super) user_denials: DenialLog,
    pub(super) etcd_denials: DenialLog,
    pub(super) forwarded_streams: Arc<Semaphore>,
    pub(super) etcd_calls: Semaphore,
    pub(super) etcd_streams: Arc<Semaphore>,
    pub(super) metrics: Arc<Metrics>,
    /// Per-method metrics by method index, created on first use.
    pub(super) series: Vec<OnceLock<MethodSeries>>,
    pub recorder: Arc<CallRecorder>,
    /// Fires when the node starts to drain its calls.
    pub(super) stop: Shutdown,
    pub(super) clients: ClientListenerDeps,
    pub(super) rules: AccessRules,
    pub(super) leader_hint: LeaderHint,
}

/// The parts that only the client listener uses.
#[derive(Default)]
pub struct ClientListenerDeps {
    /// Authenticates and authorizes calls. `None` if authorization is disabled.
    pub guard: Option<Arc<AccessGuard>>,
    /// Enforces rate limits. `None` means unlimited.
    pub limiter: Option<Arc<RateLimiter>>,
    /// Passes calls to Milvus' proxies.
    pub data_plane: Option<Arc<DataPlane>>,
    pub health: Option<Arc<NodeHealth>>,
    /// `None` if the etcd API is off.
    pub etcd: Option<EtcdGuard>,
    pub logins: Option<LoginTracker>,
}

impl Ingress {
    pub fn new(
        services: &NodeServices,
        methods: MethodRegistry,
        stop: Shutdown,
        clients: ClientListenerDeps,
    ) -> Result<Arc<Self>, prost::DecodeError> {
        let NodeServices { raft, peers, requests, metrics, config, .. } = services;
        let kinds = methods.call_methods();
        Ok(Arc::new(Ingress {
            import_gate: ImportGate::new(raft.clone()),
            raft: raft.clone(),
            peers: peers.clone(),
            keyring: services.keyring.clone(),
            methods,
            requests: requests.clone(),
            client_permits: ListenerPermits::new(),
            internal_permits: ListenerPermits::new(),
            other_calls: EvictingLimiter::new(limits::OTHER_CALLS_IN_FLIGHT_MAX),
            other_streams: Arc::new(Semaphore::new(limits::HEALTH_WATCHES_MAX)),
            pending_logins: EvictingLimiter::new(limits::OTHER_CALLS_IN_FLIGHT_MAX),
            unverified_rest: Arc::new(Semaphore::new(UNVERIFIED_REST_MAX)),
            audit: AuditLog::new()?,
            user_denials: DenialLog::new(metrics, "client"),
            etcd_denials: DenialLog::new(metrics, "client"),
            forwarded_streams: Arc::new(Semaphore::new(FORWARDED_STREAMS_MAX)),
            etcd_calls: Semaphore::new(limits::ETCD_CALLS_MAX),
            etcd_streams: Arc::new(Semaphore::new(limits::ETCD_STREAMS_MAX)),
            metrics: metrics.clone(),
            series: kinds.iter().map(|_| OnceLock::new()).collect(),
            recorder: CallRecorder::new(kinds, &config.get()),
            stop,
            clients,
            rules: AccessRules::load()?,
            leader_hint: LeaderHint::default(),
        }))
    }

    pub(super) fn health(&self) -> Option<&NodeHealth> {
        self.clients.health.as_deref()
    }

    pub(super) fn permits(&self, side: ListenerKind) -> &ListenerPermits {
        if side == ListenerKind::Client { &self.client_permits } else { &self.internal_permits }
    }

    /// Returns `None` unless this listener serves the method.
    pub(super) fn method(&self, side: ListenerKind, path: &str) -> Option<MethodInfo> {
        self.methods.get(path).filter(|method| method.for_clients || side == ListenerKind::Internal)
    }

    /// Limits how much memory the request may take once it is decoded.
    pub(super) fn limit_footprint(&self, request: Request<Body>, method: MethodInfo) -> Request<Body> {
        match method.layout {
            Some(layout) => footprint::limit(request, &self.methods.layouts, layout),
            None => request,
        }
    }
}
