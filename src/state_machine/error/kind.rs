//! The Milvus error codes that Roost uses, with their base messages, flags and legacy codes. pymilvus retries the gRPC
//! codes NOT_FOUND, INTERNAL and UNKNOWN, so they are avoided unless a retry is correct.

use std::borrow::Cow;
use std::fmt::Display;

use tonic::Code;

use crate::pb::common::ErrorCode;

/// Maximum bytes of a value quoted in an error. Users compare errors with the names that they sent, so the limit is
/// high enough to truncate only absurdly long values.
const MAX_ERROR_FIELD_BYTES: usize = 8 << 10;
/// Maximum bytes of an error's detail, which may quote several values.
const MAX_ERROR_DETAIL_BYTES: usize = 16 << 10;
const UNEXPECTED_CODE: i32 = 65535;

#[derive(Debug)]
pub(super) struct ErrorKind {
    pub(super) code: i32,
    /// The fixed part of the message, as in Milvus.
    pub(super) base: &'static str,
    pub(super) retriable: bool,
    /// Whether the caller's input caused the error.
    pub(super) is_input_error: bool,
    /// The code for Milvus 2.2 clients. Most kinds have no specific legacy code.
    pub(super) legacy_code: ErrorCode,
    pub(super) grpc_code: Code,
}

impl ErrorKind {
    /// A permanent error that the caller did not cause.
    const fn permanent(code: i32, base: &'static str) -> Self {
        Self {
            code,
            base,
            retriable: false,
            is_input_error: false,
            legacy_code: ErrorCode::UnexpectedError,
            grpc_code: Code::Internal,
        }
    }

    /// A temporary error that clients may retry.
    const fn transient(code: i32, base: &'static str) -> Self {
        Self { retriable: true, grpc_code: Code::Unavailable, ..Self::permanent(code, base) }
    }

    /// An error in the caller's input.
    const fn input(code: i32, base: &'static str) -> Self {
        Self { is_input_error: true, grpc_code: Code::InvalidArgument, ..Self::permanent(code, base) }
    }

    const fn legacy(self, legacy: ErrorCode) -> Self {
        Self { legacy_code: legacy, ..self }
    }

    const fn grpc(self, grpc: Code) -> Self {
        Self { grpc_code: grpc, ..self }
    }

    /// Starts an error of this kind with a detail and no fields.
    pub(super) fn detail<'a>(&'static self, detail: impl Into<Cow<'a, str>>) -> ErrorParts<'a> {
        let context = String::new();
        let legacy_code = self.legacy_code.into();
        ErrorParts { kind: self, legacy_code, context, fields: String::new(), detail: detail.into() }
    }

    /// Starts an error of this kind with its first `[key=value]` field.
    pub(super) fn field<'a>(&'static self, key: &str, value: impl Display) -> ErrorParts<'a> {
        self.detail("").field(key, value)
    }

    /// Starts an error of this kind with a description after the base message.
    pub(super) fn with_description<'a>(&'static self, description: &str) -> ErrorParts<'a> {
        let mut parts = self.detail("");
        parts.fields = format!(": {description}");
        parts
    }

    /// Starts an error of this kind whose only field reports an out-of-range value.
    pub(super) fn out_of_range<'a>(&'static self, value: &str, lower: &str, upper: &str) -> ErrorParts<'a> {
        let mut parts = self.detail("");
        parts.fields = format!("[{value} out of range {lower} <= value <= {upper}]");
        parts
    }
}

/// Returns at most the first `max_bytes` of `text`, cut at a character boundary.
pub(super) fn truncate(text: &str, max_bytes: usize) -> &str {
    let end = (0..=max_bytes.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    text.get(..end.unwrap_or(0)).unwrap_or_default()
}

/// The parts from which a rejection's status and message are built.
pub(super) struct ErrorParts<'a> {
    pub(super) kind: &'static ErrorKind,
    /// An [`ErrorCode`].
    pub(super) legacy_code: i32,
    context: String,
    fields: String,
    detail: Cow<'a, str>,
}

