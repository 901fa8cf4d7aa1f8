//! The error type and the JSON response format of the management routes.

use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use serde_json::Value;

/// A route's error, which is sent as `{"msg": message}`.
#[derive(Debug)]
pub(super) struct RouteError {
    pub status: StatusCode,
    pub message: String,
}

impl RouteError {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        RouteError { status, message: message.into() }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        RouteError::new(StatusCode::BAD_REQUEST, message)
    }

    /// Milvus returns status 500 for every coordinator error.
    pub fn internal(message: impl Into<String>) -> Self {
        RouteError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    pub fn not_implemented(message: &str) -> Self {
        RouteError::new(StatusCode::NOT_IMPLEMENTED, message)
    }

    pub fn wrong_method(allowed: &str) -> Self {
        RouteError::new(StatusCode::METHOD_NOT_ALLOWED, format!("Method not allowed, use {allowed}"))
    }

    /// The failure of a call that was made in order to do `action`, such as "suspend balance".
    pub fn call_failed(action: &str, reason: &str) -> Self {
        RouteError::internal(format!("failed to {action}, {reason}"))
    }
}

pub(super) fn json_response(status: StatusCode, body: &Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}
