//! Marks that a service attaches to its answers for the ingress. A mark never leaves the cluster. A marked gRPC error
//! requests that the call be sent again. So only a call that is safe to repeat under its request id may return one. A
//! marked reply is a rejection made before the log. It is final, unless an earlier attempt of the same call may have
//! reached the log. The answer about an unfinished change is final too, unless its caller has more time.

use http::HeaderMap;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::cluster::replica;
use crate::error::Rejection;

/// Metadata key of the mark.
pub const MARK: &str = "roost-retry";
const NOT_DONE: &str = "not-done";
const UNKNOWN: &str = "unknown";
const REFUSED: &str = "refused";
/// Followed by the step.
const UNFINISHED: &str = "unfinished ";

/// The possible effect of the last attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// Certainly not executed.
    NotDone,
    /// Possibly executed.
    Unknown,
}

/// Converts an error of the replicated state to a marked gRPC status.
pub fn status(error: &replica::Error) -> tonic::Status {
    let mut status = tonic::Status::unavailable(error.to_string());
    let value = match error {
        replica::Error::Unknown(_) => UNKNOWN,
        _ => NOT_DONE,
    };
    status.metadata_mut().insert(MARK, MetadataValue::from_static(value));
    status
}

/// Marks a rejection that was made before the log.
pub fn refused_before_log<T>(reply: T) -> tonic::Response<T> {
    let mut response = tonic::Response::new(reply);
    response.metadata_mut().insert(MARK, MetadataValue::from_static(REFUSED));
    response
}

/// Marks an answer that says that a change is unfinished.
pub fn mark_unfinished(metadata: &mut MetadataMap, rejection: &Rejection) {
    let mark = rejection.unfinished_step().and_then(|step| format!("{UNFINISHED}{step}").parse().ok());
    if let Some(mark) = mark {
        metadata.insert(MARK, mark);
    }
}

/// Returns the step of an unfinished change, if the answer is about one.
pub fn unfinished(headers: &HeaderMap) -> Option<i64> {
    headers.get(MARK)?.to_str().ok()?.strip_prefix(UNFINISHED)?.parse().ok()
}

/// Returns the outcome of the attempt, if the mark in the reply's headers requests that the call be sent again.
pub fn asked(headers: &HeaderMap) -> Option<Attempt> {
    match headers.get(MARK)?.as_bytes() {
        value if value == NOT_DONE.as_bytes() => Some(Attempt::NotDone),
        value if value == REFUSED.as_bytes() || value.starts_with(UNFINISHED.as_bytes()) => None,
        _ => Some(Attempt::Unknown),
    }
}

/// Returns whether the reply reveals nothing about earlier attempts. That is true of a marked rejection and of a gRPC
/// error, unless it is about an unfinished change.
pub fn before_log(headers: &HeaderMap) -> bool {
    let failed = headers.get("grpc-status").is_some_and(|code| code.as_bytes() != b"0");
    let is_refused = headers.get(MARK).is_some_and(|mark| mark.as_bytes() == REFUSED.as_bytes());
    is_refused || (failed && unfinished(headers).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_is_read_back() {
        let headers = |error| status(&error).into_http::<tonic::body::Body>().headers().clone();
        assert_eq!(asked(&headers(replica::Error::NotLeader)), Some(Attempt::NotDone));
        assert_eq!(asked(&headers(replica::Error::Unknown("x".into()))), Some(Attempt::Unknown));
        assert_eq!(asked(&HeaderMap::new()), None);
        assert!(!before_log(&HeaderMap::new()));
        let refused = refused_before_log(()).into_parts().0.into_headers();
        assert!(before_log(&refused) && asked(&refused).is_none());
        let failed = tonic::Status::unauthenticated("").into_http::<tonic::body::Body>().headers().clone();
        assert!(before_log(&failed) && asked(&failed).is_none());
    }
}
