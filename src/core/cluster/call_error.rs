//! The errors of a service: a final answer for the caller, or a request to send the call again. Every handler ends in
//! [`answer`] or [`grpc`], which keep the two apart.

use tonic::{Response, Status};

use crate::cluster::leader::tso;
use crate::cluster::{replica, retry};
use crate::error::Rejection;
use crate::pb::common;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// A business error found before the log; the caller receives it as a reply.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// A business error that the log decided, once for all copies of the request; the caller receives it as a reply.
    #[error(transparent)]
    Committed(Rejection),
    /// The ingress may send the call again, to this node or to another one.
    #[error(transparent)]
    Retry(replica::Error),
}

impl CallError {
    /// The change is committed, but cannot be used yet. `step` must change whenever its work advances.
    pub fn unfinished(detail: impl Into<String>, step: i64) -> Self {
        CallError::Committed(Rejection::Unfinished { detail: detail.into(), step })
    }

    /// Changes a business error. Requests to send the call again stay as they are.
    #[must_use]
    pub fn map(self, change: impl FnOnce(Rejection) -> Rejection) -> Self {
        match self {
            CallError::Rejected(rejection) => CallError::Rejected(change(rejection)),
            CallError::Committed(rejection) => CallError::Committed(change(rejection)),
            CallError::Retry(error) => CallError::Retry(error),
        }
    }
}

impl From<replica::Error> for CallError {
    fn from(error: replica::Error) -> Self {
        use replica::Error as Cause;
        match error {
            Cause::Busy => CallError::Rejected(Rejection::RateLimited { detail: error.to_string() }),
            Cause::TooLarge(detail) => CallError::Rejected(Rejection::ParameterTooLarge { detail }),
            Cause::DiskFull(detail) => CallError::Rejected(Rejection::DiskFull { detail }),
            Cause::Refused(detail) => CallError::Rejected(Rejection::NotSupported { detail }),
            Cause::NotLeader | Cause::Unknown(_) | Cause::NoQuorum(_) | Cause::Stopped(_) => CallError::Retry(error),
        }
    }
}

impl From<tso::Error> for CallError {
    fn from(error: tso::Error) -> Self {
        match error {
            tso::Error::ZeroCount | tso::Error::CountTooLarge(_) => Rejection::invalid(error.to_string()).into(),
            tso::Error::NotLeader => CallError::Retry(replica::Error::NotLeader),
            tso::Error::Stalled => Rejection::TimestampRefused { detail: error.to_string() }.into(),
        }
    }
}

impl From<std::io::Error> for CallError {
    fn from(error: std::io::Error) -> Self {
        // The host monitors its storage and stops the node. This call only has to fail instead of inventing an answer.
        tracing::error!(%error, "cannot read the tables");
        Rejection::Internal { detail: format!("cannot read the tables: {error}") }.into()
    }
}

/// Builds a handler's reply. `refuse` builds the reply that carries the status of a rejection.
pub fn answer<T>(
    result: Result<T, CallError>,
    refuse: impl FnOnce(common::Status) -> T,
) -> Result<Response<T>, Status> {
    match result {
        Ok(reply) => Ok(Response::new(reply)),
        Err(CallError::Rejected(rejection)) => Ok(retry::refused_before_log(refuse(rejection.to_status()))),
        Err(CallError::Committed(rejection)) => {
            let mut response = Response::new(refuse(rejection.to_status()));
            retry::mark_unfinished(response.metadata_mut(), &rejection);
            Ok(response)
        }
        Err(CallError::Retry(error)) => Err(retry::status(&error)),
    }
}

/// Builds the reply of a handler of Roost's own services. Their replies have no Milvus status, so a rejection becomes a
/// gRPC error.
pub fn grpc<T>(result: Result<T, CallError>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(|failure| match failure {
        CallError::Rejected(rejection) | CallError::Committed(rejection) => {
            let mut status = rejection.to_tonic();
            retry::mark_unfinished(status.metadata_mut(), &rejection);
            status
        }
        CallError::Retry(error) => retry::status(&error),
    })
}
