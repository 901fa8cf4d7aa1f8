//! The legacy `error_code` field of a Milvus status. Clients still act on it: pymilvus fetches a changed schema only
//! after the legacy code SchemaMismatch.

use roost_state_machine::pb::common::ErrorCode;

/// Returns the legacy code that Milvus sends along with `code`.
pub fn legacy_code(code: i32) -> ErrorCode {
    match code {
        1 => ErrorCode::NotReadyServe,
        3 => ErrorCode::InsufficientMemoryToLoad,
        7 => ErrorCode::DiskQuotaExhausted,
        8 => ErrorCode::RateLimit,
        9 => ErrorCode::ForceDeny,
        11 | 505 => ErrorCode::TimeTickLongDelay,
        100 => ErrorCode::CollectionNotExists,
        109 => ErrorCode::SchemaMismatch,
        200 | 400 | 501 => ErrorCode::MetaFailed,
        401 | 503 | 506 | 905 => ErrorCode::NoReplicaAvailable,
        600 => ErrorCode::SegmentNotFound,
        700 => ErrorCode::IndexNotExist,
        904 => ErrorCode::NodeIdNotMatch,
        1100..=1102 => ErrorCode::IllegalArgument,
        _ => ErrorCode::UnexpectedError,
    }
}
