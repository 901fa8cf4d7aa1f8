//! The HTTP transport for the `object_store` crate. It verifies certificates like all other Roost connections, and
//! reports the outcome of each page request to its listing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::response::Parts;
use http::{Method, StatusCode};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use parking_lot::Mutex;
use roost_config::{ObjectStoreConfig, PemFile};
use tokio_rustls::rustls::ClientConfig;

use super::xml;
use crate::process::file_pool::{CONFIG_FILES, FILE_TIMEOUT};
use crate::tls::CaBundle;

const CA_SETTING: &str = "object_storage.ssl_ca_cert";

/// Stands for a blob that Azure is still copying.
pub(super) const COPY_PENDING: StatusCode = StatusCode::TOO_EARLY;

const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// Creates the HTTP clients for a store and its credential endpoints.
#[derive(Clone, Debug)]
pub(super) struct StoreTransport {
    tls: ClientConfig,
    ca_bundle: Arc<CaBundle>,
    timeout: Duration,
}

impl StoreTransport {
    pub(super) async fn new(settings: &ObjectStoreConfig) -> Result<Self, String> {
        let file = settings.ca_file().map(|file| PemFile { path: file.into(), setting: CA_SETTING.into() });
        let load = || file.map_or_else(|| Ok(CaBundle::from_system(CA_SETTING)), CaBundle::from_system_and_file);
        let loaded = CONFIG_FILES.run(FILE_TIMEOUT, load).await.map_err(|error| format!("{CA_SETTING}: {error}"))?;
        let ca_bundle = loaded.map_err(|error| error.to_string())?;
        let tls = ca_bundle.client_config().map_err(|error| error.to_string())?;
        tokio::spawn(ca_bundle.watch());
        Ok(StoreTransport { tls, ca_bundle, timeout: settings.request_timeout() })
    }
}

impl HttpConnector for StoreTransport {
    /// `object_store` passes different options for credential endpoints than for the store.
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let option = |key| options.get_config_value(&key).unwrap_or_default();
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls.clone())
            .https_only(option(ClientConfigKey::AllowHttp) != "true")
            .connect_timeout(
                humantime::parse_duration(&option(ClientConfigKey::ConnectTimeout)).unwrap_or(self.timeout),
            )
            .user_agent(concat!("roost/", env!("CARGO_PKG_VERSION")))
            .http1_only()
            .build()
            .map_err(|error| object_store::Error::Generic { store: "HTTP", source: error.into() })?;
        Ok(HttpClient::new(StoreHttpClient {
            client: HttpClient::new(client),
            ca_bundle: self.ca_bundle.clone(),
            timeout: self.timeout,
        }))
    }
}

/// Reported without `object_store`'s preamble, because long errors are truncated and this one ends with the fix.
#[derive(Debug, thiserror::Error)]
#[error("the TLS handshake has failed: {0}")]
pub(super) struct HandshakeFailure(String);

/// A request extension that sets the timeout of a list request and receives its outcome.
#[derive(Clone)]
pub(super) struct PageTracker {
    pub timeout: Duration,
    /// The outcome of the last attempt.
    pub outcome: Arc<Mutex<PageOutcome>>,
}

#[derive(Debug, Default)]
pub(super) enum PageOutcome {
    /// `odd_keys` are keys such as `a//b`. They were removed from the page, because `object_store` would fail on them.
    Listed {
        odd_keys: Vec<String>,
    },
    Refused,
    Throttled,
    TimedOut,
    #[default]
    Unreachable,
}

#[derive(Debug)]
struct StoreHttpClient {
    client: HttpClient,
    ca_bundle: Arc<CaBundle>,
    timeout: Duration,
}

impl StoreHttpClient {
    /// Retries a throttled request for a third of the request timeout, because `object_store` makes three attempts.
    async fn send(&self, request: HttpRequest, timeout: Duration) -> Result<(Parts, Bytes), HttpError> {
        let start = tokio::time::Instant::now();
        let mut backoff = INITIAL_BACKOFF;
        loop {
            let (head, body) = self.send_once(request.clone(), timeout).await?;
            let is_throttled = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS].contains(&head.status);
            if !is_throttled || start.elapsed() + backoff > self.timeout / 3 {
                return Ok((head, body));
            }
            tokio::time::sleep(backoff.mul_f64(rand::random_range(0.5..1.0))).await;
            backoff *= 2;
        }
    }

    /// Buffers the whole response, so that the timeout and `object_store`'s retries also cover the body.
    async fn send_once(&self, request: HttpRequest, timeout: Duration) -> Result<(Parts, Bytes), HttpError> {
        let send = async {
            let (head, body) =
                self.client.execute(request).await.map_err(|error| self.explain_tls_error(error))?.into_parts();
            Ok((head, body.bytes().await?))
        };
        let timed_out = || io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {timeout:?}"));
        tokio::time::timeout(timeout, send).await.map_err(|_| HttpError::new(HttpErrorKind::Timeout, timed_out()))?
    }

    fn explain_tls_error(&self, error: HttpError) -> HttpError {
        match self.ca_bundle.explain(&error) {
            Some(reason) => HttpError::new(error.kind(), HandshakeFailure(reason)),
            None => error,
        }
    }

    async fn send_list_request(&self, request: HttpRequest, tracker: PageTracker) -> Result<(Parts, Bytes), HttpError> {
        let mut result = self.send(request, tracker.timeout).await;
        *tracker.outcome.lock() = match &mut result {
            Ok((head, body)) if head.status.is_success() => {
                PageOutcome::Listed { odd_keys: xml::take_invalid_keys(body) }
            }
            Ok((head, _)) if head.status == StatusCode::GATEWAY_TIMEOUT => PageOutcome::TimedOut,
            Ok((head, _)) if is_transient(head.status) => PageOutcome::Throttled,
            Ok(_) => PageOutcome::Refused,
            Err(error) if error.kind() == HttpErrorKind::Timeout && is_response_timeout(error) => PageOutcome::TimedOut,
            Err(_) => PageOutcome::Unreachable,
        };
        result
    }
}

#[tonic::async_trait]
impl HttpService for StoreHttpClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        let (mut head, body) = match request.extensions().get::<PageTracker>().cloned() {
            Some(tracker) => self.send_list_request(request, tracker).await?,
            None => self.send(request, self.timeout).await?,
        };
        if is_read {
            hide_unfinished_copy(&mut head);
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// Azure shows the target of a copy before it has its content, and keeps it if the copy fails.
fn hide_unfinished_copy(head: &mut Parts) {
    match head.headers.get("x-ms-copy-status").map(|status| status.as_bytes()) {
        Some(b"pending") => head.status = COPY_PENDING,
        Some(b"failed" | b"aborted") => head.status = StatusCode::NOT_FOUND,
        _ => {}
    }
}

fn is_transient(status: StatusCode) -> bool {
    let is_busy = [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT].contains(&status);
    is_busy || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
}

/// Distinguishes the timeout of `send_once` from a connect timeout.
fn is_response_timeout(error: &HttpError) -> bool {
    std::error::Error::source(error).is_some_and(|cause| cause.is::<io::Error>())
}
