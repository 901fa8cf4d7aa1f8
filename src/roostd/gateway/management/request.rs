//! Reads a request: its parameters from the URL or a form, and the fields of its JSON.

use std::time::Duration;

use axum::extract::{Query, Request};
use bytes::Bytes;
use http::{Method, StatusCode, Uri, header};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use roost_core::services::Services;
use serde_json::{Map, Value};

use super::{Caller, Failure};

/// The largest body is a list of settings.
const BODY_BYTES_MAX: usize = 256 << 10;
const BODY_WAIT: Duration = Duration::from_secs(10);
const FORM: &[u8] = b"application/x-www-form-urlencoded";

/// A whole request.
pub(super) struct Asked<'a> {
    pub services: &'a Services,
    pub caller: Caller,
    pub method: Method,
    pub path: String,
    /// Those of a form come first, because they win over those of the URL.
    parameters: Vec<(String, String)>,
    body: Bytes,
}

impl<'a> Asked<'a> {
    pub async fn read(services: &'a Services, caller: Caller, request: Request) -> Result<Self, Failure> {
        let (parts, body) = request.into_parts();
        let body = whole(body).await?;
        let is_form = parts.headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(FORM));
        // curl calls every body a form, also JSON, which need not be valid as one.
        let form = Uri::try_from([b"/?", &body[..]].concat()).ok().filter(|_| is_form);
        let mut parameters = Vec::new();
        for uri in form.iter().chain([&parts.uri]) {
            let parsed = Query::<Vec<(String, String)>>::try_from_uri(uri);
            parameters.extend(parsed.map_err(|error| Failure::bad_request(error.body_text()))?.0);
        }
        Ok(Asked { services, caller, method: parts.method, path: parts.uri.path().to_owned(), parameters, body })
    }

    pub fn require(&self, method: &Method) -> Result<(), Failure> {
        if self.method == *method { Ok(()) } else { Err(Failure::wrong_method(method.as_str())) }
    }

    /// For a route that shows a state with GET, and changes it with PUT.
    pub fn is_change(&self) -> Result<bool, Failure> {
        match self.method {
            Method::GET => Ok(false),
            Method::PUT => Ok(true),
            _ => Err(Failure::wrong_method("GET or PUT")),
        }
    }

    /// Returns `None` for an empty parameter too.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        let (_, value) = self.parameters.iter().find(|(key, _)| key == name)?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }

    pub fn has_parameter(&self, name: &str) -> bool {
        self.parameters.iter().any(|(key, _)| key == name)
    }

    pub fn integer(&self, name: &str) -> Result<i64, Failure> {
        self.optional_integer(name)?.ok_or_else(|| Failure::bad_request(format!("{name} query parameter is required")))
    }

    pub fn optional_integer(&self, name: &str) -> Result<Option<i64>, Failure> {
        let parsed = self.parameter(name).map(str::parse::<i64>).transpose();
        parsed.map_err(|error| Failure::bad_request(format!("Invalid {name} parameter, {error}")))
    }

    /// Returns the body, which must be a JSON object.
    pub fn json(&self) -> Result<Fields, Failure> {
        serde_json::from_slice(&self.body).map(Fields).map_err(|error| invalid_body(&error.to_string()))
    }
}

async fn whole(body: axum::body::Body) -> Result<Bytes, Failure> {
    match tokio::time::timeout(BODY_WAIT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, format!("a body has at most {BODY_BYTES_MAX} bytes")))
        }
        Ok(Err(error)) => Err(invalid_body(&error.to_string())),
        Err(_) => Err(Failure::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time")),
    }
}

fn invalid_body(reason: &str) -> Failure {
    Failure::bad_request(format!("Invalid request body, {reason}"))
}

/// The fields of a JSON object. As in Milvus, the case of names does not matter, and null counts as absent.
pub(super) struct Fields(pub Map<String, Value>);

impl Fields {
    pub fn get(&self, name: &str) -> Option<&Value> {
        let (_, value) = self.0.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        Some(value).filter(|value| !value.is_null())
    }

    pub fn text(&self, name: &str) -> Result<Option<&str>, Failure> {
        self.get(name).map(|value| value.as_str().ok_or_else(|| wrong_type(name, "a string"))).transpose()
    }

    pub fn integer(&self, name: &str) -> Result<Option<i64>, Failure> {
        self.get(name).map(|value| value.as_i64().ok_or_else(|| wrong_type(name, "an integer"))).transpose()
    }

    pub fn switch(&self, name: &str) -> Result<Option<bool>, Failure> {
        self.get(name).map(|value| value.as_bool().ok_or_else(|| wrong_type(name, "true or false"))).transpose()
    }

    /// Returns the id of a node, which must be there and is never 0.
    pub fn id(&self, name: &str) -> Result<i64, Failure> {
        self.integer(name)?.filter(|id| *id != 0).ok_or_else(|| Failure::bad_request(format!("{name} is required")))
    }

    /// Reads the field `status` of a PUT.
    pub fn suspends(&self) -> Result<bool, Failure> {
        match self.text("status")? {
            Some("suspended") => Ok(true),
            Some("resumed" | "active") => Ok(false),
            _ => Err(Failure::bad_request("Invalid status value. Use 'suspended', 'resumed' or 'active'.")),
        }
    }
}

fn wrong_type(name: &str, expected: &str) -> Failure {
    invalid_body(&format!("{name} must be {expected}"))
}
