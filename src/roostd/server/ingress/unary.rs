//! Calls with one request. They are checked, and their body is buffered. So the call can be repeated, under the same
//! request id, until an answer is known or the time is up. A change that is committed and unfinished is awaited in
//! further rounds.

use std::time::Instant;

use bytes::Bytes;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::Full;
use roost_core::cluster::call::{Call, OpenRequest};
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::IS_CLIENT;
use roost_core::cluster::proposer::read_reply;
use roost_core::cluster::retry::{self, Attempt};
use roost_core::error::Rejection;
use roost_core::limits;
use roost_core::process::backoff::{Backoff, pause_until_change};
use roost_core::rpc::body::{ReplyLength, whole};
use roost_core::rpc::{HttpService, local};
use roost_core::trace::{self, Phase};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::body::Body;

use super::audit::{Audited, observed};
use super::checked::{Authenticated, QuotaCheck};
use super::dispatch::{Ingress, Side, Stamped};
use super::forward::Leader;
use super::methods::{Method, Route};
use super::redirect::{is_coordinator_call, to_another_coordinator};
use crate::budget::Account;
use crate::budget::body::{BodyError, keep, no_room};

/// Checks and executes the call. Returns an error if there is no answer in time.
pub(super) async fn serve(
    ingress: &Ingress,
    inner: impl HttpService,
    request: Request<Body>,
    method: Method,
    stamped: &Stamped,
    checks: &Authenticated<'_>,
    quota: Option<QuotaCheck<'_>>,
) -> Response<Body> {
    let deadline = stamped.call.deadline;
    let (parts, body) = request.into_parts();
    let reading = trace::enter(Phase::Request);
    let kept = match tokio::time::timeout_at(deadline.into(), keep(body, Account::of(&parts.extensions))).await {
        Ok(Ok(kept)) => kept,
        Ok(Err(unread)) => return refuse_unread(&method, unread),
        Err(_) => return method.refuse(&too_late(&method, Attempt::NotDone)),
    };
    drop(reading);
    let request = Audited { method, call: &stamped.call, parts: &parts, body: &kept.bytes };
    if let Err(refusal) = authorize(ingress, checks, request).await {
        return refusal;
    }
    let pending = method.audited.then(|| ingress.audit.begin(request, checks.asking(request).as_ref())).flatten();
    let admitted = match quota {
        Some(quota) => quota.admitted(&stamped.call, &parts, &kept.bytes).await,
        None => Ok(()),
    };
    let response = match admitted {
        Ok(()) => {
            let answer = repeat(ingress, inner, method, stamped, checks, &parts, &kept.bytes);
            let answer = IS_CLIENT.scope(stamped.side == Side::Client, answer);
            match is_coordinator_call(stamped.side, &parts) && method.is_harmless_twice() {
                true => ingress.unless_cut_off(answer).await.unwrap_or_else(to_another_coordinator),
                false => answer.await,
            }
        }
        Err(refusal) => method.refuse(&refusal),
    };
    observed(pending, response)
}

async fn authorize(ingress: &Ingress, checks: &Authenticated<'_>, request: Audited<'_>) -> Result<(), Response<Body>> {
    let confirmed = ingress.confirm_operator(request.parts, request.method, request.call.deadline).await;
    confirmed.map_err(tonic::Status::into_http)?;
    checks.may_pass(request, &ingress.audit).await
}

/// Repeats the call until it is answered.
async fn repeat(
    ingress: &Ingress,
    inner: impl HttpService,
    method: Method,
    stamped: &Stamped,
    checks: &Authenticated<'_>,
    parts: &Parts,
    bytes: &Bytes,
) -> Response<Body> {
    let deadline = stamped.call.deadline;
    let budgets = ingress.budgets(stamped.side);
    let (_turn, has_waited) = match turn(budgets.queue(stamped.side, &method), deadline).await {
        Ok(turn) => turn,
        Err(refusal) => return method.refuse(&refusal),
    };
    let (call, worst) = (stamped.call.clone(), Attempt::NotDone);
    let mut attempts =
        Attempts { ingress, side: stamped.side, method, checks, call, worst, is_retry: false, has_waited };
    let mut patience = stamped.patience;
    // The last answer that said that the change is committed.
    let mut unfinished = None;
    loop {
        let (response, step) = match attempts.round(inner.clone(), parts, bytes).await {
            Some(response) => match retry::unfinished(response.headers()) {
                Some(step) => (response, Some(step)),
                None => return response,
            },
            None => match (unfinished, attempts.unanswered()) {
                (Some(response), _) => (response, None),
                (None, committed @ Rejection::Unfinished { .. }) => (method.refuse(&committed), None),
                (None, rejection) => return method.refuse(&rejection),
            },
        };
        let must_end = stamped.open.as_ref().is_some_and(OpenRequest::holds_back_others);
        let Some(deadline) = patience.next_round(step, Instant::now()).filter(|_| !must_end) else { return response };
        attempts.call.deadline = deadline;
        // A rejection before the log must not hide the commit.
        attempts.worst = Attempt::Unknown;
        unfinished = Some(response);
    }
}

