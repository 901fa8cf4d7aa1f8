//! The entry point of calls. It removes metadata that only peers may send, stamps each call, and limits the calls in
//! progress. Then it sends the call to the node that must execute it.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version};
use roost_core::access::{Guard, Operator, Rules};
use roost_core::admin::readiness::Health;
use roost_core::cluster::call::{self, Call, OpenRequest, Requests};
use roost_core::cluster::peers::Peers;
use roost_core::cluster::replica::Replica;
use roost_core::cluster::retry;
use roost_core::error::Rejection;
use roost_core::process::metrics::{MethodSeries, Metrics};
use roost_core::process::shutdown::Shutdown;
use roost_core::quota::Gate;
use roost_core::rpc::HttpService;
use roost_core::services::Services;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::transport::server::TcpConnectInfo;

use super::audit::{Audit, Audited, Denials, observed};
use super::budgets::{CALLS_IN_FLIGHT_MAX, ListenerBudgets};
use super::checked::{Authenticated, Checks, QuotaCheck};
use super::footprint;
use super::forward::refuse_stream;
use super::import_gate::ImportGate;
use super::leader_hint::LeaderHint;
use super::methods::{Method, Methods, Route};
use super::patience::Patience;
use super::until_shutdown::UntilShutdown;
use super::{anonymous, etcd, inflate, proxied, rest, unary, unserved};
use crate::budget::{Account, Group};
use crate::etcd::access::Guard as EtcdGuard;
use crate::gateway::dataplane::{DataPlane, RELAYED};
use crate::limits;
use crate::monitor::calls::{Record, Recorder};
use crate::server::admission::{Lobby, Logins};

/// Maximum number of streaming calls that are forwarded to the leader, e.g. of timestamps.
const FORWARDED_STREAMS_MAX: usize = 1024;

/// Maximum time by which we shorten the caller's deadline, so that our answer arrives before the caller stops waiting.
const ANSWER_MARGIN_MAX: Duration = Duration::from_millis(100);

/// The state that all listeners of a node share.
pub struct Ingress {
    pub(super) replica: Arc<dyn Replica>,
    pub(super) peers: Arc<Peers>,
    pub(super) methods: Methods,
    pub import_gate: Arc<ImportGate>,
    requests: Arc<Requests>,
    client_budgets: ListenerBudgets,
    internal_budgets: ListenerBudgets,
    /// Limits calls of services without a table of methods: health and reflection.
    pub(super) others: Lobby,
    pub(super) other_streams: Arc<Semaphore>,
    pub(super) logins_arriving: Lobby,
    pub(super) unverified: Arc<Semaphore>,
    pub(super) audit: Audit,
    pub(super) user_denials: Denials,
    pub(super) etcd_denials: Denials,
    pub(super) streams: Arc<Semaphore>,
    pub(super) etcd_calls: Semaphore,
    pub(super) etcd_streams: Arc<Semaphore>,
    pub(super) metrics: Arc<Metrics>,
    /// By the place of the method, from its first call on.
    series: Vec<OnceLock<MethodSeries>>,
    pub recorder: Arc<Recorder>,
    /// Requested when calls must end.
    pub(super) stop: Shutdown,
    pub(super) clients: ForClients,
    rules: Rules,
    leader_hint: LeaderHint,
}

/// The parts that only the client listener uses.
#[derive(Default)]
pub struct ForClients {
    /// Checks calls. `None` allows every caller everything.
    pub guard: Option<Arc<Guard>>,
    /// Counts calls. `None` sets no limit.
    pub gate: Option<Arc<Gate>>,
    /// Passes calls to Milvus' proxies.
    pub data_plane: Option<Arc<DataPlane>>,
    /// Knows whether there is a quorum.
    pub health: Option<Arc<Health>>,
    /// `None` if the etcd API is off.
    pub etcd: Option<EtcdGuard>,
    pub logins: Option<Logins>,
}

/// A call in progress: its listener, its stamp, and its open request id, which must outlive every attempt.
pub(super) struct Stamped {
    pub(super) side: Side,
    pub(super) call: Call,
    pub(super) open: Option<OpenRequest>,
    pub(super) patience: Patience,
}

