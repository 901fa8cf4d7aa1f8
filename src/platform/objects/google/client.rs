//! The HTTP client for the token and metadata endpoints that a Google credential refers to.

use http::request::Builder;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector};
use serde_json::Value;

use super::{optional, parse};
use crate::objects::transport::StoreTransport;

#[derive(Debug)]
pub(super) struct TokenClient {
    pub transport: StoreTransport,
    http: HttpClient,
}

impl TokenClient {
    pub fn new(transport: StoreTransport) -> Result<Self, String> {
        // Instance metadata services use plain HTTP.
        let http = transport.connect(&ClientOptions::new().with_allow_http(true)).map_err(|error| error.to_string())?;
        Ok(TokenClient { transport, http })
    }

    pub async fn fetch_text(&self, request: Builder, body: String) -> Result<String, String> {
        let request = request.body(body.into()).map_err(|error| format!("a URL or a header is wrong: {error}"))?;
        // `object_store` panics on a URL that it cannot parse.
        let url =
            reqwest::Url::parse(&request.uri().to_string()).map_err(|error| format!("a URL is wrong: {error}"))?;
        let endpoint = format!("{}{}", url.origin().ascii_serialization(), url.path());
        let unreachable = |error| format!("{endpoint} cannot be reached: {}", root_cause(&error));
        let (head, body) = self.http.execute(request).await.map_err(unreachable)?.into_parts();
        let text = String::from_utf8_lossy(&body.bytes().await.map_err(unreachable)?).into_owned();
        if !head.status.is_success() {
            return Err(format!("{endpoint} answers {}: {}", head.status, error_message(&text)));
        }
        Ok(text)
    }

    pub async fn fetch_json(&self, request: Builder, body: String) -> Result<Value, String> {
        parse(&self.fetch_text(request, body).await?, "an answer")
    }
}

/// Extracts only the human-readable fields, because the rest of an error response may echo the request.
fn error_message(body: &str) -> String {
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let fields = [optional(&json, "error_description"), optional(&json["error"], "message"), optional(&json, "error")];
    fields.into_iter().flatten().next().unwrap_or("no reason is given").to_owned()
}

fn root_cause(error: &object_store::client::HttpError) -> String {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |&cause| cause.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}