/// Returns the call's turn, and whether it had to wait for it.
async fn turn<'q>(
    queue: Option<(&'q Semaphore, &str)>,
    deadline: Instant,
) -> Result<(Option<SemaphorePermit<'q>>, bool), Rejection> {
    let Some((queue, calls)) = queue else { return Ok((None, false)) };
    if let Ok(turn) = queue.try_acquire() {
        return Ok((Some(turn), false));
    }
    let _phase = trace::enter(Phase::Queue);
    let turn = tokio::time::timeout_at(deadline.into(), queue.acquire()).await.ok().and_then(Result::ok);
    turn.map(|turn| (Some(turn), true))
        .ok_or_else(|| Rejection::RateLimited { detail: format!("too many {calls} on this node") })
}

struct Attempts<'a> {
    ingress: &'a Ingress,
    side: Side,
    method: Method,
    checks: &'a Authenticated<'a>,
    /// Its deadline is that of the present round.
    call: Call,
    /// The greatest effect that any attempt may have had.
    worst: Attempt,
    is_retry: bool,
    /// Whether the call has waited since it was first authorized.
    has_waited: bool,
}

impl Attempts<'_> {
    /// Makes attempts until one is answered. Returns `None` at the deadline.
    async fn round(&mut self, inner: impl HttpService, parts: &Parts, bytes: &Bytes) -> Option<Response<Body>> {
        let deadline = self.call.deadline;
        let mut backoff = Backoff::new(limits::LEADER_RETRY_MIN, limits::LEADER_RETRY_MAX);
        loop {
            let mut leadership = self.ingress.replica.leadership();
            leadership.mark_unchanged();
            if let Err(refusal) = self.authorize_again(parts, bytes).await {
                return Some(refusal);
            }
            if self.must_redirect_change(parts).await {
                return Some(to_another_coordinator());
            }
            let again = Request::from_parts(parts.clone(), Body::new(Full::new(bytes.clone())));
            match tokio::time::timeout_at(deadline.into(), self.once(inner.clone(), again)).await {
                Ok(Some(response)) if self.method.listing => {
                    let reply = fitting(response, Account::of(&parts.extensions)).await;
                    return Some(reply.unwrap_or_else(|unread| refuse_unread(&self.method, unread)));
                }
                Ok(Some(response)) => return Some(response),
                Ok(None) => {}
                Err(_) => {
                    // The attempt was interrupted at an unknown point.
                    if matches!(self.method.route, Route::Log | Route::Once) {
                        self.worst = Attempt::Unknown;
                    }
                    return None;
                }
            }
            if Instant::now() + backoff.peek() >= deadline {
                return None;
            }
            let _phase = trace::enter(Phase::LeaderWait);
            // A change of leader triggers the next attempt at once.
            pause_until_change(backoff.pause(), &mut leadership).await;
            self.has_waited = true;
        }
    }

    /// Milvus would repeat the change under a new request id, so it must not have had an effect.
    async fn must_redirect_change(&self, parts: &Parts) -> bool {
        let is_undone = !self.method.is_harmless_twice() && self.worst == Attempt::NotDone;
        is_undone && is_coordinator_call(self.side, parts) && self.ingress.stays_cut_off().await
    }

    /// A right may have been removed during a wait. A call that may have taken effect must not be refused.
    async fn authorize_again(&self, parts: &Parts, body: &Bytes) -> Result<(), Response<Body>> {
        if !self.has_waited || self.worst != Attempt::NotDone {
            return Ok(());
        }
        authorize(self.ingress, self.checks, Audited { method: self.method, call: &self.call, parts, body }).await
    }

    /// Returns what is known of a call without an answer. This node's own tables may hold the log's reply.
    fn unanswered(&self) -> Rejection {
        let stored = self.ingress.replica.view().and_then(|view| view.answered(self.call.request));
        match stored.ok().flatten().map(|reply| read_reply(&reply)) {
            Some(Ok(_)) => Rejection::Unfinished { detail: "no leader has confirmed it in time".into(), step: 0 },
            Some(Err(CallError::Committed(rejection))) => rejection,
            Some(Err(_)) | None => too_late(&self.method, self.worst),
        }
    }

    /// Makes one attempt. Returns `None` if the call must be repeated.
    async fn once(&mut self, inner: impl HttpService, mut request: Request<Body>) -> Option<Response<Body>> {
        // A node that has paused its log answers what it can. The leader answers the reads that it had to refuse.
        let is_local = self.method.route == Route::Here && !(self.is_retry && self.ingress.replica.is_paused());
        let leader = if is_local { Some(Leader::Here) } else { self.ingress.leader() };
        let response = match leader? {
            Leader::Here => {
                request.extensions_mut().insert(self.call.clone());
                local(inner, request).await
            }
            Leader::At(address) => self.remote(&address, request).await?,
        };
        match retry::asked(response.headers()) {
            // An earlier attempt may still take effect, although this one was rejected before the log.
            None if self.worst == Attempt::Unknown && retry::before_log(response.headers()) => {
                self.failed(Attempt::Unknown)
            }
            None => Some(response),
            Some(Attempt::Unknown) if self.method.route == Route::Once => Some(response),
            Some(attempt) => self.failed(attempt),
        }
    }

    /// Makes one attempt on the leader at `address`. The attempt is abandoned when another leader is elected, because a
    /// dead or isolated leader may never answer.
    async fn remote(&mut self, address: &str, request: Request<Body>) -> Option<Response<Body>> {
        let ingress = self.ingress;
        let stamp = self.call.clone();
        let streaming = self.method.server_streaming;
        let _phase = trace::enter(Phase::Forwarding);
        let once = self.method.route == Route::Once;
        let answer = async {
            let response = ingress.pass_on(address, &stamp, request, streaming).await.map_err(|_| ())?;
            if streaming { Ok(response) } else { whole(response).await }
        };
        tokio::select! {
            answer = answer => match answer {
                Ok(response) => Some(response),
                Err(()) if once => Some(self.method.refuse(&too_late(&self.method, Attempt::Unknown))),
                Err(()) => self.failed(Attempt::Unknown),
            },
            () = moved_from(ingress, address), if !once => self.failed(Attempt::Unknown),
        }
    }

    fn failed(&mut self, attempt: Attempt) -> Option<Response<Body>> {
        self.ingress.metrics.retried();
        self.is_retry = true;
        if attempt == Attempt::Unknown {
            self.worst = Attempt::Unknown;
        }
        None
    }
}

