//! The only path from a service to the Raft log. It builds the entry (time, request id, principal, source, command) and
//! decodes the reply. The Raft host limits the proposals in flight, because it sees when an entry completes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use roost_platform::trace::{self, CallPhase};
use roost_raft::failpoint::{self, Step};
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use roost_state_machine::state::engine::codec::CodecError;
use roost_state_machine::state::engine::invariant;
use roost_state_machine::state::{Apply, Command, Entry, Flags, Reply, RequestId, StoredReply};

use crate::call::Call;
use crate::call_error::CallError;
use crate::leader::clock::GuardedClock;
use crate::raft_node::{Proposal, RaftNode, RaftNodeError};

/// Delay before returning the rejection of a command that broke an invariant. The task will probably propose the same
/// command again, and must not do so in a hot loop.
const BROKEN_INVARIANT_DELAY: Duration = Duration::from_secs(1);

/// Proposes Raft log entries on behalf of callers and of this node's own tasks.
pub struct Proposer {
    raft: Arc<dyn RaftNode>,
    /// The guarded clock, shared with the TSO, because replicated time must not follow a wrong clock either.
    clock: Arc<GuardedClock>,
}

impl Proposer {
    pub fn new(raft: Arc<dyn RaftNode>, clock: Arc<GuardedClock>) -> Arc<Self> {
        Arc::new(Proposer { raft, clock })
    }

    pub(super) fn raft(&self) -> &Arc<dyn RaftNode> {
        &self.raft
    }

    /// Executes `command` on behalf of `call`. The call's request id makes retries safe.
    pub async fn propose<C: Apply + Into<Command>>(&self, call: &Call, command: C) -> Result<C::Reply, CallError> {
        own_reply(self.propose_any(call, command.into()).await?)
    }

    async fn propose_any(&self, call: &Call, command: Command) -> Result<Reply, CallError> {
        let reply = decode(&self.execute(call, command).await?)?;
        // The caller must still get the rejection in time.
        let budget = call.deadline.saturating_duration_since(Instant::now()) / 2;
        delay_if_broken(&reply, budget.min(BROKEN_INVARIANT_DELAY)).await;
        into_result(reply)
    }

    /// Like [`Proposer::propose`], but returns the encoded reply, to be passed to [`decode_reply`].
    pub async fn execute(&self, call: &Call, command: Command) -> Result<Vec<u8>, CallError> {
        let _phase = trace::enter(CallPhase::Commit);
        let request = request_id(call, &command)?;
        let term = self.verified_term().await?;
        let entry = Entry {
            at_ms: self.clock.now_ms(),
            request,
            principal: call.principal.clone(),
            source: call.source.clone(),
            command,
        };
        let is_urgent = entry.command.flags().contains(Flags::FREES_SPACE) || entry.command.is_registration();
        let proposal = build_proposal(&entry, is_urgent, Some(term))?;
        Ok(with_deadline(call.deadline, self.raft.propose(proposal)).await?.reply)
    }

    /// Returns the term that this node leads, once its wall clock has been checked for a forward jump in that term.
    /// Each entry's time advances the replicated clock, so no entry may be proposed earlier, or under another term.
    async fn verified_term(&self) -> Result<u64, RaftNodeError> {
        let mut leadership = self.raft.leadership();
        let status = *leadership.borrow_and_update();
        if !status.is_self {
            return Err(RaftNodeError::NotLeader);
        }
        if self.clock.verified_term() == status.term {
            return Ok(status.term);
        }
        tokio::select! {
            () = self.clock.wait_verified(status.term) => Ok(status.term),
            _ = leadership.changed() => Err(RaftNodeError::NotLeader),
            () = tokio::time::sleep(limits::CLOCK_VERIFY_TIMEOUT) => Err(RaftNodeError::NotLeader),
        }
    }

    /// Returns the time that an entry proposed now would carry.
    pub(super) fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Waits until the clock is verified for `term`. Returns at once for a past term, whose proposals fail anyway.
    pub async fn wait_clock_verified(&self, term: u64) {
        if self.clock.verified_term() < term {
            self.clock.wait_verified(term).await;
        }
    }

    /// Executes an idempotent command, fenced by `term`. The clock must be verified, which `Leader::propose` ensures.
    pub async fn propose_internal<C: Apply + Into<Command>>(
        &self,
        term: u64,
        command: C,
    ) -> Result<C::Reply, CallError> {
        own_reply(self.propose_any_internal(term, command.into()).await?)
    }

    async fn propose_any_internal(&self, term: u64, command: Command) -> Result<Reply, CallError> {
        let applied = with_timeout(self.raft.propose(self.internal_proposal(term, command)?)).await?;
        let reply = decode(&applied.reply)?;
        delay_if_broken(&reply, BROKEN_INVARIANT_DELAY).await;
        Ok(reply.into_result()?)
    }

