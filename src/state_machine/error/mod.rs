//! Application errors that reject a request. A `Rejection` is a normal reply, never a node failure: apply computes it
//! and stores it to deduplicate retries, and every API returns the same message. Codes, messages and flags follow
//! Milvus 2.6, because clients match on them.

mod cause;
pub mod code;
mod kind;
mod table;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::pb::common::{ErrorCode, Status};
pub use cause::Cause;
use kind::ErrorParts;

/// Maximum bytes of a gRPC status message, which is sent as an HTTP/2 header.
const MAX_HEADER_TEXT_BYTES: usize = 2048;

/// The key in `extra_info` that marks errors in the caller's input, as opposed to the server's errors.
const INPUT_ERROR_KEY: &str = "is_input_error";

/// Why a request is rejected. Replies are persisted for deduplication, so variants may only be appended, never
/// reordered or changed. `detail` is one readable sentence without a full stop, and may be empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}", self.reason())]
pub enum Rejection {
    /// This node is not ready yet, or has stopped serving. Another node may be able to serve the request.
    NotReady { detail: String },
    /// There is no leader or no quorum, or the request was too slow. Nothing was executed, so it may be sent again.
    Unavailable { detail: String },
    /// A bounded queue is full.
    TooManyRequests { detail: String },
    /// A server error that a retry does not resolve.
    Internal { detail: String },
    /// Too many voters are short of disk space, so requests that need space are rejected.
    DiskFull { detail: String },
    /// This node is overloaded and sheds the request. For configured rate limits, see `RateExceeded`.
    RateLimited { detail: String },
    /// A configured quota (users, roles, bytes) is exhausted.
    QuotaExceeded { detail: String },
    /// Roost does not serve this request by design, for example a data plane request. Compare `NotImplemented`.
    Unimplemented { detail: String },
    /// The TSO cannot guarantee a valid timestamp right now. The request may be retried.
    TimestampRefused { detail: String },
    /// The deadline passed after the request was proposed to Raft. The request may or may not take effect.
    OutcomeUnknown { detail: String },

    /// The database has no such collection or alias.
    CollectionNotFound { database: String, collection: String },
    /// No collection has this id.
    CollectionIdNotFound { id: i64 },
    /// The database or the cluster has reached its maximum number of collections.
    CollectionLimit { database: String, limit: u64 },
    /// The collection schema is inconsistent.
    IllegalSchema { collection: String, detail: String },
    /// Vector fields are not supported as clustering keys.
    VectorClusteringKey { collection: String, detail: String },
    /// An alias already has this name.
    CollectionNameIsAlias { collection: String },
    /// A collection with this name already exists with different parameters.
    CollectionDiffers { collection: String },
    /// DropCollection requires the collection's own name.
    DropViaAlias { alias: String },
    /// The collection's aliases must be dropped first.
    DropWithAliases { collection: String, aliases: Vec<String> },
    /// The collection has no such partition.
    PartitionNotFound { partition: String },
    /// The sum of partitions x shards over all collections would exceed its limit.
    CapacityExceeded { limit: u64 },

    /// The database does not exist. `detail` may name the operation that needs it.
    DatabaseNotFound { database: String, detail: String },
    /// The maximum number of databases is reached.
    DatabaseLimit { limit: u64 },
    /// The name is not valid for a database.
    DatabaseInvalidName { database: String, detail: String },

    /// The request was sent to the wrong node.
    NodeNotMatch { expected: u64, actual: u64 },

    /// A parameter is invalid.
    ParameterInvalid { detail: String },
    /// A parameter differs from the expected value.
    ParameterUnexpected { expected: String, actual: String, detail: String },
    /// A parameter is out of range. The values are strings, so that any numeric type fits.
    ParameterOutOfRange { value: String, lower: String, upper: String, detail: String },
    /// A parameter is missing.
    ParameterMissing { detail: String },
    /// The request or a part of it is too large.
    ParameterTooLarge { detail: String },

    /// The database has no such alias.
    AliasNotFound { database: String, alias: String },
    /// The name of the alias is already a collection's name.
    AliasIsCollection { database: String, alias: String },
    /// The alias belongs to another collection.
    AliasExists { database: String, alias: String, collection: String },

    /// The name is not valid for a field.
    FieldInvalidName { field: String, detail: String },
    /// The operation is not supported.
    NotSupported { detail: String },

