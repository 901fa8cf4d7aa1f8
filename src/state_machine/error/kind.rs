//! The Milvus error codes that Roost uses, with their base texts, flags and older codes. The gRPC codes avoid those
//! that pymilvus retries (NOT_FOUND, INTERNAL, UNKNOWN), unless a retry is correct.

use std::borrow::Cow;
use std::fmt::Display;

use tonic::Code;

use crate::pb::common::ErrorCode;

/// Maximum bytes of a value that is quoted in an error. Users compare errors with the names that they sent, so only
/// nonsense is cut.
const MAX_ERROR_FIELD_BYTES: usize = 8 << 10;
/// Maximum bytes of an error's detail, which may quote several values.
const MAX_ERROR_DETAIL_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct Kind {
    pub(super) code: i32,
    pub(super) base: &'static str,
    pub(super) retriable: bool,
    /// Whether the caller's input caused the error.
    pub(super) input: bool,
    /// The code for clients of Milvus 2.2. Most kinds have no specific older code.
    pub(super) legacy: ErrorCode,
    pub(super) grpc: Code,
}

impl Kind {
    /// A permanent error that the caller did not cause.
    const fn fault(code: i32, base: &'static str) -> Self {
        Self { code, base, retriable: false, input: false, legacy: ErrorCode::UnexpectedError, grpc: Code::Internal }
    }

    /// A temporary condition.
    const fn passing(code: i32, base: &'static str) -> Self {
        Self { retriable: true, grpc: Code::Unavailable, ..Self::fault(code, base) }
    }

    /// An error in the caller's input.
    const fn input(code: i32, base: &'static str) -> Self {
        Self { input: true, grpc: Code::InvalidArgument, ..Self::fault(code, base) }
    }

    const fn legacy(self, legacy: ErrorCode) -> Self {
        Self { legacy, ..self }
    }

    const fn grpc(self, grpc: Code) -> Self {
        Self { grpc, ..self }
    }

    /// Returns this kind with a detail and no fields.
    pub(super) fn detail<'a>(&'static self, detail: impl Into<Cow<'a, str>>) -> Parts<'a> {
        let (context, old_code) = (String::new(), self.legacy.into());
        Parts { kind: self, old_code, context, fields: String::new(), detail: detail.into() }
    }

    /// Returns this kind with its first field.
    pub(super) fn field<'a>(&'static self, key: &str, value: impl Display) -> Parts<'a> {
        self.detail("").field(key, value)
    }

    /// Returns this kind with a description behind its base text.
    pub(super) fn described<'a>(&'static self, description: &str) -> Parts<'a> {
        let mut parts = self.detail("");
        parts.fields = format!(": {description}");
        parts
    }

    /// Returns this kind with a violated range as its only field.
    pub(super) fn range<'a>(&'static self, value: &str, lower: &str, upper: &str) -> Parts<'a> {
        let mut parts = self.detail("");
        parts.fields = format!("[{value} out of range {lower} <= value <= {upper}]");
        parts
    }
}

/// Returns the start of a text, at most `most` bytes of whole characters.
pub(super) fn clipped(text: &str, most: usize) -> &str {
    let end = (0..=most.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    text.get(..end.unwrap_or(0)).unwrap_or_default()
}

/// A kind with the fields, the detail and the context of one rejection.
pub(super) struct Parts<'a> {
    pub(super) kind: &'static Kind,
    /// An [`ErrorCode`].
    pub(super) old_code: i32,
    context: String,
    fields: String,
    detail: Cow<'a, str>,
}

impl<'a> Parts<'a> {
    /// Returns the text for clients.
    pub(super) fn text(&self) -> String {
        let detail = clipped(&self.detail, MAX_ERROR_DETAIL_BYTES);
        let (context, base, fields) = (&self.context, self.kind.base, &self.fields);
        if detail.is_empty() || base.is_empty() {
            format!("{context}{detail}{base}{fields}")
        } else {
            format!("{context}{detail}: {base}{fields}")
        }
    }

    /// Adds a context before the text, and replaces the old code unless it is 0.
    pub(super) fn within(mut self, context: &str, old_code: i32) -> Self {
        if !context.is_empty() {
            self.context = format!("{}: {}", clipped(context, MAX_ERROR_DETAIL_BYTES), self.context);
        }
        if old_code != 0 {
            self.old_code = old_code;
        }
        self
    }

    pub(super) fn field(mut self, key: &str, value: impl Display) -> Self {
        let value = value.to_string();
        self.fields.push_str(&format!("[{key}={}]", clipped(&value, MAX_ERROR_FIELD_BYTES)));
        self
    }

    pub(super) fn because(self, detail: impl Into<Cow<'a, str>>) -> Self {
        Self { detail: detail.into(), ..self }
    }
}

