//! The entry point of all calls. It strips peer-only metadata, builds the [`Call`] (principal, deadline, request id),
//! enforces the concurrency limits, and dispatches the call to the node that must execute it.

use std::time::Instant;

use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version};
use roost_cluster::call::{self, Call};
use roost_cluster::retry;
use roost_cluster::rpc::HttpService;
use roost_milvus::access::AuthenticatedOperator;
use roost_milvus::access::guard::no_rule;
use roost_state_machine::error::Rejection;
use tonic::body::Body;

use super::active_call::{ActiveCall, ListenerKind, new_call, reply_deadline};
use super::audit::{CallRequest, audit_response};
use super::checks::{AccessCheck, AuthContext, QuotaCheck};
use super::methods::{MethodInfo, MethodRoute};
use super::permits::CALLS_IN_FLIGHT_MAX;
use super::reply_status::{empty_response, grpc_code};
use super::state::Ingress;
use super::wait_policy::WaitPolicy;
use super::{anonymous, etcd, proxied, rest, unary, unsupported};
use crate::budget::{CallerGroup, MemoryAccount};
use crate::gateway::dataplane::RELAYED_HEADER;
use crate::monitor::calls::CallRecord;

impl Ingress {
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
        let mut call = new_call(&request, method);
        let wait_policy = WaitPolicy::new(call::requested_timeout(request.headers()).map(reply_deadline));
        let checks = self.checks(side, request.uri().path())?;
        let quota = self.quota(side, request.uri().path());
        let mut checks = AuthContext::new(checks, &mut request, &mut call, &self.user_denials).await?;
        record.inspect(|record| record.set_user(&call.principal));
        checks.record = record.filter(|_| side == ListenerKind::Client);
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
            Some(plane) => proxied::serve(self, plane, request, method, &active, &checks).await,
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
}

/// Removes metadata meant for the ingress, and replaces a gRPC code on which clients hang. They retry OUT_OF_RANGE
/// (tonic's code for a message that is too large) for minutes, but take RESOURCE_EXHAUSTED (gRPC's own) as final.
fn sanitize_headers(headers: &mut HeaderMap) {
    headers.remove(retry::HINT_KEY);
    headers.remove(retry::COMMITTED_KEY);
    if grpc_code(headers) == tonic::Code::OutOfRange as i32 {
        headers.insert("grpc-status", HeaderValue::from(tonic::Code::ResourceExhausted as i32));
    }
}
