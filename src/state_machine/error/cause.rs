//! The causes of errors that scripts tell apart. Milvus' codes cannot do that: its code for an invalid parameter also
//! stands for an existing database and for a missing role. So a reply names the cause in its metadata.

use tonic::Code;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::Rejection;

const METADATA_KEY: &str = "roost-cause";

/// Why a call has failed. The names are a stable interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    AlreadyExists,
    NotFound,
    Unauthenticated,
    PermissionDenied,
    InvalidArgument,
    /// The request is valid, but not in the present state of its object.
    FailedPrecondition,
    LimitExceeded,
    Unsupported,
    /// Nothing was done, and a later attempt may succeed.
    Unavailable,
    OutcomeUnknown,
    /// The change is committed, but has not reached Milvus' nodes.
    Unfinished,
    Other,
}

/// The details of invalid parameters that have another cause, with `*` for a name. They cannot become variants of
/// their own, because Milvus' clients and released Raft logs expect these very rejections.
const DETAILS: [(Cause, &[&str]); 2] = [
    (
        Cause::AlreadyExists,
        &[
            "database already exist: *",
            "user already exists: *",
            "role [*] already exists",
            "the operator * exists already",
            "file resource * already exists",
            "snapshot name * already exists in collection *",
            "at most one distinct index is allowed per field",
            "CreateIndex failed: at most one distinct index is allowed per field",
            "CreateIndex failed: creating multiple indexes on same field is not supported",
            "* is the name of another collection or of an alias; choose a new name",
        ],
    ),
    (
        Cause::NotFound,
        &[
            "alter database failed, database name does not exists",
            "alter collection failed, collection name does not exists",
            "user not found",
            "user \"*\" not found",
            "not found the role, *",
            "the role \"*\" does not exist",
            "there is no grant of *",
            "there is no operator *",
            "there is no kept backup *",
            "there is no pchannel *",
            "there is no live streaming node *",
            "file resource * not found",
            "broadcast * does not exist or was deleted",
            "compaction * does not exist or has ended",
            "task * does not exist or has ended",
            "garbage collection run * does not exist or has expired",
        ],
    ),
];

impl Cause {
    pub const ALL: [Cause; 12] = [
        Cause::AlreadyExists,
        Cause::NotFound,
        Cause::Unauthenticated,
        Cause::PermissionDenied,
        Cause::InvalidArgument,
        Cause::FailedPrecondition,
        Cause::LimitExceeded,
        Cause::Unsupported,
        Cause::Unavailable,
        Cause::OutcomeUnknown,
        Cause::Unfinished,
        Cause::Other,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Cause::AlreadyExists => "already_exists",
            Cause::NotFound => "not_found",
            Cause::Unauthenticated => "unauthenticated",
            Cause::PermissionDenied => "permission_denied",
            Cause::InvalidArgument => "invalid_argument",
            Cause::FailedPrecondition => "failed_precondition",
            Cause::LimitExceeded => "limit_exceeded",
            Cause::Unsupported => "unsupported",
            Cause::Unavailable => "unavailable",
            Cause::OutcomeUnknown => "outcome_unknown",
            Cause::Unfinished => "unfinished",
            Cause::Other => "failed",
        }
    }

    /// Returns what a gRPC code says by itself. UNAVAILABLE does not say that nothing was done.
    pub fn of_code(code: Code) -> Cause {
        match code {
            Code::AlreadyExists => Cause::AlreadyExists,
            Code::NotFound => Cause::NotFound,
            Code::Unauthenticated => Cause::Unauthenticated,
            Code::PermissionDenied => Cause::PermissionDenied,
            Code::InvalidArgument => Cause::InvalidArgument,
            Code::FailedPrecondition => Cause::FailedPrecondition,
            Code::ResourceExhausted => Cause::LimitExceeded,
            Code::Unimplemented => Cause::Unsupported,
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => Cause::OutcomeUnknown,
            _ => Cause::Other,
        }
    }

    /// Returns the cause that a reply names. Nodes before 0.6.0 name none.
    pub fn read(metadata: &MetadataMap) -> Option<Cause> {
        let name = metadata.get(METADATA_KEY)?;
        Cause::ALL.into_iter().find(|cause| cause.name().as_bytes() == name.as_bytes())
    }

    pub fn write(self, metadata: &mut MetadataMap) {
        metadata.insert(METADATA_KEY, MetadataValue::from_static(self.name()));
    }
}