    /// The index does not exist.
    IndexNotFound { index: String },
    /// The collection has no index.
    CollectionWithoutIndex { collection: String },
    /// The name matches several indexes, or it is missing and there are several.
    IndexAmbiguous { index: String },
    /// The collection must be released first.
    CollectionLoaded { collection: String, detail: String },
    /// `collection` is the name or the id.
    CollectionNotLoaded { collection: String, detail: String },
    /// `partition` is the name or the id.
    PartitionNotLoaded { partition: String, detail: String },
    /// `field` is the name or the id.
    FieldNotFound { field: String },
    /// The resource group does not exist.
    ResourceGroupNotFound { group: String },

    /// The caller's identity is not verified.
    NotAuthenticated { detail: String },
    /// The operation is not permitted to this caller, or to anyone.
    NotPermitted { detail: String },
    /// The name is not valid for a privilege group.
    PrivilegeGroupInvalidName { detail: String },

    /// A configured rate, in requests per second, is exceeded.
    RateExceeded { rate: String },
    /// A quota denies all requests of this kind, for example because their rate limit is 0.
    Denied { reason: String },
    /// A conflicting index exists and must be dropped first.
    IndexConflict { index: String, detail: String },
    /// There is no metric with this name.
    MetricNotFound { metric: String },
    /// The worker node does not exist or is dead.
    NodeNotFound { node: i64 },
    /// The collection is not at the revision that the change requires. A missing collection has the revision 0.
    RevisionDiffers { collection: String, expected: u64, actual: u64 },
    /// This cluster is a replication secondary, and only its primary accepts changes.
    NotPrimary,
    /// This cluster is not a replication secondary, so it rejects replicated messages.
    NotSecondary,
    /// The caller no longer owns the vchannel's WAL and must discard the data that it tried to save.
    ChannelNotFound { channel: String },
    /// The vchannel was deleted, and readers must skip it; or no node serves it at the moment.
    ChannelNotAvailable { channel: String },
    /// The segment does not exist or is dropped.
    SegmentNotFound { segment: i64 },
    /// There are fewer streaming nodes than replicas, and each replica needs its own.
    TooFewStreamingNodes { replicas: u64, nodes: u64 },
    /// The resource group has too few query nodes. Each replica needs its own.
    TooFewNodes { group: String, nodes: u64, wanted: u64 },
    /// The collection is only partly loaded.
    CollectionNotFullyLoaded { collection: i64 },
    /// The collection is loaded, but the nodes that serve it are not known yet.
    CollectionRecovering { collection: i64 },
    /// No query node has loaded this segment.
    SegmentNotLoaded { segment: i64 },
    /// A resource group with this name and a different configuration exists.
    ResourceGroupExists { group: String },
    /// The maximum number of resource groups is reached.
    ResourceGroupLimit { group: String, limit: u64 },
    /// The configuration of a resource group is contradictory or refers to missing groups.
    ResourceGroupConfig { group: String, config: String, detail: String },
    /// A query node lacks a vchannel that another node has.
    ChannelLack { channel: String },
    /// A query node lacks a segment that another node has.
    SegmentLack { segment: i64 },
    /// An error without a specific code. `detail` matches the Go library error that Milvus returns.
    Unexpected { detail: String },
    /// A parameter cannot be decoded. `detail` matches the Go library error that Milvus returns.
    Undecodable { detail: String },
    /// Like `CollectionNotFound`, but the message omits the database.
    NamedCollectionNotFound { collection: String },
    /// Like `CollectionNotFound`, but in the wording of Milvus' DescribeCollection.
    DescribedCollectionNotFound { database: String, collection: String },
    /// Wraps `cause` and prefixes its message with `context`. A non-zero `legacy_code` overrides that of `cause`.
    WithContext { context: String, legacy_code: i32, cause: Box<Rejection> },
    /// An expression of Milvus' query language is invalid. `cause` is the more specific error, if there is one.
    QueryPlan { detail: String, cause: Option<Box<Rejection>> },
    /// Like `ParameterMissing`, but the message has the parameter's name as a field.
    ParameterAbsent { param: String, detail: String },
    /// No import job has this id.
    ImportNotFound { job: i64 },
    /// Milvus no longer serves this call.
    Retired { reason: String },
    /// The call needs Milvus 3.0, which this cluster does not run yet.
    NotImplemented { call: String },
    /// The files or options of an import are invalid.
    ImportInvalid { detail: String },
    /// The maximum number of unfinished imports is reached.
    ImportLimit,
    /// The node named in a transfer request is unknown or stopping.
    NodeNotAvailable { node: i64 },
    /// Like `ImportNotFound`, but in Milvus' wording for committing or aborting an import job.
    ImportJobMissing { job: i64 },
    /// The collection has no snapshot with this name.
    SnapshotNotFound { snapshot: String, collection: i64 },
    /// The snapshot cannot be dropped while it is pinned or being restored.
    SnapshotPinned { snapshot: String },
    /// No snapshot restore job has this id.
    RestoreNotFound { job: i64 },
    /// The change is committed, but the call timed out before the change became usable. `step` changes whenever the
    /// work makes progress; the ingress then keeps waiting if the caller's deadline allows.
    Unfinished { detail: String, step: i64 },
}

