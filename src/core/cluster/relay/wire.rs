//! Converts questions and answers to and from their form between nodes.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::cluster::call::{Call, RequestId};
use crate::cluster::call_error::CallError;
use crate::cluster::lessor::LeaseTime;
use crate::cluster::replica;
use crate::cluster::retry::Attempt;
use crate::error::Rejection;
use crate::limits;
use crate::pb::relay::{self, Propose, Question, answer, question};
use crate::state::{Command, codec};

/// The leader's response. `R` is the log's reply, either encoded as it travels or decoded.
#[derive(Debug)]
pub(super) enum RelayResponse<R = Bytes> {
    Reply(R),
    /// The time of a lease, or `None` if the lease does not exist.
    Lease(Option<LeaseTime>),
}

/// Builds a question without its id, which the stream sets.
pub(super) fn question(deadline: Instant, ask: question::Ask) -> Question {
    let left = deadline.saturating_duration_since(Instant::now()).as_millis();
    Question { id: 0, time_left_ms: u32::try_from(left).unwrap_or(u32::MAX).max(1), ask: Some(ask) }
}

pub(super) fn propose(call: &Call, command: Bytes) -> question::Ask {
    let RequestId { node, boot, sequence, acked_below } = call.request.unwrap_or_default();
    let (principal, source) = (call.principal.clone(), call.source.clone());
    question::Ask::Propose(Propose { node, boot, sequence, acked_below, principal, source, command })
}

/// Returns the deadline of a question that has just arrived.
pub(super) fn deadline(time_left_ms: u32) -> Instant {
    Instant::now() + Duration::from_millis(time_left_ms.into()).min(limits::CALL_TIME_MAX)
}

/// Decodes the stamp and the command of a proposal.
pub(super) fn proposed(proposed: Propose, deadline: Instant) -> Result<(Call, Command), CallError> {
    let Propose { node, boot, sequence, acked_below, principal, source, command } = proposed;
    let unreadable = |error| Rejection::Internal { detail: format!("cannot read a relayed command: {error}") };
    let command = codec::decode(&command).map_err(unreadable)?;
    let request = RequestId { node, boot, sequence, acked_below }.given();
    Ok((Call { request, principal, source, deadline }, command))
}

pub(super) fn answer(response: Result<RelayResponse, CallError>) -> answer::Is {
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
            let maybe_executed = matches!(error, replica::Error::Unknown(_));
            answer::Is::Again(relay::Again { maybe_executed, why: error.to_string() })
        }
    }
}

pub(super) fn response(answered: Result<answer::Is, Attempt>) -> Result<RelayResponse, CallError> {
    let unknown = |why: String| CallError::Retry(replica::Error::Unknown(why));
    match answered {
        Ok(answer::Is::Reply(reply)) => Ok(RelayResponse::Reply(reply)),
        Ok(answer::Is::Lease(relay::LeaseTime { remaining_s, granted_s })) => {
            Ok(RelayResponse::Lease(Some(LeaseTime { remaining_s, granted_s })))
        }
        Ok(answer::Is::LeaseNotFound(_)) => Ok(RelayResponse::Lease(None)),
        Ok(answer::Is::Refused(rejection)) => match codec::decode(&rejection) {
            Ok(rejection) => Err(CallError::Rejected(rejection)),
            Err(error) => Err(unknown(error.to_string())),
        },
        Ok(answer::Is::Again(relay::Again { maybe_executed: true, why })) => Err(unknown(why)),
        Ok(answer::Is::Again(_)) | Err(Attempt::NotDone) => Err(CallError::Retry(replica::Error::NotLeader)),
        Err(Attempt::Unknown) => Err(unknown("the stream to the leader broke".into())),
    }
}