pub(super) static NOT_READY: Kind = Kind::passing(1, "service not ready").legacy(ErrorCode::NotReadyServe);
pub(super) static UNAVAILABLE: Kind = Kind::passing(2, "service unavailable");
pub(super) static TOO_MANY_REQUESTS: Kind = Kind::passing(4, "too many concurrent requests, queue is full");
pub(super) static INTERNAL: Kind = Kind::fault(5, "service internal error");
pub(super) static DISK_LIMIT: Kind =
    Kind::fault(7, "disk limit exceeded").legacy(ErrorCode::DiskQuotaExhausted).grpc(Code::ResourceExhausted);
pub(super) static RATE_LIMIT: Kind = Kind::passing(8, "rate limit exceeded").legacy(ErrorCode::RateLimit);
pub(super) static QUOTA_EXCEEDED: Kind =
    Kind::fault(9, "quota exceeded").legacy(ErrorCode::ForceDeny).grpc(Code::ResourceExhausted);
pub(super) static UNIMPLEMENTED: Kind = Kind::fault(10, "service unimplemented").grpc(Code::Unimplemented);

pub(super) static RESOURCE_INSUFFICIENT: Kind = Kind::passing(12, "service resource insufficient");

pub(super) static COLLECTION_NOT_FOUND: Kind =
    Kind::input(100, "collection not found").legacy(ErrorCode::CollectionNotExists);
pub(super) static COLLECTION_NOT_DESCRIBED: Kind =
    Kind::input(100, "can't find collection").legacy(ErrorCode::CollectionNotExists);
pub(super) static COLLECTION_NOT_LOADED: Kind =
    Kind::fault(101, "collection not loaded").grpc(Code::FailedPrecondition);
pub(super) static COLLECTION_LIMIT: Kind =
    Kind::input(102, "exceeded the limit number of collections").grpc(Code::ResourceExhausted);
pub(super) static COLLECTION_LOADING: Kind = Kind::passing(103, "collection not fully loaded");
pub(super) static COLLECTION_LOADED: Kind = Kind::input(104, "collection already loaded");
pub(super) static ILLEGAL_SCHEMA: Kind = Kind::input(105, "illegal collection schema");
pub(super) static COLLECTION_RECOVERING: Kind = Kind::passing(106, "collection on recovering");
pub(super) static VECTOR_CLUSTERING_KEY: Kind = Kind::input(107, "vector clustering key not allowed");
pub(super) static PARTITION_NOT_FOUND: Kind = Kind::input(200, "partition not found").legacy(ErrorCode::MetaFailed);
pub(super) static PARTITION_NOT_LOADED: Kind = Kind::fault(201, "partition not loaded").grpc(Code::FailedPrecondition);
pub(super) static CAPACITY_EXCEEDED: Kind = Kind::fault(250, "general capacity exceeded").grpc(Code::ResourceExhausted);

pub(super) static RESOURCE_GROUP_NOT_FOUND: Kind = Kind::input(300, "resource group not found");
pub(super) static CHANNEL_NOT_FOUND: Kind = Kind::fault(500, "channel not found").grpc(Code::FailedPrecondition);
pub(super) static SEGMENT_NOT_FOUND: Kind =
    Kind::fault(600, "segment not found").legacy(ErrorCode::SegmentNotFound).grpc(Code::FailedPrecondition);
pub(super) static RESOURCE_GROUP_EXISTS: Kind =
    Kind::input(301, "resource group already exist, but create with different config");
pub(super) static RESOURCE_GROUP_LIMIT: Kind = Kind::input(302, "resource group num reach limit");
pub(super) static RESOURCE_GROUP_CONFIG: Kind = Kind::input(303, "resource group illegal config");
pub(super) static RESOURCE_GROUP_NODES: Kind =
    Kind::fault(304, "resource group node not enough").grpc(Code::FailedPrecondition);
pub(super) static CHANNEL_LACK: Kind =
    Kind::fault(501, "channel lacks").legacy(ErrorCode::MetaFailed).grpc(Code::FailedPrecondition);
pub(super) static SEGMENT_LACK: Kind = Kind::fault(602, "segment lacks").grpc(Code::FailedPrecondition);
pub(super) static CHANNEL_NOT_AVAILABLE: Kind =
    Kind::fault(503, "channel not available").legacy(ErrorCode::NoReplicaAvailable).grpc(Code::Unavailable);
pub(super) static SEGMENT_NOT_LOADED: Kind = Kind::fault(601, "segment not loaded").grpc(Code::FailedPrecondition);
pub(super) static INDEX_NOT_FOUND: Kind =
    Kind::fault(700, "index not found").legacy(ErrorCode::IndexNotExist).grpc(Code::FailedPrecondition);
pub(super) static INDEX_DUPLICATE: Kind = Kind::input(702, "index duplicates");

