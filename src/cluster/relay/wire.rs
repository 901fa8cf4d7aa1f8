//! Converts relay requests and responses to and from protobuf. There, a request is a `Question` with the payload `Ask`,
//! a response is an `Answer` with the payload `Is`, and `Again` tells the sender to retry.

use std::time::{Duration, Instant};

use bytes::Bytes;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use roost_state_machine::pb::relay::{self, Propose, Question, answer, question};
use roost_state_machine::state::Command;
use roost_state_machine::state::engine::codec;

use crate::call::{Call, RequestId};
use crate::call_error::CallError;
use crate::lessor::LeaseTime;
use crate::raft_node::RaftNodeError;
use crate::retry::AttemptOutcome;

/// The leader's response. `R` is the state machine's reply, either still encoded or decoded.
#[derive(Debug)]
pub(super) enum RelayResponse<R = Bytes> {
    Reply(R),
    /// The TTL of a lease, or `None` if the lease does not exist.
    Lease(Option<LeaseTime>),
}

/// Builds a request without an id, which the stream assigns.
pub(super) fn build_request(deadline: Instant, ask: question::Ask) -> Question {
    let remaining = deadline.saturating_duration_since(Instant::now()).as_millis();
    Question { id: 0, time_left_ms: u32::try_from(remaining).unwrap_or(u32::MAX).max(1), ask: Some(ask) }
}

pub(super) fn encode_proposal(call: &Call, command: Bytes) -> question::Ask {
    let RequestId { node, boot, sequence, acked_below } = call.request.unwrap_or_default();
    let principal = call.principal.clone();
    let source = call.source.clone();
    question::Ask::Propose(Propose { node, boot, sequence, acked_below, principal, source, command })
}

/// Returns the deadline of a request that has just arrived.
pub(super) fn deadline(time_left_ms: u32) -> Instant {
    Instant::now() + Duration::from_millis(time_left_ms.into()).min(limits::CALL_TIMEOUT_MAX)
}

pub(super) fn decode_proposal(proposal: Propose, deadline: Instant) -> Result<(Call, Command), CallError> {
    let Propose { node, boot, sequence, acked_below, principal, source, command } = proposal;
    let decode_error = |error| Rejection::Internal { detail: format!("cannot read a relayed command: {error}") };
    let command = codec::decode(&command).map_err(decode_error)?;
    let request = RequestId { node, boot, sequence, acked_below }.non_zero();
    Ok((Call { request, principal, source, deadline }, command))
}

pub(super) fn encode_response(response: Result<RelayResponse, CallError>) -> answer::Is {
    let failure = match response {
        Ok(RelayResponse::Reply(reply)) => return answer::Is::Reply(reply),
        Ok(RelayResponse::Lease(Some(LeaseTime { remaining_s, granted_s }))) => {
            return answer::Is::Lease(relay::LeaseTime { remaining_s, granted_s });
        }
        Ok(RelayResponse::Lease(None)) => return answer::Is::LeaseNotFound(relay::LeaseNotFound {}),
        Err(failure) => failure,
    };
    match failure {
        CallError::Rejected(rejection) | CallError::Committed(rejection) => match codec::encode(&rejection) {
            Ok(rejection) => answer::Is::Refused(rejection.into()),
            Err(error) => answer::Is::Again(relay::Again { maybe_executed: true, why: error.to_string() }),
        },
        CallError::Retry(error) => {
            let maybe_executed = matches!(error, RaftNodeError::Unknown(_));
            answer::Is::Again(relay::Again { maybe_executed, why: error.to_string() })
        }
    }
}

pub(super) fn decode_response(result: Result<answer::Is, AttemptOutcome>) -> Result<RelayResponse, CallError> {
    let unknown = |reason: String| CallError::Retry(RaftNodeError::Unknown(reason));
    match result {
        Ok(answer::Is::Reply(reply)) => Ok(RelayResponse::Reply(reply)),
        Ok(answer::Is::Lease(relay::LeaseTime { remaining_s, granted_s })) => {
            Ok(RelayResponse::Lease(Some(LeaseTime { remaining_s, granted_s })))
        }
        Ok(answer::Is::LeaseNotFound(_)) => Ok(RelayResponse::Lease(None)),
        Ok(answer::Is::Refused(rejection)) => match codec::decode(&rejection) {
            Ok(rejection) => Err(CallError::Rejected(rejection)),
            Err(error) => Err(unknown(error.to_string())),
        },
        Ok(answer::Is::Again(relay::Again { maybe_executed: true, why: reason })) => Err(unknown(reason)),
        Ok(answer::Is::Again(_)) | Err(AttemptOutcome::NotExecuted) => Err(CallError::Retry(RaftNodeError::NotLeader)),
        Err(AttemptOutcome::Unknown) => Err(unknown("the stream to the leader broke".into())),
    }
}