impl<'a> ErrorParts<'a> {
    /// Formats the error message for clients.
    pub(super) fn text(&self) -> String {
        let detail = truncate(&self.detail, MAX_ERROR_DETAIL_BYTES);
        let context = &self.context;
        let base = self.kind.base;
        let fields = &self.fields;
        if detail.is_empty() || base.is_empty() {
            format!("{context}{detail}{base}{fields}")
        } else {
            format!("{context}{detail}: {base}{fields}")
        }
    }

    /// Prefixes the message with `context`. A non-zero `legacy_code` replaces the current one.
    pub(super) fn with_context(mut self, context: &str, legacy_code: i32) -> Self {
        if !context.is_empty() {
            self.context = format!("{}: {}", truncate(context, MAX_ERROR_DETAIL_BYTES), self.context);
        }
        if legacy_code != 0 {
            self.legacy_code = legacy_code;
        }
        self
    }

    pub(super) fn field(mut self, key: &str, value: impl Display) -> Self {
        let value = value.to_string();
        self.fields.push_str(&format!("[{key}={}]", truncate(&value, MAX_ERROR_FIELD_BYTES)));
        self
    }

    pub(super) fn with_detail(self, detail: impl Into<Cow<'a, str>>) -> Self {
        Self { detail: detail.into(), ..self }
    }
}

pub(super) static NOT_READY: ErrorKind = ErrorKind::transient(1, "service not ready").legacy(ErrorCode::NotReadyServe);
pub(super) static UNAVAILABLE: ErrorKind = ErrorKind::transient(2, "service unavailable");
pub(super) static TOO_MANY_REQUESTS: ErrorKind = ErrorKind::transient(4, "too many concurrent requests, queue is full");
pub(super) static INTERNAL: ErrorKind = ErrorKind::permanent(5, "service internal error");
pub(super) static DISK_LIMIT: ErrorKind =
    ErrorKind::permanent(7, "disk limit exceeded").legacy(ErrorCode::DiskQuotaExhausted).grpc(Code::ResourceExhausted);
pub(super) static RATE_LIMIT: ErrorKind = ErrorKind::transient(8, "rate limit exceeded").legacy(ErrorCode::RateLimit);
pub(super) static QUOTA_EXCEEDED: ErrorKind =
    ErrorKind::permanent(9, "quota exceeded").legacy(ErrorCode::ForceDeny).grpc(Code::ResourceExhausted);
pub(super) static UNIMPLEMENTED: ErrorKind =
    ErrorKind::permanent(10, "service unimplemented").grpc(Code::Unimplemented);

pub(super) static RESOURCE_INSUFFICIENT: ErrorKind = ErrorKind::transient(12, "service resource insufficient");

pub(super) static COLLECTION_NOT_FOUND: ErrorKind =
    ErrorKind::input(100, "collection not found").legacy(ErrorCode::CollectionNotExists);
pub(super) static CANT_FIND_COLLECTION: ErrorKind =
    ErrorKind::input(100, "can't find collection").legacy(ErrorCode::CollectionNotExists);
pub(super) static COLLECTION_NOT_LOADED: ErrorKind =
    ErrorKind::permanent(101, "collection not loaded").grpc(Code::FailedPrecondition);
pub(super) static COLLECTION_LIMIT: ErrorKind =
    ErrorKind::input(102, "exceeded the limit number of collections").grpc(Code::ResourceExhausted);
pub(super) static COLLECTION_LOADING: ErrorKind = ErrorKind::transient(103, "collection not fully loaded");
pub(super) static COLLECTION_LOADED: ErrorKind = ErrorKind::input(104, "collection already loaded");
pub(super) static ILLEGAL_SCHEMA: ErrorKind = ErrorKind::input(105, "illegal collection schema");
pub(super) static COLLECTION_RECOVERING: ErrorKind = ErrorKind::transient(106, "collection on recovering");
pub(super) static VECTOR_CLUSTERING_KEY: ErrorKind = ErrorKind::input(107, "vector clustering key not allowed");
pub(super) static PARTITION_NOT_FOUND: ErrorKind =
    ErrorKind::input(200, "partition not found").legacy(ErrorCode::MetaFailed);