impl Ingress {
    pub fn new(
        services: &Services,
        methods: Methods,
        stop: Shutdown,
        clients: ForClients,
    ) -> Result<Arc<Self>, prost::DecodeError> {
        let Services { replica, peers, requests, metrics, config, .. } = services;
        let kinds = methods.kinds();
        Ok(Arc::new(Ingress {
            import_gate: ImportGate::new(replica.clone()),
            replica: replica.clone(),
            peers: peers.clone(),
            methods,
            requests: requests.clone(),
            client_budgets: ListenerBudgets::new(),
            internal_budgets: ListenerBudgets::new(),
            others: Lobby::new(limits::OTHER_CALLS_IN_FLIGHT_MAX),
            other_streams: Arc::new(Semaphore::new(limits::HEALTH_WATCHES_MAX)),
            logins_arriving: Lobby::new(limits::OTHER_CALLS_IN_FLIGHT_MAX),
            unverified: Arc::new(Semaphore::new(rest::UNVERIFIED_MAX)),
            audit: Audit::new()?,
            user_denials: Denials::new(metrics, "client"),
            etcd_denials: Denials::new(metrics, "client"),
            streams: Arc::new(Semaphore::new(FORWARDED_STREAMS_MAX)),
            etcd_calls: Semaphore::new(limits::ETCD_CALLS_MAX),
            etcd_streams: Arc::new(Semaphore::new(limits::ETCD_STREAMS_MAX)),
            metrics: metrics.clone(),
            series: kinds.iter().map(|_| OnceLock::new()).collect(),
            recorder: Recorder::new(kinds, &config.get()),
            stop,
            clients,
            rules: Rules::known()?,
            leader_hint: LeaderHint::default(),
        }))
    }

    pub(super) fn health(&self) -> Option<&Health> {
        self.clients.health.as_deref()
    }

    pub(super) fn budgets(&self, side: Side) -> &ListenerBudgets {
        if side == Side::Client { &self.client_budgets } else { &self.internal_budgets }
    }

    /// Returns `None` unless this listener serves the method.
    pub(super) fn method(&self, side: Side, path: &str) -> Option<Method> {
        self.methods.get(path).filter(|method| method.for_clients || side == Side::Internal)
    }

    /// This future is copied for every call. The long branches are boxed, so that it stays small.
    pub(super) async fn serve(
        &self,
        side: Side,
        inner: impl HttpService,
        mut request: Request<Body>,
        method: Option<Method>,
        record: Option<&Record>,
    ) -> Response<Body> {
        if request.headers().contains_key(RELAYED) {
            let why = "this is a Roost node, not a Milvus proxy, but its address is listed among the proxies";
            return tonic::Status::failed_precondition(why).into_http();
        }
        call::strip(request.headers_mut());
        let started = Instant::now();
        let Some(method) = method else {
            if let Some(answer) = unserved::answer(side, request.uri().path()) {
                return answer;
            }
            return match &self.clients.data_plane {
                Some(plane) if side == Side::Client && rest::is_path(request.uri().path()) => {
                    Box::pin(rest::serve(self, plane, self.clients.guard.as_deref(), request, record)).await
                }
                _ => Box::pin(anonymous::other(self, inner, request)).await,
            };
        };
        if request.version() < Version::HTTP_2 {
            return plain(StatusCode::HTTP_VERSION_NOT_SUPPORTED);
        }
        let uri = request.uri().clone();
        let served = match (method.etcd, self.clients.etcd.as_ref().filter(|_| side == Side::Client)) {
            (Some(kind), Some(guard)) => etcd::guarded(self, guard, inner, request, (method, kind)).await,
            // This listener has no such service, and says so without reading the request.
            (Some(kind), None) => Ok(etcd::serve(self, inner, request, method, kind).await),
            (None, _) => Box::pin(self.checked(side, inner, request, method, record)).await,
        };
        let response = served.unwrap_or_else(tonic::Status::into_http);
        let series = self.series[method.place].get_or_init(|| self.metrics.method(uri.path()));
        series.called(grpc_code(response.headers()), started.elapsed());
        response
    }

