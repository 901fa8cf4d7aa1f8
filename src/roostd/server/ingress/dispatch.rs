//! The entry point of all calls. It strips peer-only metadata, builds the [`Call`] (principal, deadline, request id),
//! enforces the concurrency limits, and dispatches the call to the node that must execute it.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version};
use roost_cluster::call::{self, Call, OpenRequest, RequestTracker};
use roost_cluster::keyring::Keyring;
use roost_cluster::peers::Peers;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::retry;
use roost_cluster::rpc::HttpService;
use roost_milvus::access::guard::no_rule;
use roost_milvus::access::{AccessGuard, AccessRules, AuthenticatedOperator};
use roost_milvus::inspect::readiness::NodeHealth;
use roost_milvus::quota::RateLimiter;
use roost_milvus::services::NodeServices;
use roost_platform::process::metrics::{MethodSeries, Metrics};
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::error::Rejection;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::transport::server::TcpConnectInfo;

use super::audit::{AuditLog, CallRequest, DenialLog, audit_response};
use super::checks::{AccessCheck, AuthContext, QuotaCheck};
use super::footprint;
use super::forward::stream_error;
use super::import_gate::ImportGate;
use super::leader_hint::LeaderHint;
use super::methods::{MethodInfo, MethodRegistry, MethodRoute};
use super::permits::{CALLS_IN_FLIGHT_MAX, ListenerPermits};
use super::until_shutdown::UntilShutdown;
use super::wait_policy::WaitPolicy;
use super::{anonymous, decompress, etcd, proxied, rest, unary, unsupported};
use crate::budget::{CallerGroup, MemoryAccount};
use crate::etcd::access::EtcdGuard;
use crate::gateway::dataplane::{DataPlane, RELAYED_HEADER};
use crate::limits;
use crate::monitor::calls::{CallRecord, CallRecorder};
use crate::server::admission::{EvictingLimiter, LoginTracker};

/// Maximum number of streaming calls that are forwarded to the leader, e.g. of timestamps.
const FORWARDED_STREAMS_MAX: usize = 1024;

/// Maximum time by which we shorten the caller's deadline, so that our answer arrives before the caller stops waiting.
const REPLY_MARGIN_MAX: Duration = Duration::from_millis(100);

/// The state that all listeners of a node share.
pub struct Ingress {
    pub(super) raft: Arc<dyn RaftNode>,
    pub(super) peers: Arc<Peers>,
    pub(super) keyring: Arc<Keyring>,
    pub(super) methods: MethodRegistry,
    pub import_gate: Arc<ImportGate>,
    requests: Arc<RequestTracker>,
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
    series: Vec<OnceLock<MethodSeries>>,
    pub recorder: Arc<CallRecorder>,
    /// Fires when the node starts to drain its calls.
    pub(super) stop: Shutdown,
    pub(super) clients: ClientListenerDeps,
    pub(super) rules: AccessRules,
    leader_hint: LeaderHint,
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

/// An in-flight call. `open_request` keeps its request id live, so that the state machine deduplicates retries.
pub(super) struct ActiveCall {
    pub(super) side: ListenerKind,
    pub(super) call: Call,
    pub(super) open_request: Option<OpenRequest>,
    pub(super) wait_policy: WaitPolicy,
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
            unverified_rest: Arc::new(Semaphore::new(rest::UNVERIFIED_MAX)),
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