pub(super) static PARTITION_NOT_LOADED: ErrorKind =
    ErrorKind::permanent(201, "partition not loaded").grpc(Code::FailedPrecondition);
pub(super) static CAPACITY_EXCEEDED: ErrorKind =
    ErrorKind::permanent(250, "general capacity exceeded").grpc(Code::ResourceExhausted);

pub(super) static RESOURCE_GROUP_NOT_FOUND: ErrorKind = ErrorKind::input(300, "resource group not found");
pub(super) static CHANNEL_NOT_FOUND: ErrorKind =
    ErrorKind::permanent(500, "channel not found").grpc(Code::FailedPrecondition);
pub(super) static SEGMENT_NOT_FOUND: ErrorKind =
    ErrorKind::permanent(600, "segment not found").legacy(ErrorCode::SegmentNotFound).grpc(Code::FailedPrecondition);
pub(super) static RESOURCE_GROUP_EXISTS: ErrorKind =
    ErrorKind::input(301, "resource group already exist, but create with different config");
pub(super) static RESOURCE_GROUP_LIMIT: ErrorKind = ErrorKind::input(302, "resource group num reach limit");
pub(super) static RESOURCE_GROUP_CONFIG: ErrorKind = ErrorKind::input(303, "resource group illegal config");
pub(super) static RESOURCE_GROUP_NODES: ErrorKind =
    ErrorKind::permanent(304, "resource group node not enough").grpc(Code::FailedPrecondition);
pub(super) static CHANNEL_LACK: ErrorKind =
    ErrorKind::permanent(501, "channel lacks").legacy(ErrorCode::MetaFailed).grpc(Code::FailedPrecondition);
pub(super) static SEGMENT_LACK: ErrorKind = ErrorKind::permanent(602, "segment lacks").grpc(Code::FailedPrecondition);
pub(super) static CHANNEL_NOT_AVAILABLE: ErrorKind =
    ErrorKind::permanent(503, "channel not available").legacy(ErrorCode::NoReplicaAvailable).grpc(Code::Unavailable);
pub(super) static SEGMENT_NOT_LOADED: ErrorKind =
    ErrorKind::permanent(601, "segment not loaded").grpc(Code::FailedPrecondition);
pub(super) static INDEX_NOT_FOUND: ErrorKind =
    ErrorKind::permanent(700, "index not found").legacy(ErrorCode::IndexNotExist).grpc(Code::FailedPrecondition);
pub(super) static INDEX_DUPLICATE: ErrorKind = ErrorKind::input(702, "index duplicates");

pub(super) static DATABASE_NOT_FOUND: ErrorKind = ErrorKind::input(800, "database not found");
pub(super) static DATABASE_LIMIT: ErrorKind =
    ErrorKind::input(801, "exceeded the limit number of database").grpc(Code::ResourceExhausted);
pub(super) static DATABASE_INVALID_NAME: ErrorKind = ErrorKind::input(802, "invalid database name");
pub(super) static METRIC_NOT_FOUND: ErrorKind =
    ErrorKind::permanent(1200, "metric not found").grpc(Code::InvalidArgument);
pub(super) static NODE_NOT_AVAILABLE: ErrorKind = ErrorKind::permanent(905, "node not available")
    .legacy(ErrorCode::NoReplicaAvailable)
    .grpc(Code::FailedPrecondition);
pub(super) static NODE_NOT_FOUND: ErrorKind =
    ErrorKind::permanent(901, "node not found").grpc(Code::FailedPrecondition);
pub(super) static NODE_NOT_MATCH: ErrorKind =
    ErrorKind::permanent(904, "node not match").legacy(ErrorCode::NodeIdNotMatch).grpc(Code::FailedPrecondition);

pub(super) static PARAMETER_INVALID: ErrorKind =
    ErrorKind::input(1100, "invalid parameter").legacy(ErrorCode::IllegalArgument);
/// Like `PARAMETER_INVALID`, but without the base message.
pub(super) static PARAMETER_UNDECODABLE: ErrorKind = ErrorKind::input(1100, "").legacy(ErrorCode::IllegalArgument);
pub(super) static PARAMETER_MISSING: ErrorKind =
    ErrorKind::input(1101, "missing parameter").legacy(ErrorCode::IllegalArgument);