    /// Executes the call under the verified name of its caller, or rejects it.
    async fn checked(
        &self,
        side: Side,
        inner: impl HttpService,
        mut request: Request<Body>,
        method: Method,
        record: Option<&Record>,
    ) -> Result<Response<Body>, tonic::Status> {
        let mut call = self.stamp(&request, method);
        let patience = Patience::until(call::time_asked(request.headers()).map(answer_deadline));
        let (checks, quota) = (self.checks(side, request.uri().path()), self.quota(side, request.uri().path()));
        let checks = Authenticated::new(checks, &mut request, &mut call, &self.user_denials).await?;
        record.inspect(|record| record.set_user(&call.principal));
        // Only now, because an open request id holds back the cleanup of all later ones.
        let open = (method.route == Route::Log).then(|| self.requests.begin());
        let call = Call { request: open.as_ref().map(|open| open.id), ..call };
        let stamped = Stamped { side, call, open, patience };
        let is_milvus = side == Side::Internal && request.extensions().get::<Operator>().is_none();
        Account::of(request.extensions()).move_to(if is_milvus { Group::Milvus } else { Group::Clients });
        let request = self.inflated(side, request, method)?;
        let plane = self.clients.data_plane.as_deref().filter(|_| side == Side::Client && method.proxied);
        let plane = plane.filter(|plane| plane.proxies().answer(false) || plane.proxies().are_expected());
        // Rows pass to a proxy without being decoded.
        let request = if plane.is_some() { request } else { self.bounded(request, method) };
        let mut response = match plane {
            Some(plane) => proxied::serve(plane, request, method, &stamped, &checks, &self.audit).await,
            None if method.client_streaming => {
                let (parts, body) = request.into_parts();
                let pending = self.audit.begin(Audited { method, call: &stamped.call, parts: &parts, body: &[] }, None);
                observed(pending, self.stream(inner, Request::from_parts(parts, body), method, &stamped).await)
            }
            None => match self.budgets(side).calls.try_acquire() {
                Ok(_permit) => unary::serve(self, inner, request, method, &stamped, &checks, quota).await,
                Err(_) => method.refuse(&Rejection::RateLimited {
                    detail: format!("{} calls are in progress on this node", CALLS_IN_FLIGHT_MAX),
                }),
            },
        };
        if method.route != Route::Here {
            self.leader_hint.write(self.replica.as_ref(), side, response.headers_mut());
        }
        fit_for_clients(response.headers_mut());
        Ok(response)
    }

    /// Returns the request with plain messages.
    pub(super) fn inflated(
        &self,
        side: Side,
        request: Request<Body>,
        method: Method,
    ) -> Result<Request<Body>, tonic::Status> {
        let most = if method.proxied { proxied::ROWS_BYTES_MAX } else { limits::MESSAGE_BYTES_MAX };
        inflate::plain(request, most, &self.budgets(side).inflating)
    }

    /// Returns the request with a limit on the memory of its decoded messages.
    pub(super) fn bounded(&self, request: Request<Body>, method: Method) -> Request<Body> {
        match method.request {
            Some(layout) => footprint::bounded(request, &self.methods.layouts, layout),
            None => request,
        }
    }

    /// Returns how this call is checked and audited, or `None` if it is not one of Milvus'.
    fn checks(&self, side: Side, path: &str) -> Option<Checks<'_>> {
        let guard = self.clients.guard.as_deref().filter(|_| side == Side::Client);
        Some(Checks { guard, rule: self.rules.get(path)? })
    }

    /// Returns how this call is counted, or `None` if it is not. Calls of Milvus' own processes and of operators are
    /// not counted.
    fn quota(&self, side: Side, path: &str) -> Option<QuotaCheck<'_>> {
        let gate = self.clients.gate.as_deref().filter(|_| side == Side::Client)?;
        Some(QuotaCheck { gate, counted: gate.counted(path).filter(|counted| !counted.is_for_leader())? })
    }

    /// Ends a reply on shutdown, because it may have no end of its own.
    pub(super) fn lasting(&self, body: Body) -> Body {
        UntilShutdown::reply(&self.stop, body, || refuse_stream("this node is shutting down"))
    }

    /// Returns the stamp of a call, without a request id.
    pub(super) fn stamp(&self, request: &Request<Body>, method: Method) -> Call {
        let source = request.extensions().get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
        let allowed = match call::time_asked(request.headers()) {
            None if method.patient => limits::CALL_TIME_MAX,
            _ => call::time_allowed(request.headers()),
        };
        Call {
            request: None,
            principal: request
                .extensions()
                .get()
                .map_or_else(|| call::principal(request.headers()), Operator::principal),
            source: source.map(|address| address.to_string()).unwrap_or_default(),
            deadline: answer_deadline(allowed),
        }
    }
}

fn answer_deadline(allowed: Duration) -> Instant {
    Instant::now() + allowed.saturating_sub((allowed / 10).min(ANSWER_MARGIN_MAX))
}

pub(super) fn plain(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

/// Removes metadata meant for the ingress, and replaces a gRPC code on which clients hang. They retry OUT_OF_RANGE
/// (tonic's code for a message that is too large) for minutes, but take RESOURCE_EXHAUSTED (gRPC's own) as final.
fn fit_for_clients(headers: &mut HeaderMap) {
    headers.remove(retry::MARK);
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
pub enum Side {
    Client,
    Internal,
}
