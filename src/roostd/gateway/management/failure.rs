//! Why a route has no answer, and the form of all answers.

use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use serde_json::Value;

/// Is sent as `{"msg": message}`.
#[derive(Debug)]
pub(super) struct Failure {
    pub status: StatusCode,
    pub message: String,
}

impl Failure {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Failure { status, message: message.into() }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Failure::new(StatusCode::BAD_REQUEST, message)
    }

    /// Milvus has this status for every refusal of a coordinator.
    pub fn internal(message: impl Into<String>) -> Self {
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    pub fn not_implemented(message: &str) -> Self {
        Failure::new(StatusCode::NOT_IMPLEMENTED, message)
    }

    pub fn wrong_method(allowed: &str) -> Self {
        Failure::new(StatusCode::METHOD_NOT_ALLOWED, format!("Method not allowed, use {allowed}"))
    }

    /// The failure of a call that was made in order to do `action`, such as "suspend balance".
    pub fn of_call(action: &str, reason: &str) -> Self {
        Failure::internal(format!("failed to {action}, {reason}"))
    }
}

pub(super) fn response(status: StatusCode, body: &Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}
