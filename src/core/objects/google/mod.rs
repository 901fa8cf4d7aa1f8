//! Google's credentials in JSON, as Milvus takes them. The library of object stores reads only two of their types, and
//! those only once.
//!
//! - `grant`: an access token for each type; `subject`: what an external account trades for it;
//! - `client`: the requests of both.

mod client;
mod grant;
mod subject;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use object_store::gcp::GcpCredential;
use object_store::{CredentialProvider, Error};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::clients::variable;
use super::transport::StoreTransport;
use crate::config::{ObjectStorage, Secret};
use client::TokenClient;

const FILE_OF_GCLOUD: &str = ".config/gcloud/application_default_credentials.json";
/// Between attempts to replace a token that is still valid.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Returns the file of the application default credentials.
pub(super) fn default_file() -> Option<PathBuf> {
    let of_gcloud = || Some(Path::new(&variable("HOME")?).join(FILE_OF_GCLOUD)).filter(|file| file.exists());
    variable("GOOGLE_APPLICATION_CREDENTIALS").map(PathBuf::from).or_else(of_gcloud)
}

/// Keeps an access token for the credential in force.
#[derive(Debug)]
pub(super) struct GoogleTokens {
    settings: ObjectStorage,
    /// Counts while the settings have no credential.
    file: Option<PathBuf>,
    client: TokenClient,
    /// Is held during a renewal, so that concurrent requests cause only one.
    cached: Mutex<Option<CachedToken>>,
}

#[derive(Debug)]
struct CachedToken {
    /// Of the last attempt.
    credential: Result<Secret, String>,
    bearer: Secret,
    renew_at: Instant,
    ends_at: Instant,
}

impl GoogleTokens {
    pub fn new(settings: &ObjectStorage, file: Option<PathBuf>, transport: StoreTransport) -> Result<Self, String> {
        let client = TokenClient::new(transport)?;
        Ok(GoogleTokens { settings: settings.clone(), file, client, cached: Mutex::default() })
    }

    async fn credential(&self) -> Result<Secret, String> {
        let own = self.settings.keys().gcp_credential;
        match &self.file {
            Some(file) if own.expose().is_empty() => read(file).await.map(Secret::new),
            _ => Ok(own),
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
        let retry_at = Instant::now() + RETRY_PAUSE;
        let Some(old) = cached.as_mut().filter(|old| retry_at < old.ends_at) else { return Err(error) };
        tracing::warn!(%error, "cannot get a new token from Google; using the old one until it ends");
        (old.credential, old.renew_at) = (credential, retry_at);
        Ok(old.bearer.clone())
    }

    async fn renew(&self, credential: Result<Secret, String>) -> Result<CachedToken, String> {
        let asked_at = Instant::now();
        let token = grant::for_storage(&self.client, &parse(credential.clone()?.expose(), "it")?).await?;
        let (renew_at, ends_at) = (asked_at + token.lifetime / 2, asked_at + token.lifetime);
        Ok(CachedToken { credential, bearer: token.bearer, renew_at, ends_at })
    }
}

#[tonic::async_trait]
impl CredentialProvider for GoogleTokens {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> Result<Arc<GcpCredential>, Error> {
        let bearer = self.bearer().await.map_err(|why| {
            let source = format!("object_storage.gcp_credential or the default credential cannot be used: {why}");
            Error::Generic { store: "GCS", source: source.into() }
        })?;
        Ok(Arc::new(GcpCredential { bearer: bearer.expose().to_owned() }))
    }
}

/// Returns the address that the key for an emulator names.
pub(super) fn base_url(credential: &Secret) -> Option<String> {
    optional(&parse(credential.expose(), "it").ok()?, "gcs_base_url").map(str::to_owned)
}

async fn read(file: &Path) -> Result<String, String> {
    tokio::fs::read_to_string(file).await.map_err(|error| format!("cannot read {}: {error}", file.display()))
}

/// Fields are taken one by one, because serde's errors for typed values quote them.
fn parse(text: &str, what: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|error| format!("{what} is not JSON: {error}"))
}

fn optional<'j>(json: &'j Value, field: &str) -> Option<&'j str> {
    json[field].as_str().filter(|text| !text.is_empty())
}

fn required<'j>(json: &'j Value, field: &str) -> Result<&'j str, String> {
    optional(json, field).ok_or_else(|| format!("the field {field} is missing"))
}

#[cfg(test)]
mod tests;
