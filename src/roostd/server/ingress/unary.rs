//! Executes unary calls. The request is buffered and authorized, then retried under the same request id until there is
//! a definite reply or the deadline passes. A change may be committed to Raft but not usable yet; the call then waits
//! in further rounds, each with a new deadline, and each reply reports a progress `step`.

use std::time::Instant;

use bytes::Bytes;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::Full;
use roost_cluster::call::{Call, OpenRequest};
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::IS_CLIENT;
use roost_cluster::proposer::decode_reply;
use roost_cluster::retry::{self, AttemptOutcome};
use roost_cluster::rpc::body::{ReplyLength, buffer_reply};
use roost_cluster::rpc::{HttpService, call_local};
use roost_platform::process::backoff::{Backoff, sleep_until_change};
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::body::Body;

use super::active_call::{ActiveCall, ListenerKind};
use super::audit::{CallRequest, audit_response};
use super::checks::{AuthContext, QuotaCheck};
use super::forward::LeaderLocation;
use super::methods::{MethodInfo, MethodRoute};
use super::redirect::{failover_response, is_coordinator_call};
use super::state::Ingress;
use crate::budget::MemoryAccount;
use crate::budget::body::{BodyError, over_budget, read_body};

pub(super) async fn serve(
    ingress: &Ingress,
    inner: impl HttpService,
    request: Request<Body>,
    method: MethodInfo,
    active: &ActiveCall,
    auth: &AuthContext<'_>,
    quota: Option<QuotaCheck<'_>>,
) -> Response<Body> {
    let deadline = active.call.deadline;
    let (parts, body) = request.into_parts();
    let reading = trace::enter(CallPhase::Request);
    let buffered =
        match tokio::time::timeout_at(deadline.into(), read_body(body, MemoryAccount::for_request(&parts.extensions)))
            .await
        {
            Ok(Ok(buffered)) => buffered,
            Ok(Err(error)) => return reject_body(&method, error),
            Err(_) => return method.reject(&timeout_error(&method, AttemptOutcome::NotExecuted)),
        };
    drop(reading);
    let request = CallRequest { method, call: &active.call, parts: &parts, body: &buffered.bytes };
    auth.record_database(ingress, request);
    if let Err(error) = authorize(ingress, auth, request).await {
        return error;
    }
    let pending = method.audited.then(|| ingress.audit.begin(request, auth.access_request(request).as_ref())).flatten();
    let admission = match quota {
        Some(quota) => quota.admit(&active.call, &parts, &buffered.bytes).await,
        None => Ok(()),
    };
    let response = match admission {
        Ok(()) => {
            let reply = execute_with_retries(ingress, inner, method, active, auth, &parts, &buffered.bytes);
            let reply = IS_CLIENT.scope(active.side == ListenerKind::Client, reply);
            if is_coordinator_call(active.side, &parts) && method.is_safe_to_retry() {
                ingress.unless_isolated(reply).await.unwrap_or_else(failover_response)
            } else {
                reply.await
            }
        }
        Err(error) => method.reject(&error),
    };
    audit_response(pending, response)
}

async fn authorize(ingress: &Ingress, auth: &AuthContext<'_>, request: CallRequest<'_>) -> Result<(), Response<Body>> {
    let confirmed = ingress.confirm_operator(request.parts, request.method, request.call.deadline).await;
    confirmed.map_err(tonic::Status::into_http)?;
    auth.authorize(request, &ingress.audit).await
}

async fn execute_with_retries(
    ingress: &Ingress,
    inner: impl HttpService,
    method: MethodInfo,
    active: &ActiveCall,
    auth: &AuthContext<'_>,
    parts: &Parts,
    bytes: &Bytes,
) -> Response<Body> {
    let deadline = active.call.deadline;
    let permits = ingress.permits(active.side);
    let (_permit, has_waited) = match acquire_permit(permits.queue(active.side, &method), deadline).await {
        Ok(permit) => permit,
        Err(error) => return method.reject(&error),
    };
    let call = active.call.clone();
    let effect = AttemptOutcome::NotExecuted;
    let mut attempts =
        RetryLoop { ingress, side: active.side, method, auth, call, effect, is_retry: false, has_waited };
    let mut wait_policy = active.wait_policy;
    // The latest reply that reported the change as committed but unfinished.
    let mut unfinished = None;
    loop {
        let (response, step) = match attempts.run_round(inner.clone(), parts, bytes).await {
            Some(response) => match retry::unfinished_step(response.headers()) {
                Some(step) => (response, Some(step)),
                None => return response,
            },
            None => match (unfinished, attempts.timeout_outcome()) {
                (Some(response), _) => (response, None),
                (None, committed @ Rejection::Unfinished { .. }) => (method.reject(&committed), None),
                (None, rejection) => return method.reject(&rejection),
            },
        };
        // Stop waiting if this request id is so old that newer ones would overflow the deduplication window.
        let must_end = active.open_request.as_ref().is_some_and(OpenRequest::is_blocking_window);
        let Some(deadline) = wait_policy.next_round(step, Instant::now()).filter(|_| !must_end) else {
            return response;
        };
        attempts.call.deadline = deadline;
        // From now on, an attempt that is rejected before it reaches the Raft log must not hide the commit.
        attempts.effect = AttemptOutcome::Unknown;
        unfinished = Some(response);
    }
}