pub(super) static PARAMETER_TOO_LARGE: ErrorKind =
    ErrorKind::input(1102, "parameter too large").legacy(ErrorCode::IllegalArgument);

pub(super) static NOT_AUTHENTICATED: ErrorKind =
    ErrorKind::input(1400, "not authenticated").grpc(Code::Unauthenticated);
pub(super) static NOT_PERMITTED: ErrorKind =
    ErrorKind::input(1401, "privilege not permitted").grpc(Code::PermissionDenied);
pub(super) static PRIVILEGE_GROUP_INVALID_NAME: ErrorKind = ErrorKind::input(1402, "invalid privilege group name");

pub(super) static ALIAS_NOT_FOUND: ErrorKind = ErrorKind::input(1600, "alias not found");
pub(super) static ALIAS_IS_COLLECTION: ErrorKind =
    ErrorKind::permanent(1601, "alias and collection name conflict").grpc(Code::AlreadyExists);
pub(super) static ALIAS_EXISTS: ErrorKind = ErrorKind::permanent(1602, "alias already exist").grpc(Code::AlreadyExists);
pub(super) static FIELD_NOT_FOUND: ErrorKind = ErrorKind::input(1700, "field not found");
pub(super) static FIELD_INVALID_NAME: ErrorKind =
    ErrorKind { is_input_error: false, ..ErrorKind::input(1701, "field name invalid") };
pub(super) static IMPORT_INVALID: ErrorKind = ErrorKind::input(2100, "importing data failed");
pub(super) static IMPORT_FAILED: ErrorKind = ErrorKind::permanent(2101, "importing data failed on server side");
pub(super) static QUERY_PLAN: ErrorKind = ErrorKind::input(2201, "query plan failed");
/// Like `QUERY_PLAN`, but wraps a more specific error, which Milvus shows instead of the base message.
pub(super) static QUERY_PLAN_WITH_CAUSE: ErrorKind = ErrorKind::input(2201, "");
pub(super) static SNAPSHOT_NOT_FOUND: ErrorKind =
    ErrorKind::permanent(2600, "snapshot not found").grpc(Code::FailedPrecondition);
pub(super) static SNAPSHOT_PINNED: ErrorKind =
    ErrorKind::permanent(2601, "snapshot is pinned").grpc(Code::FailedPrecondition);
pub(super) static NOT_SUPPORTED: ErrorKind =
    ErrorKind::permanent(3000, "unsupported operation").grpc(Code::Unimplemented);

/// Neither retriable nor gRPC's UNAVAILABLE, because a proxy would then repeat the committed change.
pub(super) static UNFINISHED: ErrorKind =
    ErrorKind::permanent(2, super::UNFINISHED_SUFFIX).grpc(Code::FailedPrecondition);
/// Milvus reports an unknown outcome as a timeout. Clients do not retry it, because the request may have been executed.
pub(super) static OUTCOME_UNKNOWN: ErrorKind =
    ErrorKind::permanent(10001, "deadline exceeded, the outcome is unknown").grpc(Code::DeadlineExceeded);
/// Errors from Milvus' broadcaster and WAL, which have no specific codes.
pub(super) static NOT_PRIMARY: ErrorKind =
    ErrorKind::permanent(UNEXPECTED_CODE, "cluster is not primary, cannot do any DDL/DCL")
        .grpc(Code::FailedPrecondition);
pub(super) static NOT_SECONDARY: ErrorKind =
    ErrorKind::permanent(UNEXPECTED_CODE, "replicate message cannot be received in primary role")
        .grpc(Code::FailedPrecondition);
/// Milvus' code for errors without a specific code, and therefore without a base text.
pub(super) static UNEXPECTED: ErrorKind = ErrorKind::permanent(UNEXPECTED_CODE, "").grpc(Code::FailedPrecondition);
/// Like `UNEXPECTED`, but marked as an input error.
pub(super) static UNEXPECTED_INPUT: ErrorKind = ErrorKind::input(UNEXPECTED_CODE, "");
