//! Classifies the outcome of a call from its Milvus, gRPC or HTTP status code.

use http::StatusCode;
use roost_state_machine::pb::common::{self, ErrorCode};
use tonic::Code;

/// Milvus' catch-all error code.
const UNEXPECTED: i32 = 65535;
/// The codes that Milvus marks as retriable. The REST API sends only the code.
const RETRIABLE: [i32; 16] = [1, 2, 4, 8, 12, 103, 106, 110, 202, 305, 505, 507, 1002, 1003, 1807, 2200];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    Ok,
    /// The request is invalid or conflicts with the current state.
    Refused,
    /// The caller is unknown or lacks a privilege.
    Denied,
    /// The same request may succeed later.
    Retry,
    /// The server has failed, or has not answered in time.
    Error,
}

impl CallOutcome {
    pub(super) const ALL: [CallOutcome; 5] =
        [CallOutcome::Ok, CallOutcome::Refused, CallOutcome::Denied, CallOutcome::Retry, CallOutcome::Error];

    pub fn name(self) -> &'static str {
        match self {
            CallOutcome::Ok => "ok",
            CallOutcome::Refused => "refused",
            CallOutcome::Denied => "denied",
            CallOutcome::Retry => "retry",
            CallOutcome::Error => "error",
        }
    }

    /// Classifies a Milvus error code.
    fn from_code(code: i32) -> CallOutcome {
        match code {
            1400 | 1401 | 1800 => CallOutcome::Denied,
            code if RETRIABLE.contains(&code) => CallOutcome::Retry,
            // Exceeded quotas and unsupported calls.
            9 | 10 | 3000 => CallOutcome::Refused,
            // Collections, partitions and resource groups; a missing channel, segment or node; indexes and databases.
            100..=399 | 500 | 600 | 901 | 700..=702 | 800..=802 => CallOutcome::Refused,
            // Parameters, and the names of metrics, privilege groups, aliases and fields.
            1100..=1200 | 1402 | 1600..=1602 | 1700 | 1701 => CallOutcome::Refused,
            // Requests of the REST API, imports and filters.
            1801 | 1802 | 1804 | 1806 | 2100 | 2201 => CallOutcome::Refused,
            _ => CallOutcome::Error,
        }
    }
}

/// An outcome with its reason, which is empty for a success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedResult {
    pub outcome: CallOutcome,
    pub reason: String,
}

impl RecordedResult {
    pub const OK: RecordedResult = RecordedResult { outcome: CallOutcome::Ok, reason: String::new() };

    /// Roost uses the catch-all code only to reject a request, whereas a proxy also uses it for its own failures.
    pub fn from_milvus(status: common::Status, is_from_proxy: bool) -> RecordedResult {
        let is_input_error = status.extra_info.get("is_input_error").is_some_and(|value| value == "true");
        let outcome = match (status.code, CallOutcome::from_code(status.code)) {
            (0, _) if status.error_code == 0 => return RecordedResult::OK,
            (_, CallOutcome::Denied) => CallOutcome::Denied,
            _ if status.retriable => CallOutcome::Retry,
            _ if is_input_error => CallOutcome::Refused,
            (0, _) if status.error_code == ErrorCode::CollectionNotExists as i32 => CallOutcome::Refused,
            (UNEXPECTED, _) if !is_from_proxy => CallOutcome::Refused,
            (_, outcome) => outcome,
        };
        RecordedResult { outcome, reason: status.reason }
    }

    pub fn from_grpc(status: &tonic::Status) -> RecordedResult {
        let contains = |text: &str| status.message().contains(text);
        let outcome = match status.code() {
            Code::Ok => return RecordedResult::OK,
            Code::Unauthenticated | Code::PermissionDenied => CallOutcome::Denied,
            Code::InvalidArgument if contains("etcdserver: authentication failed") => CallOutcome::Denied,
            Code::Unavailable | Code::Aborted => CallOutcome::Retry,
            Code::ResourceExhausted if contains("too many") => CallOutcome::Retry,
            Code::ResourceExhausted if contains("space exceeded") || contains("disk limit") => CallOutcome::Error,
            // A proxy of Milvus 3.0 has no reply for a hybrid search that its limiter rejects, and sends only the text.
            Code::Unknown if contains("rate limit exceeded[") => CallOutcome::Retry,
            Code::Unknown if contains("quota exceeded[") => CallOutcome::Refused,
            Code::Cancelled | Code::Unknown | Code::DeadlineExceeded | Code::Internal | Code::DataLoss => {
                CallOutcome::Error
            }
            _ => CallOutcome::Refused,
        };
        RecordedResult { outcome, reason: status.message().to_owned() }
    }