    /// This future is moved for every call, so the large branches are boxed to keep it small.
    pub(super) async fn serve(
        &self,
        side: ListenerKind,
        inner: impl HttpService,
        mut request: Request<Body>,
        method: Option<MethodInfo>,
        record: Option<&CallRecord>,
    ) -> Response<Body> {
        if request.headers().contains_key(RELAYED_HEADER) {
            let reason = "this is a Roost node, not a Milvus proxy, but its address is listed among the proxies";
            return tonic::Status::failed_precondition(reason).into_http();
        }
        call::strip_reserved(request.headers_mut());
        let started = Instant::now();
        let Some(method) = method else {
            if let Some(response) = unsupported::respond(side, request.uri().path()) {
                return response;
            }
            return match &self.clients.data_plane {
                Some(plane) if side == ListenerKind::Client && rest::is_rest_path(request.uri().path()) => {
                    Box::pin(rest::serve(self, plane, self.clients.guard.as_deref(), request, record)).await
                }
                _ => Box::pin(anonymous::serve_other(self, inner, request)).await,
            };
        };
        if request.version() < Version::HTTP_2 {
            return empty_response(StatusCode::HTTP_VERSION_NOT_SUPPORTED);
        }
        let uri = request.uri().clone();
        let result = match (method.etcd, self.clients.etcd.as_ref().filter(|_| side == ListenerKind::Client)) {
            (Some(kind), Some(guard)) => etcd::serve_guarded(self, guard, inner, request, (method, kind)).await,
            // This listener has no etcd API, so `inner` returns UNIMPLEMENTED without reading the request.
            (Some(kind), None) => Ok(etcd::serve(self, inner, request, method, kind).await),
            (None, _) => Box::pin(self.serve_checked(side, inner, request, method, record)).await,
        };
        let response = result.unwrap_or_else(tonic::Status::into_http);
        let series = self.series[method.index].get_or_init(|| self.metrics.method_series(uri.path()));
        series.observe(grpc_code(response.headers()), started.elapsed());
        response
    }

    /// Authenticates the caller, then executes or rejects the call.
    async fn serve_checked(
        &self,
        side: ListenerKind,
        inner: impl HttpService,
        mut request: Request<Body>,
        method: MethodInfo,
        record: Option<&CallRecord>,
    ) -> Result<Response<Body>, tonic::Status> {
        if side == ListenerKind::Client && self.is_bypass().await {
            return Err(self.refuse_bypass(&request));
        }
        let mut call = self.new_call(&request, method);
        let wait_policy = WaitPolicy::new(call::requested_timeout(request.headers()).map(reply_deadline));
        let checks = self.checks(side, request.uri().path())?;
        let quota = self.quota(side, request.uri().path());
        let checks = AuthContext::new(checks, &mut request, &mut call, &self.user_denials).await?;
        record.inspect(|record| record.set_user(&call.principal));
        // Allocate the request id after authentication: while it is open, later requests' dedup records are kept.
        let open_request = (method.route == MethodRoute::Write).then(|| self.requests.begin());
        let call = Call { request: open_request.as_ref().map(|open_request| open_request.id), ..call };
        let active = ActiveCall { side, call, open_request, wait_policy };
        let is_milvus = side == ListenerKind::Internal && request.extensions().get::<AuthenticatedOperator>().is_none();
        MemoryAccount::for_request(request.extensions()).move_to(if is_milvus {
            CallerGroup::Milvus
        } else {
            CallerGroup::Clients
        });
        let request = self.decompress(side, request, method)?;
        let plane = self.clients.data_plane.as_deref().filter(|_| side == ListenerKind::Client && method.proxied);
        let plane = plane.filter(|plane| plane.proxies().is_available(false) || plane.proxies().expects_proxy());
        let is_opaque = plane.is_some() && !proxied::is_decoded(request.uri().path(), &checks);
        let request = if is_opaque { request } else { self.limit_footprint(request, method) };
        let mut response = match plane {
            Some(plane) => proxied::serve(plane, request, method, &active, &checks, &self.audit).await,
            None if method.client_streaming => {
                let (parts, body) = request.into_parts();
                let pending =
                    self.audit.begin(CallRequest { method, call: &active.call, parts: &parts, body: &[] }, None);
                audit_response(
                    pending,
                    self.serve_stream(inner, Request::from_parts(parts, body), method, &active).await,
                )
            }
            None => match self.permits(side).calls.try_acquire() {
                Ok(_permit) => unary::serve(self, inner, request, method, &active, &checks, quota).await,
                Err(_) => method.reject(&Rejection::RateLimited {
                    detail: format!("{} calls are in progress on this node", CALLS_IN_FLIGHT_MAX),
                }),
            },
        };
        if method.route != MethodRoute::Local {
            self.leader_hint.write(self.raft.as_ref(), side, response.headers_mut());
        }
        sanitize_headers(response.headers_mut());
        Ok(response)
    }

