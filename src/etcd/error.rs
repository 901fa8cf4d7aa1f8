//! etcd's errors. Both the gRPC code and the message must match etcd's, because clients compare them. Where etcd 3.4
//! and 3.5 differ, this module follows 3.5.

use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNodeError;
use roost_state_machine::error::Rejection;
use roost_state_machine::state::keyspace::{KeyspaceError, MvccError};
use tonic::{Code, Response, Status};

pub(crate) type RpcResult<T> = Result<Response<T>, Status>;

/// A gRPC code and message as etcd returns them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct EtcdError {
    pub code: Code,
    pub text: &'static str,
}

const fn define(code: Code, text: &'static str) -> EtcdError {
    EtcdError { code, text }
}

impl EtcdError {
    pub fn status(self) -> Status {
        Status::new(self.code, self.text)
    }
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Status {
        error.status()
    }
}

pub const EMPTY_KEY: EtcdError = define(Code::InvalidArgument, "etcdserver: key is not provided");
/// etcd also returns this error for an empty operation in a transaction.
pub const KEY_NOT_FOUND: EtcdError = define(Code::InvalidArgument, "etcdserver: key not found");
pub const VALUE_PROVIDED: EtcdError = define(Code::InvalidArgument, "etcdserver: value is provided");
pub const LEASE_PROVIDED: EtcdError = define(Code::InvalidArgument, "etcdserver: lease is provided");
pub const TOO_MANY_OPERATIONS: EtcdError =
    define(Code::InvalidArgument, "etcdserver: too many operations in txn request");