    /// Classifies a REST error response.
    pub fn from_rest(status: StatusCode, body: &[u8]) -> RecordedResult {
        let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let outcome = match (body["code"].as_i64().and_then(|code| i32::try_from(code).ok()), status.as_u16()) {
            (_, 401 | 403) => CallOutcome::Denied,
            (_, 408) => CallOutcome::Error,
            (Some(code), _) => CallOutcome::from_code(code),
            (None, 429 | 503) => CallOutcome::Retry,
            (None, 400..=499) => CallOutcome::Refused,
            (None, _) => CallOutcome::Error,
        };
        RecordedResult {
            outcome,
            reason: body["message"].as_str().map_or_else(|| format!("HTTP {status}"), str::to_owned),
        }
    }

    /// The result of a call that ended without a response. Abandoning a long poll is not a server error.
    pub(super) fn cancelled(is_long_poll: bool) -> RecordedResult {
        let outcome = if is_long_poll { CallOutcome::Refused } else { CallOutcome::Error };
        RecordedResult { outcome, reason: "the caller left, or its time was up, before the answer".to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::error::{Rejection, describe_not_found_status};

    use super::*;
    use crate::etcd::error as etcd;

    #[test]
    fn a_rejection_has_one_outcome_in_all_three_protocols() {
        let detail = String::new;
        for (rejection, expected) in [
            (Rejection::CollectionIdNotFound { id: 1 }, CallOutcome::Refused),
            (Rejection::IndexNotFound { index: detail() }, CallOutcome::Refused),
            (Rejection::QuotaExceeded { detail: detail() }, CallOutcome::Refused),
            (Rejection::NotPermitted { detail: detail() }, CallOutcome::Denied),
            (Rejection::TimestampRefused { detail: detail() }, CallOutcome::Retry),
            (Rejection::RateLimited { detail: detail() }, CallOutcome::Retry),
            (Rejection::CollectionRecovering { collection: 1 }, CallOutcome::Retry),
            (Rejection::OutcomeUnknown { detail: detail() }, CallOutcome::Error),
            (Rejection::DiskFull { detail: detail() }, CallOutcome::Error),
            (Rejection::Internal { detail: detail() }, CallOutcome::Error),
        ] {
            let expected = RecordedResult { outcome: expected, reason: rejection.reason() };
            let json = serde_json::json!({ "code": rejection.code(), "message": rejection.reason() }).to_string();
            assert_eq!(RecordedResult::from_milvus(rejection.to_status(), false), expected);
            assert_eq!(RecordedResult::from_grpc(&rejection.to_tonic()), expected);
            assert_eq!(RecordedResult::from_rest(StatusCode::OK, json.as_bytes()), expected);
        }
    }

    #[test]
    fn generic_error_codes_are_classified_by_their_source() {
        assert_eq!(
            RecordedResult::from_milvus(describe_not_found_status("a", "b"), false).outcome,
            CallOutcome::Refused
        );
        let unspecific = Rejection::NotPrimary.to_status();
        assert_eq!(RecordedResult::from_milvus(unspecific.clone(), false).outcome, CallOutcome::Refused);
        assert_eq!(RecordedResult::from_milvus(unspecific, true).outcome, CallOutcome::Error);
    }

    #[test]
    fn a_hybrid_search_above_its_rate_is_no_error_of_the_server() {
        let outcome = |text: &str| RecordedResult::from_grpc(&tonic::Status::unknown(text)).outcome;
        let limited =
            "request is rejected by grpc RateLimiter middleware, please retry later: rate limit exceeded[rate=2]";
        assert_eq!(outcome(limited), CallOutcome::Retry);
        assert_eq!(outcome("quota exceeded[reason=rate type: DQLSearch]"), CallOutcome::Refused);
        assert_eq!(outcome("anything else"), CallOutcome::Error);
    }

    #[test]
    fn errors_of_etcd_that_share_a_code_are_told_apart() {
        for (error, expected) in [
            (etcd::AUTH_FAILED, CallOutcome::Denied),
            (etcd::EMPTY_KEY, CallOutcome::Refused),
            (etcd::TOO_MANY_REQUESTS, CallOutcome::Retry),
            (etcd::NO_SPACE, CallOutcome::Error),
        ] {
            assert_eq!(RecordedResult::from_grpc(&error.status()).outcome, expected, "{error}");
        }
    }
}