impl Rejection {
    pub fn cause(&self) -> Cause {
        use Rejection::*;
        match self {
            WithContext { cause, .. } => cause.cause(),
            ParameterInvalid { detail } => {
                let row = DETAILS.iter().find(|(_, patterns)| patterns.iter().any(|pattern| fits(pattern, detail)));
                row.map_or(Cause::InvalidArgument, |(cause, _)| *cause)
            }
            CollectionDiffers { .. } | CollectionNameIsAlias { .. } => Cause::AlreadyExists,
            IndexConflict { .. } | ResourceGroupExists { .. } => Cause::AlreadyExists,
            CollectionNotFound { .. } | CollectionIdNotFound { .. } | NamedCollectionNotFound { .. } => Cause::NotFound,
            DescribedCollectionNotFound { .. } | DatabaseNotFound { .. } | PartitionNotFound { .. } => Cause::NotFound,
            AliasNotFound { .. } | FieldNotFound { .. } | IndexNotFound { .. } => Cause::NotFound,
            ResourceGroupNotFound { .. } | NodeNotFound { .. } | ChannelNotFound { .. } => Cause::NotFound,
            SegmentNotFound { .. } | SnapshotNotFound { .. } | RestoreNotFound { .. } => Cause::NotFound,
            ImportNotFound { .. } | ImportJobMissing { .. } => Cause::NotFound,
            RevisionDiffers { .. } | CollectionLoaded { .. } | DropWithAliases { .. } => Cause::FailedPrecondition,
            ImportLimit | ResourceGroupLimit { .. } => Cause::LimitExceeded,
            NotImplemented { .. } | Retired { .. } => Cause::Unsupported,
            FieldInvalidName { .. } => Cause::InvalidArgument,
            Unfinished { .. } => Cause::Unfinished,
            Unexpected { .. } => Cause::Other,
            _ => match self.parts().kind.grpc_code {
                Code::Unavailable => Cause::Unavailable,
                code => Cause::of_code(code),
            },
        }
    }
}

/// Whether the whole text has this pattern, so that a name which it quotes cannot change its cause.
fn fits(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((start, rest)) => text.strip_prefix(start).is_some_and(|tail| ends_like(rest, tail)),
    }
}

/// Like [`fits`], after any beginning.
fn ends_like(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => text.ends_with(pattern),
        Some((middle, rest)) => text.split_once(middle).is_some_and(|(_, tail)| ends_like(rest, tail)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_that_share_a_code_of_milvus_are_told_apart() {
        for (detail, cause) in [
            ("database already exist: shop", Cause::AlreadyExists),
            ("snapshot name s already exists in collection 7", Cause::AlreadyExists),
            ("user \"ann\" not found", Cause::NotFound),
            ("invalid name: user not found", Cause::InvalidArgument),
            ("task 7 does not exist or has ended, says who", Cause::InvalidArgument),
        ] {
            assert_eq!(Rejection::invalid(detail).context("failed").cause(), cause, "{detail}");
        }
        assert_eq!(Rejection::Unavailable { detail: String::new() }.cause(), Cause::Unavailable);
        assert_eq!(Rejection::Unfinished { detail: String::new(), step: 0 }.cause(), Cause::Unfinished);
    }

    #[test]
    fn a_grpc_error_names_its_cause() {
        let status = Rejection::CollectionIdNotFound { id: 7 }.to_tonic();
        assert_eq!((status.code(), Cause::read(status.metadata())), (Code::InvalidArgument, Some(Cause::NotFound)));
    }
}