pub const DUPLICATE_KEY: EtcdError = define(Code::InvalidArgument, "etcdserver: duplicate key given in txn request");
pub const INVALID_SORT: EtcdError = define(Code::InvalidArgument, "etcdserver: invalid sort option");
pub const COMPACTED: EtcdError = define(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
pub const FUTURE_REVISION: EtcdError =
    define(Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision");
pub const NO_SPACE: EtcdError = define(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");

pub const LEASE_NOT_FOUND: EtcdError = define(Code::NotFound, "etcdserver: requested lease not found");
pub const LEASE_EXISTS: EtcdError = define(Code::FailedPrecondition, "etcdserver: lease already exists");
pub const LEASE_TTL_TOO_LARGE: EtcdError = define(Code::OutOfRange, "etcdserver: too large lease TTL");

pub const MEMBER_NOT_FOUND: EtcdError = define(Code::NotFound, "etcdserver: member not found");
pub const MEMBER_EXISTS: EtcdError = define(Code::FailedPrecondition, "etcdserver: member ID already exist");
pub const PEER_URL_EXISTS: EtcdError = define(Code::FailedPrecondition, "etcdserver: Peer URLs already exists");
pub const MEMBER_BAD_URLS: EtcdError = define(Code::InvalidArgument, "etcdserver: given member URLs are invalid");
pub const MEMBER_NOT_LEARNER: EtcdError =
    define(Code::FailedPrecondition, "etcdserver: can only promote a learner member");
pub const LEARNER_NOT_READY: EtcdError =
    define(Code::FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader");
pub const UNHEALTHY_CLUSTER: EtcdError = define(Code::Unavailable, "etcdserver: unhealthy cluster");

pub const REQUEST_TOO_LARGE: EtcdError = define(Code::InvalidArgument, "etcdserver: request is too large");
pub const TOO_MANY_REQUESTS: EtcdError = define(Code::ResourceExhausted, "etcdserver: too many requests");

pub const NO_LEADER: EtcdError = define(Code::Unavailable, "etcdserver: no leader");
pub const NOT_LEADER: EtcdError = define(Code::FailedPrecondition, "etcdserver: not leader");
pub const BAD_TRANSFEREE: EtcdError = define(Code::FailedPrecondition, "etcdserver: bad leader transferee");
pub const STOPPED: EtcdError = define(Code::Unavailable, "etcdserver: server stopped");
pub const TIMEOUT: EtcdError = define(Code::Unavailable, "etcdserver: request timed out");
/// The only error on which etcd's Go client retries a write, so return it only if the call had no effect. Unlike
/// [`NO_LEADER`], it does not permanently end that client's watches.
pub const NO_CONNECTION: EtcdError = define(Code::Unavailable, "there is no connection available");
/// Rejects WAL metadata writes after a restore, until the old streaming nodes have exited. Specific to Roost;
/// retriable.
pub const QUARANTINE: EtcdError =
    define(Code::Unavailable, "etcdserver: the cluster was restored, and streaming nodes may not write yet");

pub const USER_EMPTY: EtcdError = define(Code::InvalidArgument, "etcdserver: user name is empty");
pub const USER_NOT_FOUND: EtcdError = define(Code::FailedPrecondition, "etcdserver: user name not found");
pub const ROLE_NOT_FOUND: EtcdError = define(Code::FailedPrecondition, "etcdserver: role name not found");
pub const AUTH_FAILED: EtcdError =
    define(Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password");
pub const AUTH_NOT_ENABLED: EtcdError = define(Code::FailedPrecondition, "etcdserver: authentication is not enabled");
pub const SECRET_REQUIRED: EtcdError = define(
    Code::PermissionDenied,
    "etcdserver: permission denied: this call needs cluster.secret, not milvus.password",
);
/// Health checks, such as that of Milvus' operator, take exactly this text as a sign of life.
pub const PERMISSION_DENIED: EtcdError = define(Code::PermissionDenied, "etcdserver: permission denied");
/// Ends a stream. Its client reconnects, and then learns that its token is invalid.
pub const PASSWORD_REMOVED: EtcdError =
    define(Code::Unavailable, "etcdserver: the password of this stream was removed");
pub const INVALID_AUTH_TOKEN: EtcdError = define(Code::Unauthenticated, "etcdserver: invalid auth token");

pub fn keyspace_status(error: KeyspaceError) -> Status {
    match error {
        KeyspaceError::Compacted => COMPACTED.status(),
        KeyspaceError::FutureRevision => FUTURE_REVISION.status(),
        KeyspaceError::KeyNotFound => KEY_NOT_FOUND.status(),
        KeyspaceError::LeaseNotFound => LEASE_NOT_FOUND.status(),
        KeyspaceError::LeaseExists => LEASE_EXISTS.status(),
        // etcd has no limit on affected keys, so use its closest error.
        KeyspaceError::TooManyKeys => REQUEST_TOO_LARGE.status(),
        KeyspaceError::Malformed => Status::invalid_argument(format!("etcdserver: {error}")),
    }
}

pub fn query_status(error: MvccError) -> Status {
    match error {
        MvccError::Rejected(error) => keyspace_status(error),
        MvccError::Storage(error) => status(error.into()),
    }
}

/// Converts any other proposal or read error to an etcd status.
pub fn status(failure: CallError) -> Status {
    match failure {
        CallError::Rejected(rejection) | CallError::Committed(rejection) => rejection_status(&rejection),
        CallError::Retry(error) => from_raft_error(&error).status(),
    }
}

fn rejection_status(rejection: &Rejection) -> Status {
    match rejection {
        Rejection::DiskFull { .. } => NO_SPACE.status(),
        Rejection::RateLimited { .. } | Rejection::TooManyRequests { .. } => TOO_MANY_REQUESTS.status(),
        Rejection::ParameterTooLarge { .. } => REQUEST_TOO_LARGE.status(),
        Rejection::OutcomeUnknown { .. } => TIMEOUT.status(),
        Rejection::Unavailable { .. } | Rejection::NotReady { .. } => NO_LEADER.status(),
        other => other.to_tonic(),
    }
}

/// etcd's clients retry reads on Unavailable by themselves, but never writes. That suits an unknown outcome.
fn from_raft_error(error: &RaftNodeError) -> EtcdError {
    match error {
        RaftNodeError::NotLeader => NO_LEADER,
        RaftNodeError::Unknown(_) | RaftNodeError::NoQuorum(_) => TIMEOUT,
        RaftNodeError::Busy => TOO_MANY_REQUESTS,
        RaftNodeError::TooLarge(_) => REQUEST_TOO_LARGE,
        RaftNodeError::DiskFull(_) => NO_SPACE,
        RaftNodeError::Unsupported(_) => UNHEALTHY_CLUSTER,
        RaftNodeError::Stopped(_) => STOPPED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_become_etcds_errors() {
        let convert = |failure: CallError| {
            let status = status(failure);
            (status.code(), status.message().to_owned())
        };
        let from_raft_error = |error: RaftNodeError| convert(CallError::Retry(error));
        assert_eq!(from_raft_error(RaftNodeError::NotLeader), (Code::Unavailable, "etcdserver: no leader".into()));
        let timed_out = (Code::Unavailable, "etcdserver: request timed out".to_owned());
        assert_eq!(from_raft_error(RaftNodeError::Unknown("x".into())), timed_out);
        assert_eq!(from_raft_error(RaftNodeError::NoQuorum("x".into())), timed_out);
        assert_eq!(convert(CallError::Committed(Rejection::OutcomeUnknown { detail: "x".into() })), timed_out);
        let busy = (Code::ResourceExhausted, "etcdserver: too many requests".to_owned());
        assert_eq!(convert(RaftNodeError::Busy.into()), busy);
        let full = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded".to_owned());
        assert_eq!(convert(RaftNodeError::DiskFull("x".into()).into()), full);
        let large = (Code::InvalidArgument, "etcdserver: request is too large".to_owned());
        assert_eq!(convert(RaftNodeError::TooLarge("x".into()).into()), large);
        assert_eq!(keyspace_status(KeyspaceError::Compacted).code(), Code::OutOfRange);
    }
}
