//! How a call ended, from the codes of Milvus, gRPC and HTTP.

use http::StatusCode;
use roost_core::pb::common::{self, ErrorCode};
use tonic::Code;

/// Milvus' code for errors without one of their own.
const UNEXPECTED: i32 = 65535;
/// The codes that Milvus marks as retriable. The REST API sends only the code.
const RETRIABLE: [i32; 16] = [1, 2, 4, 8, 12, 103, 106, 110, 202, 305, 505, 507, 1002, 1003, 1807, 2200];

/// The kinds of ends of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Ok,
    /// The request is wrong, or does not fit what exists.
    Refused,
    /// The caller is unknown or lacks a privilege.
    Denied,
    /// The same request may succeed later.
    Retry,
    /// The server has failed, or has not answered in time.
    Error,
}

impl Outcome {
    pub(super) const ALL: [Outcome; 5] =
        [Outcome::Ok, Outcome::Refused, Outcome::Denied, Outcome::Retry, Outcome::Error];

    pub fn name(self) -> &'static str {
        match self {
            Outcome::Ok => "ok",
            Outcome::Refused => "refused",
            Outcome::Denied => "denied",
            Outcome::Retry => "retry",
            Outcome::Error => "error",
        }
    }

    /// For a code of Milvus that is not a success.
    fn of_code(code: i32) -> Outcome {
        match code {
            1400 | 1401 | 1800 => Outcome::Denied,
            code if RETRIABLE.contains(&code) => Outcome::Retry,
            // A quota, and calls that are not served.
            9 | 10 | 3000 => Outcome::Refused,
            // Collections, partitions and resource groups; a missing channel, segment or node; indexes and databases.
            100..=399 | 500 | 600 | 901 | 700..=702 | 800..=802 => Outcome::Refused,
            // Parameters, and the names of metrics, privilege groups, aliases and fields.
            1100..=1200 | 1402 | 1600..=1602 | 1700 | 1701 => Outcome::Refused,
            // Requests of the REST API, imports and filters.
            1801 | 1802 | 1804 | 1806 | 2100 | 2201 => Outcome::Refused,
            _ => Outcome::Error,
        }
    }
}

/// An outcome with its reason, which is empty for a success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub outcome: Outcome,
    pub reason: String,
}

impl Verdict {
    pub const OK: Verdict = Verdict { outcome: Outcome::Ok, reason: String::new() };

    /// Roost uses Milvus' unspecific code only to refuse a request. A proxy uses it for its own failures too.
    pub fn of_milvus(status: common::Status, is_of_proxy: bool) -> Verdict {
        let is_input = status.extra_info.get("is_input_error").is_some_and(|marked| marked == "true");
        let outcome = match (status.code, Outcome::of_code(status.code)) {
            (0, _) if status.error_code == 0 => return Verdict::OK,
            (_, Outcome::Denied) => Outcome::Denied,
            _ if status.retriable => Outcome::Retry,
            _ if is_input => Outcome::Refused,
            (0, _) if status.error_code == ErrorCode::CollectionNotExists as i32 => Outcome::Refused,
            (UNEXPECTED, _) if !is_of_proxy => Outcome::Refused,
            (_, outcome) => outcome,
        };
        Verdict { outcome, reason: status.reason }
    }

    pub fn of_grpc(status: &tonic::Status) -> Verdict {
        let says = |words: &str| status.message().contains(words);
        let outcome = match status.code() {
            Code::Ok => return Verdict::OK,
            Code::Unauthenticated | Code::PermissionDenied => Outcome::Denied,
            Code::InvalidArgument if says("etcdserver: authentication failed") => Outcome::Denied,
            Code::Unavailable | Code::Aborted => Outcome::Retry,
            Code::ResourceExhausted if says("too many") => Outcome::Retry,
            Code::ResourceExhausted if says("space exceeded") || says("disk limit") => Outcome::Error,
            Code::Cancelled | Code::Unknown | Code::DeadlineExceeded | Code::Internal | Code::DataLoss => {
                Outcome::Error
            }
            _ => Outcome::Refused,
        };
        Verdict { outcome, reason: status.message().to_owned() }
    }

    /// For an answer of the REST API that is not a success.
    pub fn of_rest(status: StatusCode, body: &[u8]) -> Verdict {
        let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let outcome = match (body["code"].as_i64().and_then(|code| i32::try_from(code).ok()), status.as_u16()) {
            (_, 401 | 403) => Outcome::Denied,
            (_, 408) => Outcome::Error,
            (Some(code), _) => Outcome::of_code(code),
            (None, 429 | 503) => Outcome::Retry,
            (None, 400..=499) => Outcome::Refused,
            (None, _) => Outcome::Error,
        };
        Verdict { outcome, reason: body["message"].as_str().map_or_else(|| format!("HTTP {status}"), str::to_owned) }
    }

    /// To give up a wait on purpose is no failure of the server.
    pub(super) fn unanswered(waits: bool) -> Verdict {
        let outcome = if waits { Outcome::Refused } else { Outcome::Error };
        Verdict { outcome, reason: "the caller left, or its time was up, before the answer".to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use roost_core::error::{Rejection, undescribed_collection};

    use super::*;
    use crate::etcd::error as etcd;

    #[test]
    fn a_rejection_has_one_outcome_in_all_three_protocols() {
        let detail = String::new;
        for (rejection, expected) in [
            (Rejection::CollectionIdNotFound { id: 1 }, Outcome::Refused),
            (Rejection::IndexNotFound { index: detail() }, Outcome::Refused),
            (Rejection::QuotaExceeded { detail: detail() }, Outcome::Refused),
            (Rejection::NotPermitted { detail: detail() }, Outcome::Denied),
            (Rejection::TimestampRefused { detail: detail() }, Outcome::Retry),
            (Rejection::RateLimited { detail: detail() }, Outcome::Retry),
            (Rejection::CollectionRecovering { collection: 1 }, Outcome::Retry),
            (Rejection::OutcomeUnknown { detail: detail() }, Outcome::Error),
            (Rejection::DiskFull { detail: detail() }, Outcome::Error),
            (Rejection::Internal { detail: detail() }, Outcome::Error),
        ] {
            let expected = Verdict { outcome: expected, reason: rejection.reason() };
            let json = serde_json::json!({ "code": rejection.code(), "message": rejection.reason() }).to_string();
            assert_eq!(Verdict::of_milvus(rejection.to_status(), false), expected);
            assert_eq!(Verdict::of_grpc(&rejection.to_tonic()), expected);
            assert_eq!(Verdict::of_rest(StatusCode::OK, json.as_bytes()), expected);
        }
    }

    #[test]
    fn statuses_without_a_code_of_their_own_are_judged_by_their_source() {
        assert_eq!(Verdict::of_milvus(undescribed_collection("a", "b"), false).outcome, Outcome::Refused);
        let unspecific = Rejection::NotPrimary.to_status();
        assert_eq!(Verdict::of_milvus(unspecific.clone(), false).outcome, Outcome::Refused);
        assert_eq!(Verdict::of_milvus(unspecific, true).outcome, Outcome::Error);
    }

    #[test]
    fn errors_of_etcd_that_share_a_code_are_told_apart() {
        for (refusal, expected) in [
            (etcd::AUTH_FAILED, Outcome::Denied),
            (etcd::EMPTY_KEY, Outcome::Refused),
            (etcd::TOO_MANY_REQUESTS, Outcome::Retry),
            (etcd::NO_SPACE, Outcome::Error),
        ] {
            assert_eq!(Verdict::of_grpc(&refusal.status()).outcome, expected, "{refusal}");
        }
    }
}
