//! Retry hints, which a service attaches to its responses for the ingress. Hints never leave the cluster.
//! - A gRPC error with a hint requests a retry, so only a call that is safe to repeat under its id may return one.
//! - A reply marked as rejected was never proposed. It is final, unless an earlier attempt may be in the Raft log.
//! - A gRPC error marked as committed is final.
//! - A response about an unfinished change is final too, unless its caller has time left.

use http::HeaderMap;
use roost_state_machine::error::Rejection;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::raft_node::RaftNodeError;

/// The metadata key that carries the hint.
pub const HINT_KEY: &str = "roost-retry";
/// Marks a gRPC error as the result of a Raft entry. A node takes a hint that it does not know for a request to retry.
pub const COMMITTED_KEY: &str = "roost-committed";
const NOT_DONE: &str = "not-done";
const UNKNOWN: &str = "unknown";
const REJECTED: &str = "refused";
/// Prefix of the hint for a committed change that has yet to reach Milvus' nodes. A progress counter follows.
const UNFINISHED: &str = "unfinished ";

/// Whether a failed attempt may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    NotExecuted,
    Unknown,
}

/// Converts a Raft node error to a gRPC status with a retry hint.
pub fn to_status(error: &RaftNodeError) -> tonic::Status {
    let mut status = tonic::Status::unavailable(error.to_string());
    let value = match error {
        RaftNodeError::Unknown(_) => UNKNOWN,
        _ => NOT_DONE,
    };
    status.metadata_mut().insert(HINT_KEY, MetadataValue::from_static(value));
    status
}

/// Marks a reply as a rejection that was made before anything was proposed.
pub fn mark_rejected<T>(reply: T) -> tonic::Response<T> {
    let mut response = tonic::Response::new(reply);
    response.metadata_mut().insert(HINT_KEY, MetadataValue::from_static(REJECTED));
    response
}

/// Converts a rejection that every attempt under the same request id gets.
pub fn to_committed_status(rejection: &Rejection) -> tonic::Status {
    let mut status = rejection.to_tonic();
    status.metadata_mut().insert(COMMITTED_KEY, MetadataValue::from_static("1"));
    mark_unfinished(status.metadata_mut(), rejection);
    status
}

/// Adds a hint if the rejection reports an unfinished change.
pub fn mark_unfinished(metadata: &mut MetadataMap, rejection: &Rejection) {
    let hint = rejection.unfinished_step().and_then(|step| format!("{UNFINISHED}{step}").parse().ok());
    if let Some(hint) = hint {
        metadata.insert(HINT_KEY, hint);
    }
}

/// Returns the step number, if the response reports an unfinished change.
pub fn unfinished_step(headers: &HeaderMap) -> Option<i64> {
    headers.get(HINT_KEY)?.to_str().ok()?.strip_prefix(UNFINISHED)?.parse().ok()
}

/// Returns the outcome of the attempt, if the response headers request a retry.
pub fn retry_hint(headers: &HeaderMap) -> Option<AttemptOutcome> {
    match headers.get(HINT_KEY)?.as_bytes() {
        value if value == NOT_DONE.as_bytes() => Some(AttemptOutcome::NotExecuted),
        value if value == REJECTED.as_bytes() || value.starts_with(UNFINISHED.as_bytes()) => None,
        _ => Some(AttemptOutcome::Unknown),
    }
}

/// Returns whether the reply reveals nothing about earlier attempts. That is true of a marked rejection and of a gRPC
/// error, unless it is committed or about an unfinished change.
pub fn is_inconclusive(headers: &HeaderMap) -> bool {
    let failed = headers.get("grpc-status").is_some_and(|code| code.as_bytes() != b"0");
    let is_rejected = headers.get(HINT_KEY).is_some_and(|hint| hint.as_bytes() == REJECTED.as_bytes());
    is_rejected || (failed && !headers.contains_key(COMMITTED_KEY) && unfinished_step(headers).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_is_read_back() {
        let headers = |error| to_status(&error).into_http::<tonic::body::Body>().headers().clone();
        assert_eq!(retry_hint(&headers(RaftNodeError::NotLeader)), Some(AttemptOutcome::NotExecuted));
        assert_eq!(retry_hint(&headers(RaftNodeError::Unknown("x".into()))), Some(AttemptOutcome::Unknown));
        assert_eq!(retry_hint(&HeaderMap::new()), None);
        assert!(!is_inconclusive(&HeaderMap::new()));
        let refused = mark_rejected(()).into_parts().0.into_headers();
        assert!(is_inconclusive(&refused) && retry_hint(&refused).is_none());
        let failed = tonic::Status::unauthenticated("").into_http::<tonic::body::Body>().headers().clone();
        assert!(is_inconclusive(&failed) && retry_hint(&failed).is_none());
        let committed = to_committed_status(&Rejection::invalid("")).into_http::<tonic::body::Body>().headers().clone();
        assert!(!is_inconclusive(&committed) && retry_hint(&committed).is_none());
    }
}