/// Returns the call's permit, and whether it had to wait for it.
async fn acquire_permit<'q>(
    queue: Option<(&'q Semaphore, &str)>,
    deadline: Instant,
) -> Result<(Option<SemaphorePermit<'q>>, bool), Rejection> {
    let Some((queue, label)) = queue else { return Ok((None, false)) };
    if let Ok(permit) = queue.try_acquire() {
        return Ok((Some(permit), false));
    }
    let _phase = trace::enter(CallPhase::Queue);
    let permit = tokio::time::timeout_at(deadline.into(), queue.acquire()).await.ok().and_then(Result::ok);
    permit
        .map(|permit| (Some(permit), true))
        .ok_or_else(|| Rejection::RateLimited { detail: format!("too many {label} on this node") })
}

struct RetryLoop<'a> {
    ingress: &'a Ingress,
    side: ListenerKind,
    method: MethodInfo,
    auth: &'a AuthContext<'a>,
    /// Carries the deadline of the current round.
    call: Call,
    /// `Unknown` once any attempt may have taken effect.
    effect: AttemptOutcome,
    is_retry: bool,
    /// Whether the call has waited since it was first authorized.
    has_waited: bool,
}

impl RetryLoop<'_> {
    /// Retries until an attempt gets a reply. Returns `None` at the deadline.
    async fn run_round(&mut self, inner: impl HttpService, parts: &Parts, bytes: &Bytes) -> Option<Response<Body>> {
        let deadline = self.call.deadline;
        let mut backoff = Backoff::new(limits::LEADER_BACKOFF_MIN, limits::LEADER_BACKOFF_MAX);
        loop {
            let mut leadership = self.ingress.raft.leadership();
            leadership.mark_unchanged();
            if let Err(error) = self.authorize_again(parts, bytes).await {
                return Some(error);
            }
            if self.must_redirect_write(parts).await {
                return Some(failover_response());
            }
            let request = Request::from_parts(parts.clone(), Body::new(Full::new(bytes.clone())));
            match tokio::time::timeout_at(deadline.into(), self.attempt(inner.clone(), request)).await {
                Ok(Some(response)) if self.method.listing => {
                    let reply = buffer_listing(response, MemoryAccount::for_request(&parts.extensions)).await;
                    return Some(reply.unwrap_or_else(|error| reject_body(&self.method, error)));
                }
                Ok(Some(response)) => return Some(response),
                Ok(None) => {}
                Err(_) => {
                    // The attempt was interrupted at an unknown point.
                    if matches!(self.method.route, MethodRoute::Write | MethodRoute::Once) {
                        self.effect = AttemptOutcome::Unknown;
                    }
                    return None;
                }
            }
            if Instant::now() + backoff.peek() >= deadline {
                return None;
            }
            let _phase = trace::enter(CallPhase::LeaderWait);
            // A change of leader triggers the next attempt at once.
            sleep_until_change(backoff.next_delay(), &mut leadership).await;
            self.has_waited = true;
        }
    }

    /// Milvus retries a redirected write under a new request id, so redirect only a write that has had no effect.
    async fn must_redirect_write(&self, parts: &Parts) -> bool {
        let has_no_effect = !self.method.is_safe_to_retry() && self.effect == AttemptOutcome::NotExecuted;
        has_no_effect && is_coordinator_call(self.side, parts) && self.ingress.stays_isolated().await
    }

    /// A privilege may have been revoked during a wait. A call that may already have taken effect is never denied.
    async fn authorize_again(&self, parts: &Parts, body: &Bytes) -> Result<(), Response<Body>> {
        if !self.has_waited || self.effect != AttemptOutcome::NotExecuted {
            return Ok(());
        }
        authorize(self.ingress, self.auth, CallRequest { method: self.method, call: &self.call, parts, body }).await
    }

    /// Returns the best known outcome of a timed-out call. If it was applied, its reply is stored for deduplication.
    fn timeout_outcome(&self) -> Rejection {
        let stored = self.ingress.raft.view().and_then(|view| view.stored_reply(self.call.request));
        match stored.ok().flatten().map(|reply| decode_reply(&reply)) {
            Some(Ok(_)) => Rejection::Unfinished { detail: "no leader has confirmed it in time".into(), step: 0 },
            Some(Err(CallError::Committed(rejection))) => rejection,
            Some(Err(_)) | None => timeout_error(&self.method, self.effect),
        }
    }

    /// Makes one attempt. Returns `None` if the call must be repeated.
    async fn attempt(&mut self, inner: impl HttpService, mut request: Request<Body>) -> Option<Response<Body>> {
        // A node with a paused Raft log serves what it can locally, and retries the other reads on the leader.
        let is_local = self.method.route == MethodRoute::Local && !(self.is_retry && self.ingress.raft.is_paused());
        let leader = if is_local { Some(LeaderLocation::Local) } else { self.ingress.leader() };
        let response = match leader? {
            LeaderLocation::Local => {
                request.extensions_mut().insert(self.call.clone());
                call_local(inner, request).await
            }
            LeaderLocation::Remote(address) => self.attempt_remote(&address, request).await?,
        };
        match retry::retry_hint(response.headers()) {
            // An earlier attempt may still take effect, although this one never reached the Raft log.
            None if self.effect == AttemptOutcome::Unknown && retry::is_inconclusive(response.headers()) => {
                self.record_failure(AttemptOutcome::Unknown)
            }
            None => Some(response),
            Some(AttemptOutcome::Unknown) if self.method.route == MethodRoute::Once => Some(response),
            Some(attempt) => self.record_failure(attempt),
        }
    }

    /// Makes one attempt on the leader at `address`. The attempt is abandoned when another leader is elected, because a
    /// dead or isolated leader may never answer.
    async fn attempt_remote(&mut self, address: &str, request: Request<Body>) -> Option<Response<Body>> {
        let ingress = self.ingress;
        let call = self.call.clone();
        let streaming = self.method.server_streaming;
        let _phase = trace::enter(CallPhase::Forwarding);
        let is_once = self.method.route == MethodRoute::Once;
        let reply = async {
            let response = ingress.forward(address, &call, request, streaming).await.ok()?;
            if streaming { Some(response) } else { buffer_reply(response).await }
        };
        tokio::select! {
            reply = reply => match reply {
                Some(response) => Some(response),
                None if is_once => Some(self.method.reject(&timeout_error(&self.method, AttemptOutcome::Unknown))),
                None => self.record_failure(AttemptOutcome::Unknown),
            },
            () = wait_for_leader_change(ingress, address), if !is_once => self.record_failure(AttemptOutcome::Unknown),
        }
    }

    fn record_failure(&mut self, attempt: AttemptOutcome) -> Option<Response<Body>> {
        self.ingress.metrics.inc_retried();
        self.is_retry = true;
        if attempt == AttemptOutcome::Unknown {
            self.effect = AttemptOutcome::Unknown;
        }
        None
    }
}

