//! Parses a `/management` request: its query or form parameters, and its JSON body.

use std::time::Duration;

use axum::extract::{Query, Request};
use bytes::Bytes;
use http::{Method, StatusCode, Uri, header};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use roost_milvus::services::NodeServices;
use serde_json::{Map, Value};

use super::{ManagementCaller, RouteError};

/// The largest body is a list of settings.
const BODY_BYTES_MAX: usize = 256 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const FORM_CONTENT_TYPE: &[u8] = b"application/x-www-form-urlencoded";

/// A fully read request, with its caller and the node's services.
pub(super) struct RouteContext<'a> {
    pub services: &'a NodeServices,
    pub caller: ManagementCaller,
    pub method: Method,
    pub path: String,
    /// Form parameters come first, because they take precedence over query parameters.
    parameters: Vec<(String, String)>,
    body: Bytes,
}

impl<'a> RouteContext<'a> {
    pub async fn read(
        services: &'a NodeServices,
        caller: ManagementCaller,
        request: Request,
    ) -> Result<Self, RouteError> {
        let (parts, body) = request.into_parts();
        let body = read_body(body).await?;
        let is_form =
            parts.headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(FORM_CONTENT_TYPE));
        // curl labels every body as a form by default, even JSON, which may not parse as one.
        let form = Uri::try_from([b"/?", &body[..]].concat()).ok().filter(|_| is_form);
        let mut parameters = Vec::new();
        for uri in form.iter().chain([&parts.uri]) {
            let parsed = Query::<Vec<(String, String)>>::try_from_uri(uri);
            parameters.extend(parsed.map_err(|error| RouteError::bad_request(error.body_text()))?.0);
        }
        Ok(RouteContext { services, caller, method: parts.method, path: parts.uri.path().to_owned(), parameters, body })
    }

    pub fn require_method(&self, method: &Method) -> Result<(), RouteError> {
        if self.method == *method { Ok(()) } else { Err(RouteError::wrong_method(method.as_str())) }
    }

    /// Distinguishes PUT from GET, and rejects all other methods.
    pub fn is_put(&self) -> Result<bool, RouteError> {
        match self.method {
            Method::GET => Ok(false),
            Method::PUT => Ok(true),
            _ => Err(RouteError::wrong_method("GET or PUT")),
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

    pub fn integer(&self, name: &str) -> Result<i64, RouteError> {
        self.optional_integer(name)?
            .ok_or_else(|| RouteError::bad_request(format!("{name} query parameter is required")))
    }

    pub fn optional_integer(&self, name: &str) -> Result<Option<i64>, RouteError> {
        let parsed = self.parameter(name).map(str::parse::<i64>).transpose();
        parsed.map_err(|error| RouteError::bad_request(format!("Invalid {name} parameter, {error}")))
    }

    /// Returns the body, which must be a JSON object.
    pub fn json(&self) -> Result<JsonFields, RouteError> {
        serde_json::from_slice(&self.body).map(JsonFields).map_err(|error| invalid_body(&error.to_string()))
    }
}

async fn read_body(body: axum::body::Body) -> Result<Bytes, RouteError> {
    match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            Err(RouteError::new(StatusCode::PAYLOAD_TOO_LARGE, format!("a body has at most {BODY_BYTES_MAX} bytes")))
        }
        Ok(Err(error)) => Err(invalid_body(&error.to_string())),
        Err(_) => Err(RouteError::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time")),
    }
}

fn invalid_body(reason: &str) -> RouteError {
    RouteError::bad_request(format!("Invalid request body, {reason}"))
}

/// The fields of a JSON object. As in Milvus, the case of names does not matter, and null counts as absent.
pub(super) struct JsonFields(pub Map<String, Value>);

impl JsonFields {
    pub fn get(&self, name: &str) -> Option<&Value> {
        let (_, value) = self.0.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        Some(value).filter(|value| !value.is_null())
    }

    pub fn string(&self, name: &str) -> Result<Option<&str>, RouteError> {
        self.get(name).map(|value| value.as_str().ok_or_else(|| wrong_type(name, "a string"))).transpose()
    }

    pub fn integer(&self, name: &str) -> Result<Option<i64>, RouteError> {
        self.get(name).map(|value| value.as_i64().ok_or_else(|| wrong_type(name, "an integer"))).transpose()
    }

    pub fn boolean(&self, name: &str) -> Result<Option<bool>, RouteError> {
        self.get(name).map(|value| value.as_bool().ok_or_else(|| wrong_type(name, "true or false"))).transpose()
    }

    /// Returns a required node id. Zero counts as missing.
    pub fn id(&self, name: &str) -> Result<i64, RouteError> {
        self.integer(name)?.filter(|id| *id != 0).ok_or_else(|| RouteError::bad_request(format!("{name} is required")))
    }

    /// Reads the field `status` of a PUT.
    pub fn is_suspend(&self) -> Result<bool, RouteError> {
        match self.string("status")? {
            Some("suspended") => Ok(true),
            Some("resumed" | "active") => Ok(false),
            _ => Err(RouteError::bad_request("Invalid status value. Use 'suspended', 'resumed' or 'active'.")),
        }
    }
}

fn wrong_type(name: &str, expected: &str) -> RouteError {
    invalid_body(&format!("{name} must be {expected}"))
}
