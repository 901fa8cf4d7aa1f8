//! Builds the console's HTTP responses and their security headers.

use http::header::{self, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use serde_json::json;
use tonic::body::Body;
use tonic::{Code, Status};

/// Pages may load only the console's own files and cannot be framed. Trusted Types make the browser reject every
/// conversion of a string to markup, so user-supplied text cannot inject HTML even if a script mishandles it.
const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

#[derive(Debug)]
pub struct HttpError {
    status: StatusCode,
    reason: String,
}

impl HttpError {
    pub fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        HttpError { status, reason: reason.into() }
    }

    pub fn into_response(self) -> Response<Body> {
        json(self.status, json!({ "error": self.reason }).to_string())
    }
}

impl From<Status> for HttpError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Unauthenticated => HttpError::new(StatusCode::UNAUTHORIZED, status.message()),
            _ => HttpError::new(StatusCode::SERVICE_UNAVAILABLE, status.message()),
        }
    }
}

pub fn json(status: StatusCode, text: String) -> Response<Body> {
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
    build(status, &headers, Body::new(text))
}

pub fn build(status: StatusCode, headers: &[(HeaderName, &'static str)], body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    add_headers(&mut response, headers);
    response
}

pub fn with_security_headers(mut response: Response<Body>) -> Response<Body> {
    let headers = [
        (header::CONTENT_SECURITY_POLICY, CSP),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
    ];
    add_headers(&mut response, &headers);
    response
}

fn add_headers(response: &mut Response<Body>, headers: &[(HeaderName, &'static str)]) {
    let pairs = headers.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value)));
    response.headers_mut().extend(pairs);
}