    pub(super) fn decompress(
        &self,
        side: ListenerKind,
        request: Request<Body>,
        method: MethodInfo,
    ) -> Result<Request<Body>, tonic::Status> {
        let limit = if method.proxied { proxied::REQUEST_BYTES_MAX } else { limits::MESSAGE_BYTES_MAX };
        decompress::wrap_request(request, limit, &self.permits(side).decompression)
    }

    /// Limits how much memory the request may take once it is decoded.
    pub(super) fn limit_footprint(&self, request: Request<Body>, method: MethodInfo) -> Request<Body> {
        match method.layout {
            Some(layout) => footprint::limit(request, &self.methods.layouts, layout),
            None => request,
        }
    }

    /// Returns `None` if the method has no Milvus access rule. If users are checked, no client may call such a method.
    fn checks(&self, side: ListenerKind, path: &str) -> Result<Option<AccessCheck<'_>>, tonic::Status> {
        let guard = self.clients.guard.as_deref().filter(|_| side == ListenerKind::Client);
        match self.rules.get(path) {
            None if guard.is_some() => Err(no_rule()),
            rule => Ok(rule.map(|rule| AccessCheck { guard, rule })),
        }
    }

    /// Returns the quota that applies to this call. Milvus processes and operators are exempt.
    fn quota(&self, side: ListenerKind, path: &str) -> Option<QuotaCheck<'_>> {
        let limiter = self.clients.limiter.as_deref().filter(|_| side == ListenerKind::Client)?;
        Some(QuotaCheck { limiter, spec: limiter.limited_method(path).filter(|spec| !spec.is_counted_by_leader())? })
    }

    /// Ends a reply on shutdown, because it may be an endless stream.
    pub(super) fn until_shutdown(&self, body: Body) -> Body {
        UntilShutdown::reply(&self.stop, body, || stream_error("this node is shutting down"))
    }

    /// Builds the call metadata, without a request id.
    pub(super) fn new_call(&self, request: &Request<Body>, method: MethodInfo) -> Call {
        let source = request.extensions().get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
        let timeout = match call::requested_timeout(request.headers()) {
            None if method.long_running => limits::CALL_TIMEOUT_MAX,
            _ => call::effective_timeout(request.headers()),
        };
        Call {
            request: None,
            principal: request
                .extensions()
                .get()
                .map_or_else(|| call::principal(request.headers()), AuthenticatedOperator::principal),
            source: source.map(|address| address.to_string()).unwrap_or_default(),
            deadline: reply_deadline(timeout),
        }
    }
}

fn reply_deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout.saturating_sub((timeout / 10).min(REPLY_MARGIN_MAX))
}

pub(super) fn empty_response(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

/// Removes metadata meant for the ingress, and replaces a gRPC code on which clients hang. They retry OUT_OF_RANGE
/// (tonic's code for a message that is too large) for minutes, but take RESOURCE_EXHAUSTED (gRPC's own) as final.
fn sanitize_headers(headers: &mut HeaderMap) {
    headers.remove(retry::HINT_KEY);
    if grpc_code(headers) == tonic::Code::OutOfRange as i32 {
        headers.insert("grpc-status", HeaderValue::from(tonic::Code::ResourceExhausted as i32));
    }
}

/// Returns the gRPC code of a reply that failed before its first message, or 0.
pub(super) fn grpc_code(headers: &HeaderMap) -> i32 {
    headers.get("grpc-status").and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0)
}

/// The listener through which a call arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ListenerKind {
    Client,
    Internal,
}