/// The suffix of the message of [`Rejection::Unfinished`].
pub const UNFINISHED_SUFFIX: &str = "the change is committed, but cannot be used yet";

impl Rejection {
    /// Returns the `step` of an `Unfinished` rejection, even if it is wrapped in a context.
    pub fn unfinished_step(&self) -> Option<i64> {
        match self {
            Self::Unfinished { step, .. } => Some(*step),
            Self::WithContext { cause, .. } => cause.unfinished_step(),
            _ => None,
        }
    }

    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::ParameterInvalid { detail: detail.into() }
    }

    pub fn missing(detail: impl Into<String>) -> Self {
        Self::ParameterMissing { detail: detail.into() }
    }

    /// Prefixes the rejection's message with `context`.
    #[must_use]
    pub fn context(self, context: impl Into<String>) -> Self {
        Self::WithContext { context: context.into(), legacy_code: 0, cause: Box::new(self) }
    }

    /// Rewords a new collection's conflict with an alias as Milvus does. Apply must keep its released result.
    #[must_use]
    pub fn with_alias_database(self, database: &str) -> Self {
        match self {
            Self::CollectionNameIsAlias { collection: alias } => {
                Self::AliasIsCollection { database: database.to_owned(), alias }.context("please choose a unique name")
            }
            Self::WithContext { context, legacy_code, cause } => {
                Self::WithContext { context, legacy_code, cause: Box::new(cause.with_alias_database(database)) }
            }
            other => other,
        }
    }

    /// Overrides the legacy error code, which Milvus 2.2 clients read.
    #[must_use]
    pub fn with_legacy_code(self, code: ErrorCode) -> Self {
        Self::WithContext { context: String::new(), legacy_code: code.into(), cause: Box::new(self) }
    }

    /// Returns Milvus' numeric code, which is never 0.
    pub fn code(&self) -> i32 {
        self.parts().kind.code
    }

    /// Whether the same request may succeed later. Clients retry it automatically.
    pub fn retriable(&self) -> bool {
        self.parts().kind.retriable
    }

    /// Returns the text for clients: `detail: base[key=value]...`.
    pub fn reason(&self) -> String {
        self.parts().text()
    }

    /// Converts the rejection to the status that most replies contain.
    pub fn to_status(&self) -> Status {
        let parts = self.parts();
        let reason = parts.text();
        let mut status = Status {
            error_code: parts.legacy_code,
            code: parts.kind.code,
            retriable: parts.kind.retriable,
            detail: reason.clone(),
            reason,
            ..Status::default()
        };
        if parts.kind.is_input_error {
            status.extra_info.insert(INPUT_ERROR_KEY.to_owned(), "true".to_owned());
        }
        status
    }

    /// Converts the rejection for calls without a status in their reply: streams and Roost's own services.
    pub fn to_tonic(&self) -> tonic::Status {
        let parts = self.parts();
        let mut status = tonic::Status::new(parts.kind.grpc_code, kind::truncate(&parts.text(), MAX_HEADER_TEXT_BYTES));
        self.cause().write(status.metadata_mut());
        status
    }
}

/// Trims trailing spaces and newlines, as Milvus does when it inserts a value into an error message.
pub fn trim_for_error(value: &str) -> &str {
    value.trim_end_matches([' ', '\n'])
}

/// Returns the success status. Clients check that all of its fields are zero.
pub fn ok_status() -> Status {
    Status::default()
}

/// Returns the status with which DescribeCollection reports a missing collection. It sets only the legacy code.
pub fn describe_not_found_status(database: &str, collection: &str) -> Status {
    let database = database.to_owned();
    let collection = collection.to_owned();
    let missing = Rejection::DescribedCollectionNotFound { database, collection };
    Status { code: 0, detail: String::new(), ..missing.to_status() }
}
