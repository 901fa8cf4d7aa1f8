//! The HTTP client below the library of object stores. It verifies certificates like all other connections of Roost,
//! and lets a listing see what happens to each of its pages.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http::response::Parts;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use parking_lot::Mutex;
use tokio_rustls::rustls::ClientConfig;

use super::xml;
use crate::config::{ObjectStorage, PemFile};
use crate::tls::Authorities;

const CA_SETTING: &str = "object_storage.ssl_ca_cert";

const FIRST_THROTTLED_PAUSE: Duration = Duration::from_millis(50);

/// Makes the HTTP clients for a store and for its services of identities.
#[derive(Clone, Debug)]
pub(super) struct StoreTransport {
    tls: ClientConfig,
    authorities: Arc<Authorities>,
    wait: Duration,
}

impl StoreTransport {
    pub(super) fn new(settings: &ObjectStorage) -> Result<Self, String> {
        let authorities = match settings.ca_file().map(|file| PemFile { path: file.into(), setting: CA_SETTING.into() })
        {
            Some(file) => Authorities::of_system_and_file(file).map_err(|error| error.to_string())?,
            None => Authorities::of_system(CA_SETTING),
        };
        let tls = authorities.client_config().map_err(|error| error.to_string())?;
        tokio::spawn(authorities.follow());
        Ok(StoreTransport { tls, authorities, wait: settings.request_timeout() })
    }
}

impl HttpConnector for StoreTransport {
    /// The library has other options for identities than for the store.
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let option = |key| options.get_config_value(&key).unwrap_or_default();
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls.clone())
            .https_only(option(ClientConfigKey::AllowHttp) != "true")
            .connect_timeout(humantime::parse_duration(&option(ClientConfigKey::ConnectTimeout)).unwrap_or(self.wait))
            .user_agent(concat!("roost/", env!("CARGO_PKG_VERSION")))
            .http1_only()
            .build()
            .map_err(|error| object_store::Error::Generic { store: "HTTP", source: error.into() })?;
        Ok(HttpClient::new(StoreHttpClient {
            client: HttpClient::new(client),
            authorities: self.authorities.clone(),
            wait: self.wait,
        }))
    }
}

/// Is shown without the library's preamble, because long errors are cut and this one ends with a command.
#[derive(Debug, thiserror::Error)]
#[error("the TLS handshake has failed: {0}")]
pub(super) struct HandshakeFailure(String);

/// Travels with the request for one page of a listing.
#[derive(Clone)]
pub(super) struct PageWatch {
    pub wait: Duration,
    /// Of the last attempt.
    pub outcome: Arc<Mutex<PageOutcome>>,
}

#[derive(Debug, Default)]
pub(super) enum PageOutcome {
    /// The library does not get the odd keys, because one of them would fail the whole page.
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
    authorities: Arc<Authorities>,
    wait: Duration,
}

impl StoreHttpClient {
    /// Repeats a request that the store throttles. With the library's three attempts, that takes up to one timeout.
    async fn exchange(&self, request: HttpRequest, wait: Duration) -> Result<(Parts, Bytes), HttpError> {
        let (began, mut pause) = (tokio::time::Instant::now(), FIRST_THROTTLED_PAUSE);
        loop {
            let (head, body) = self.exchange_once(request.clone(), wait).await?;
            let is_throttled = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS].contains(&head.status);
            if !is_throttled || began.elapsed() + pause > self.wait / 3 {
                return Ok((head, body));
            }
            tokio::time::sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
            pause *= 2;
        }
    }

    /// Reads the whole answer, so that the time limit and the library's retries cover its body too.
    async fn exchange_once(&self, request: HttpRequest, wait: Duration) -> Result<(Parts, Bytes), HttpError> {
        let exchange = async {
            let (head, body) = self.client.execute(request).await.map_err(|error| self.reword(error))?.into_parts();
            Ok((head, body.bytes().await?))
        };
        let late = || io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {wait:?}"));
        tokio::time::timeout(wait, exchange).await.map_err(|_| HttpError::new(HttpErrorKind::Timeout, late()))?
    }

    fn reword(&self, error: HttpError) -> HttpError {
        match self.authorities.explain(&error) {
            Some(why) => HttpError::new(error.kind(), HandshakeFailure(why)),
            None => error,
        }
    }

    async fn page(&self, request: HttpRequest, watch: PageWatch) -> Result<(Parts, Bytes), HttpError> {
        let mut answer = self.exchange(request, watch.wait).await;
        *watch.outcome.lock() = match &mut answer {
            Ok((head, body)) if head.status.is_success() => PageOutcome::Listed { odd_keys: xml::take_odd_keys(body) },
            Ok((head, _)) if head.status == StatusCode::GATEWAY_TIMEOUT => PageOutcome::TimedOut,
            Ok((head, _)) if is_passing(head.status) => PageOutcome::Throttled,
            Ok(_) => PageOutcome::Refused,
            Err(error) if error.kind() == HttpErrorKind::Timeout && is_own_timeout(error) => PageOutcome::TimedOut,
            Err(_) => PageOutcome::Unreachable,
        };
        answer
    }
}

#[tonic::async_trait]
impl HttpService for StoreHttpClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = match request.extensions().get::<PageWatch>().cloned() {
            Some(watch) => self.page(request, watch).await?,
            None => self.exchange(request, self.wait).await?,
        };
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

fn is_passing(status: StatusCode) -> bool {
    let is_busy = [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT].contains(&status);
    is_busy || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
}

/// The other kind is that of a connection which is never accepted.
fn is_own_timeout(error: &HttpError) -> bool {
    std::error::Error::source(error).is_some_and(|cause| cause.is::<io::Error>())
}
