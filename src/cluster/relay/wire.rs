//! Converts relay requests and responses to and from protobuf.

use std::time::{Duration, Instant};

use bytes::Bytes;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use roost_state_machine::pb::relay::{self, Propose, Request, request, response};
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
pub(super) fn build_request(deadline: Instant, kind: request::Kind) -> Request {
    let remaining = deadline.saturating_duration_since(Instant::now()).as_millis();
    Request { id: 0, time_left_ms: u32::try_from(remaining).unwrap_or(u32::MAX).max(1), kind: Some(kind) }
}

pub(super) fn encode_proposal(call: &Call, command: Bytes) -> request::Kind {
    let RequestId { node, boot, sequence, acked_below } = call.request.unwrap_or_default();
    let principal = call.principal.clone();
    let source = call.source.clone();
    request::Kind::Propose(Propose { node, boot, sequence, acked_below, principal, source, command })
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

pub(super) fn encode_response(response: Result<RelayResponse, CallError>) -> response::Kind {
    let failure = match response {
        Ok(RelayResponse::Reply(reply)) => return response::Kind::Reply(reply),
        Ok(RelayResponse::Lease(Some(LeaseTime { remaining_s, granted_s }))) => {
            return response::Kind::Lease(relay::LeaseTime { remaining_s, granted_s });
        }
        Ok(RelayResponse::Lease(None)) => return response::Kind::LeaseNotFound(relay::LeaseNotFound {}),
        Err(failure) => failure,
    };
    match failure {
        CallError::Rejected(rejection) | CallError::Committed(rejection) => match codec::encode(&rejection) {
            Ok(rejection) => response::Kind::Rejected(rejection.into()),
            Err(error) => response::Kind::Retry(relay::Retry { maybe_executed: true, reason: error.to_string() }),
        },
        CallError::Retry(error) => {
            let maybe_executed = matches!(error, RaftNodeError::Unknown(_));
            response::Kind::Retry(relay::Retry { maybe_executed, reason: error.to_string() })
        }
    }
}

pub(super) fn decode_response(result: Result<response::Kind, AttemptOutcome>) -> Result<RelayResponse, CallError> {
    let unknown = |reason: String| CallError::Retry(RaftNodeError::Unknown(reason));
    match result {
        Ok(response::Kind::Reply(reply)) => Ok(RelayResponse::Reply(reply)),
        Ok(response::Kind::Lease(relay::LeaseTime { remaining_s, granted_s })) => {
            Ok(RelayResponse::Lease(Some(LeaseTime { remaining_s, granted_s })))
        }
        Ok(response::Kind::LeaseNotFound(_)) => Ok(RelayResponse::Lease(None)),
        Ok(response::Kind::Rejected(rejection)) => match codec::decode(&rejection) {
            Ok(rejection) => Err(CallError::Rejected(rejection)),
            Err(error) => Err(unknown(error.to_string())),
        },
        Ok(response::Kind::Retry(relay::Retry { maybe_executed: true, reason })) => Err(unknown(reason)),
        Ok(response::Kind::Retry(_)) | Err(AttemptOutcome::NotExecuted) => {
            Err(CallError::Retry(RaftNodeError::NotLeader))
        }
        Err(AttemptOutcome::Unknown) => Err(unknown("the stream to the leader broke".into())),
    }
}
