//! Marks that a service attaches to its answers for the ingress. A mark never leaves the cluster. A marked gRPC error
//! requests that the call be sent again. So only a call that is safe to repeat under its request id may return one. A
//! marked reply is a rejection made before the log. It is final, unless an earlier attempt of the same call may have
//! reached the log.

use http::HeaderMap;
use tonic::metadata::MetadataValue;

use crate::cluster::replica;

/// Metadata key of the mark.
pub const MARK: &str = "roost-retry";
const NOT_DONE: &str = "not-done";
const UNKNOWN: &str = "unknown";
const REFUSED: &str = "refused";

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

/// Returns the outcome of the attempt, if the mark in the reply's headers requests that the call be sent again.
pub fn asked(headers: &HeaderMap) -> Option<Attempt> {
    match headers.get(MARK)?.as_bytes() {
        value if value == NOT_DONE.as_bytes() => Some(Attempt::NotDone),
        value if value == REFUSED.as_bytes() => None,
        _ => Some(Attempt::Unknown),
    }
}

/// Returns whether the reply reveals nothing about earlier attempts. That is true of a marked rejection and of a gRPC
/// error, which never comes from a log entry.
pub fn before_log(headers: &HeaderMap) -> bool {
    let failed = headers.get("grpc-status").is_some_and(|code| code.as_bytes() != b"0");
    failed || headers.get(MARK).is_some_and(|mark| mark.as_bytes() == REFUSED.as_bytes())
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