pub(super) static DATABASE_NOT_FOUND: Kind = Kind::input(800, "database not found");
pub(super) static DATABASE_LIMIT: Kind =
    Kind::input(801, "exceeded the limit number of database").grpc(Code::ResourceExhausted);
pub(super) static DATABASE_INVALID_NAME: Kind = Kind::input(802, "invalid database name");
pub(super) static METRIC_NOT_FOUND: Kind = Kind::fault(1200, "metric not found").grpc(Code::InvalidArgument);
pub(super) static NODE_NOT_AVAILABLE: Kind =
    Kind::fault(905, "node not available").legacy(ErrorCode::NoReplicaAvailable).grpc(Code::FailedPrecondition);
pub(super) static NODE_NOT_FOUND: Kind = Kind::fault(901, "node not found").grpc(Code::FailedPrecondition);
pub(super) static NODE_NOT_MATCH: Kind =
    Kind::fault(904, "node not match").legacy(ErrorCode::NodeIdNotMatch).grpc(Code::FailedPrecondition);

pub(super) static PARAMETER_INVALID: Kind = Kind::input(1100, "invalid parameter").legacy(ErrorCode::IllegalArgument);
/// The same code without its base text.
pub(super) static PARAMETER_UNDECODABLE: Kind = Kind::input(1100, "").legacy(ErrorCode::IllegalArgument);
pub(super) static PARAMETER_MISSING: Kind = Kind::input(1101, "missing parameter").legacy(ErrorCode::IllegalArgument);
pub(super) static PARAMETER_TOO_LARGE: Kind =
    Kind::input(1102, "parameter too large").legacy(ErrorCode::IllegalArgument);

pub(super) static NOT_AUTHENTICATED: Kind = Kind::input(1400, "not authenticated").grpc(Code::Unauthenticated);
pub(super) static NOT_PERMITTED: Kind = Kind::input(1401, "privilege not permitted").grpc(Code::PermissionDenied);
pub(super) static PRIVILEGE_GROUP_INVALID_NAME: Kind = Kind::input(1402, "invalid privilege group name");

pub(super) static ALIAS_NOT_FOUND: Kind = Kind::input(1600, "alias not found");
pub(super) static ALIAS_IS_COLLECTION: Kind =
    Kind::fault(1601, "alias and collection name conflict").grpc(Code::AlreadyExists);
pub(super) static ALIAS_EXISTS: Kind = Kind::fault(1602, "alias already exist").grpc(Code::AlreadyExists);
pub(super) static FIELD_NOT_FOUND: Kind = Kind::input(1700, "field not found");
pub(super) static FIELD_INVALID_NAME: Kind = Kind { input: false, ..Kind::input(1701, "field name invalid") };
pub(super) static IMPORT_INVALID: Kind = Kind::input(2100, "importing data failed");
pub(super) static IMPORT_FAILED: Kind = Kind::fault(2101, "importing data failed on server side");
pub(super) static QUERY_PLAN: Kind = Kind::input(2201, "query plan failed");
/// The same error with a more specific one inside, which Milvus shows in place of the base text.
pub(super) static QUERY_PLAN_CAUSED: Kind = Kind::input(2201, "");
pub(super) static SNAPSHOT_NOT_FOUND: Kind = Kind::fault(2600, "snapshot not found").grpc(Code::FailedPrecondition);
pub(super) static SNAPSHOT_PINNED: Kind = Kind::fault(2601, "snapshot is pinned").grpc(Code::FailedPrecondition);
pub(super) static NOT_SUPPORTED: Kind = Kind::fault(3000, "unsupported operation").grpc(Code::Unimplemented);

/// Not retriable, because a proxy would make the change again. For the same reason it is not gRPC's UNAVAILABLE.
pub(super) static UNFINISHED: Kind = Kind::fault(2, super::UNFINISHED).grpc(Code::FailedPrecondition);
/// Milvus reports an unknown outcome as a timeout. Clients do not retry it, because the request may have been executed.
pub(super) static OUTCOME_UNKNOWN: Kind =
    Kind::fault(10001, "deadline exceeded, the outcome is unknown").grpc(Code::DeadlineExceeded);
/// Errors of Milvus' broadcaster and logs, which have no specific codes.
pub(super) static NOT_PRIMARY: Kind =
    Kind::fault(65535, "cluster is not primary, cannot do any DDL/DCL").grpc(Code::FailedPrecondition);
pub(super) static NOT_SECONDARY: Kind =
    Kind::fault(65535, "replicate message cannot be received in primary role").grpc(Code::FailedPrecondition);
/// Milvus' code for errors without a specific code, and therefore without a base text.
pub(super) static UNEXPECTED: Kind = Kind::fault(65535, "").grpc(Code::FailedPrecondition);
/// The same code for an error that the caller's input caused.
pub(super) static UNEXPECTED_INPUT: Kind = Kind::input(65535, "");