/// Waits until this node sees a leader that is not at `address`.
async fn moved_from(ingress: &Ingress, address: &str) {
    let mut leadership = ingress.replica.leadership();
    loop {
        leadership.mark_unchanged();
        match ingress.leader() {
            Some(Leader::At(current)) if current == address => {}
            Some(_) => return,
            None => {}
        }
        if leadership.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Encodes a listing during its turn, and refuses it in Milvus' way if the listener would have to.
async fn fitting(listing: Response<Body>, account: &Account) -> Result<Response<Body>, BodyError> {
    let too_large = |()| BodyError::Refused(tonic::Status::internal("the reply is too large"));
    let listing = whole(listing).await.map_err(too_large)?;
    let length = listing.extensions().get().map_or(0, |ReplyLength(length)| *length);
    if account.has_room_for_reply(length) { Ok(listing) } else { Err(BodyError::NoRoom) }
}

pub(super) fn refuse_unread(method: &Method, unread: BodyError) -> Response<Body> {
    match unread {
        BodyError::NoRoom => method.refuse(&no_room()),
        BodyError::Refused(status) => status.into_http(),
    }
}

fn too_late(method: &Method, worst: Attempt) -> Rejection {
    match worst {
        Attempt::Unknown if method.repeatable => {
            Rejection::Unavailable { detail: "no answer in time; ask again".into() }
        }
        Attempt::NotDone => Rejection::Unavailable { detail: "no leader answered in time; nothing was done".into() },
        Attempt::Unknown => {
            Rejection::OutcomeUnknown { detail: "no answer in time; the request may or may not take effect".into() }
        }
    }
}
