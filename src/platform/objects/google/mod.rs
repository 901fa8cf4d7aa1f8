//! Supports the Google JSON credentials that Milvus accepts. The `object_store` crate handles only two credential
//! types, and never reloads them.
//!
//! - `grant`: obtains access tokens; `subject`: the subject token that an external account exchanges for one
//! - `client`: the HTTP client that both use

mod client;
mod grant;
mod subject;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::TokenClient;
use object_store::gcp::GcpCredential;
use object_store::{CredentialProvider, Error};
use roost_config::{ObjectStoreConfig, Secret, read_text};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::clients::env_var;
use super::transport::StoreTransport;
use crate::process::file_pool::{CONFIG_FILES, FILE_TIMEOUT};

const GCLOUD_CREDENTIALS_FILE: &str = ".config/gcloud/application_default_credentials.json";
/// The delay between attempts to renew a token that is still valid.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Returns the file of the application default credentials.
pub(super) fn default_file() -> Option<PathBuf> {
    let gcloud_file = || Some(Path::new(&env_var("HOME")?).join(GCLOUD_CREDENTIALS_FILE)).filter(|file| file.exists());
    env_var("GOOGLE_APPLICATION_CREDENTIALS").map(PathBuf::from).or_else(gcloud_file)
}

/// Caches and renews the access token for the current credential.
#[derive(Debug)]
pub(super) struct GoogleTokenProvider {
    settings: ObjectStoreConfig,
    /// The credentials file, used only if the settings contain no credential.
    file: Option<PathBuf>,
    client: TokenClient,
    /// Locked during a renewal, so that concurrent requests trigger only one.
    cached: Mutex<Option<CachedToken>>,
}

#[derive(Debug)]
struct CachedToken {
    /// The credential used in the last renewal attempt.
    credential: Result<Secret, String>,
    bearer: Secret,
    renew_at: Instant,
    expires_at: Instant,
}

impl GoogleTokenProvider {
    pub fn new(settings: &ObjectStoreConfig, file: Option<PathBuf>, transport: StoreTransport) -> Result<Self, String> {
        let client = TokenClient::new(transport)?;
        Ok(GoogleTokenProvider { settings: settings.clone(), file, client, cached: Mutex::default() })
    }

    async fn credential(&self) -> Result<Secret, String> {
        let configured = self.settings.keys().gcp_credential;
        match &self.file {
            Some(file) if configured.expose().is_empty() => read(file).await.map(Secret::new),
            _ => Ok(configured),
        }
    }

    async fn bearer(&self) -> Result<Secret, String> {
        let credential = self.credential().await;
        let mut cached = self.cached.lock().await;
        if let Some(token) = cached.as_ref().filter(|old| old.credential == credential && Instant::now() < old.renew_at)
        {
            return Ok(token.bearer.clone());
        }
        let error = match self.renew(credential.clone()).await {
            Ok(token) => return Ok(cached.insert(token).bearer.clone()),
            Err(error) => error,
        };
        let retry_at = Instant::now() + RETRY_DELAY;
        let Some(old) = cached.as_mut().filter(|old| retry_at < old.expires_at) else { return Err(error) };
        tracing::warn!(%error, "cannot get a new token from Google; using the old one until it expires");
        (old.credential, old.renew_at) = (credential, retry_at);
        Ok(old.bearer.clone())
    }

    async fn renew(&self, credential: Result<Secret, String>) -> Result<CachedToken, String> {
        let now = Instant::now();
        let token = grant::fetch_storage_token(&self.client, &parse(credential.clone()?.expose(), "it")?).await?;
        let renew_at = now + token.lifetime / 2;
        let expires_at = now + token.lifetime;
        Ok(CachedToken { credential, bearer: token.bearer, renew_at, expires_at })
    }
}

#[tonic::async_trait]
impl CredentialProvider for GoogleTokenProvider {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> Result<Arc<GcpCredential>, Error> {
        let bearer = self.bearer().await.map_err(|reason| {
            let source = format!("object_storage.gcp_credential or the default credential cannot be used: {reason}");
            Error::Generic { store: "GCS", source: source.into() }
        })?;
        Ok(Arc::new(GcpCredential { bearer: bearer.expose().to_owned() }))
    }
}

/// Returns the endpoint override in a credential for a GCS emulator.
pub(super) fn base_url(credential: &Secret) -> Option<String> {
    optional(&parse(credential.expose(), "it").ok()?, "gcs_base_url").map(str::to_owned)
}

async fn read(file: &Path) -> Result<String, String> {
    let path = file.to_owned();
    let text = CONFIG_FILES.run(FILE_TIMEOUT, move || read_text(&path)).await;
    text.flatten().map_err(|error| format!("cannot read {}: {error}", file.display()))
}

/// Parses into an untyped value, because serde's type errors would quote secret field values.
fn parse(text: &str, label: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|error| format!("{label} is not JSON: {error}"))
}

fn optional<'j>(json: &'j Value, field: &str) -> Option<&'j str> {
    json[field].as_str().filter(|text| !text.is_empty())
}

fn required<'j>(json: &'j Value, field: &str) -> Result<&'j str, String> {
    optional(json, field).ok_or_else(|| format!("the field {field} is missing"))
}

#[cfg(test)]
mod tests;