/// Waits until this node sees a leader that is not at `address`.
async fn wait_for_leader_change(ingress: &Ingress, address: &str) {
    let mut leadership = ingress.raft.leadership();
    loop {
        leadership.mark_unchanged();
        match ingress.leader() {
            Some(LeaderLocation::Remote(current)) if current == address => {}
            Some(_) => return,
            None => {}
        }
        if leadership.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Buffers a list reply while the permit is held. If it exceeds the budget, fails with a Milvus status before the
/// listener would reject it.
async fn buffer_listing(listing: Response<Body>, account: &MemoryAccount) -> Result<Response<Body>, BodyError> {
    let too_large = || BodyError::Rejected(tonic::Status::internal("the reply is too large"));
    let listing = buffer_reply(listing).await.ok_or_else(too_large)?;
    let length = listing.extensions().get().map_or(0, |ReplyLength(length)| *length);
    if account.fits_reply(length) { Ok(listing) } else { Err(BodyError::OverBudget) }
}

pub(super) fn reject_body(method: &MethodInfo, error: BodyError) -> Response<Body> {
    match error {
        BodyError::OverBudget => method.reject(&over_budget()),
        BodyError::Rejected(status) => status.into_http(),
    }
}

fn timeout_error(method: &MethodInfo, effect: AttemptOutcome) -> Rejection {
    match effect {
        AttemptOutcome::Unknown if method.idempotent => {
            Rejection::Unavailable { detail: "no answer in time; ask again".into() }
        }
        AttemptOutcome::NotExecuted => {
            Rejection::Unavailable { detail: "no leader answered in time; nothing was done".into() }
        }
        AttemptOutcome::Unknown => {
            Rejection::OutcomeUnknown { detail: "no answer in time; the request may or may not take effect".into() }
        }
    }
}