    /// Commits a command that cannot be rejected. Returns once the command is certain to be executed, whichever node
    /// leads then.
    pub(super) async fn commit_internal(&self, term: u64, command: Command) -> Result<(), CallError> {
        with_timeout(self.raft.commit(self.internal_proposal(term, command)?)).await
    }

    fn internal_proposal(&self, term: u64, command: Command) -> Result<Proposal, CallError> {
        let at_ms = self.clock.now_ms();
        let source = format!("node {}", self.raft.node_id());
        let entry = Entry { at_ms, request: None, principal: String::new(), source, command };
        build_proposal(&entry, true, Some(term))
    }
}

/// Returns the id by which the state machine deduplicates retries. Without it, a command could be applied twice.
fn request_id(call: &Call, command: &Command) -> Result<Option<RequestId>, Rejection> {
    if command.flags().contains(Flags::IDEMPOTENT) {
        return Ok(None);
    }
    let detail = || format!("{} came without a request id; nothing was done", command.name());
    call.request.map(Some).ok_or_else(|| Rejection::Internal { detail: detail() })
}

async fn delay_if_broken(reply: &Reply, delay: Duration) {
    if invariant::is_violation(reply) {
        tokio::time::sleep(delay).await;
    }
}

async fn with_timeout<T>(future: impl Future<Output = Result<T, RaftNodeError>>) -> Result<T, CallError> {
    with_deadline(Instant::now() + limits::CALL_TIMEOUT_DEFAULT, future).await
}

async fn with_deadline<T>(
    deadline: Instant,
    future: impl Future<Output = Result<T, RaftNodeError>>,
) -> Result<T, CallError> {
    let timed_out = || RaftNodeError::Unknown("no answer from the Raft log in time".into());
    failpoint::probe(Step::AwaitProposal).map_err(|_| timed_out())?;
    let result = tokio::time::timeout_at(deadline.into(), future).await.map_err(|_| timed_out())?;
    failpoint::probe(Step::AwaitProposal).map_err(|_| timed_out())?;
    Ok(result?)
}

fn build_proposal(entry: &Entry, urgent: bool, term: Option<u64>) -> Result<Proposal, CallError> {
    let command = entry.encode().map(Bytes::from).map_err(|error| match error {
        CodecError::TooLong { .. } => Rejection::ParameterTooLarge { detail: format!("the command is {error}") },
        error => Rejection::Internal { detail: format!("cannot encode: {error}") },
    })?;
    Ok(Proposal { command, min_apply_version: entry.command.flags().min_apply_version(), urgent, term })
}

pub fn decode_reply(reply: &[u8]) -> Result<Reply, CallError> {
    into_result(decode(reply)?)
}

/// Returns a reply as its command's own type. Only a request id that two different commands have used can fail this.
pub fn own_reply<R: StoredReply>(reply: Reply) -> Result<R, CallError> {
    R::from_stored(reply).map_err(foreign_reply)
}

fn foreign_reply(reply: Reply) -> CallError {
    tracing::error!(?reply, "a command got the reply of another");
    Rejection::Internal { detail: "unexpected reply of the state machine".into() }.into()
}

fn into_result(reply: Reply) -> Result<Reply, CallError> {
    match reply {
        Reply::Expired => Err(CallError::Committed(Rejection::OutcomeUnknown {
            detail: "this request was abandoned earlier; its outcome is no longer known".into(),
        })),
        Reply::WindowFull => Err(RaftNodeError::Busy.into()),
        reply => reply.into_result().map_err(CallError::Committed),
    }
}

fn decode(reply: &[u8]) -> Result<Reply, CallError> {
    // The command was executed, and only its reply cannot be decoded. The fault is ours, not the request's.
    let decode_error = |error| Rejection::Internal { detail: format!("cannot read a reply: {error}") };
    Reply::decode(reply).map_err(|error| CallError::Committed(decode_error(error)))
}

#[cfg(test)]
mod tests {
    use roost_state_machine::state::data::segment::SweepChannel;
    use roost_state_machine::state::testing::alloc;

    use super::*;
    use crate::testing::call;

    #[test]
    fn a_call_without_a_request_id_proposes_only_what_may_be_repeated() {
        let refused = request_id(&call(), &alloc(1)).unwrap_err();
        assert!(refused.to_string().contains("alloc_id came without a request id"), "{refused}");
        let sweep = Command::from(SweepChannel { vchannel: "v".into() });
        assert_eq!(request_id(&call(), &sweep), Ok(None));
    }
}
