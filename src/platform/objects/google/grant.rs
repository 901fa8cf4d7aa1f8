//! Obtains an OAuth access token for each type of Google credential.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use object_store::gcp::GoogleCloudStorageBuilder;
use roost_config::Secret;
use serde_json::{Value, json};

use super::client::TokenClient;
use super::{optional, required, subject};

const STORAGE_SCOPE: &str = "https://www.googleapis.com/auth/devstorage.read_write";
/// The scope that is required to impersonate a service account.
const PLATFORM_SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
const OAUTH_TOKEN_URL: &str = "https://oauth2.googleapis.com/token";
const EXCHANGE_URL: &str = "https://sts.googleapis.com/v1/token";
const IMPERSONATION_URL_FIELD: &str = "service_account_impersonation_url";
const DEFAULT_LIFETIME_S: u64 = 3600;

pub(super) struct AccessToken {
    pub bearer: Secret,
    pub lifetime: Duration,
}

impl AccessToken {
    fn new(bearer: &str, lifetime_s: u64) -> Self {
        AccessToken { bearer: Secret::new(bearer), lifetime: Duration::from_secs(lifetime_s.min(DEFAULT_LIFETIME_S)) }
    }
}

pub(super) async fn fetch_storage_token(client: &TokenClient, credential: &Value) -> Result<AccessToken, String> {
    fetch_token(client, credential, STORAGE_SCOPE).await
}

async fn fetch_token(client: &TokenClient, credential: &Value, scope: &str) -> Result<AccessToken, String> {
    match optional(credential, "type") {
        None | Some("service_account") => self_signed_token(client, credential).await,
        Some("authorized_user") => {
            let mut form = refresh_form(credential)?;
            for field in ["client_id", "client_secret"] {
                form.push((field, required(credential, field)?));
            }
            post_form(client, Request::post(optional(credential, "token_uri").unwrap_or(OAUTH_TOKEN_URL)), &form).await
        }
        Some("external_account_authorized_user") => {
            let request = post_with_client_auth(required(credential, "token_url")?, credential);
            post_form(client, request, &refresh_form(credential)?).await
        }
        Some("external_account") if optional(credential, IMPERSONATION_URL_FIELD).is_none() => {
            exchange(client, credential, scope).await
        }
        Some("external_account") => {
            let source_token = exchange(client, credential, PLATFORM_SCOPE).await?;
            impersonate(client, credential, source_token, scope).await
        }
        Some("impersonated_service_account") => {
            let source_token = Box::pin(fetch_token(client, &credential["source_credentials"], PLATFORM_SCOPE)).await?;
            impersonate(client, credential, source_token, scope).await
        }
        Some(other) => Err(format!("Roost does not know the type {other:?}")),
    }
}

/// `object_store` signs a service account's token locally, without any request.
async fn self_signed_token(client: &TokenClient, key: &Value) -> Result<AccessToken, String> {
    // Discard the original errors, because they may quote the private key.
    let unusable = |_| "a service account needs a valid private_key, private_key_id and client_email";
    let builder = GoogleCloudStorageBuilder::new().with_http_connector(client.transport.clone());
    let store =
        builder.with_bucket_name("unused").with_service_account_key(key.to_string()).build().map_err(unusable)?;
    let token = store.credentials().get_credential().await.map_err(unusable)?;
    Ok(AccessToken::new(&token.bearer, DEFAULT_LIFETIME_S))
}

fn refresh_form(user: &Value) -> Result<Vec<(&str, &str)>, String> {
    Ok(vec![("grant_type", "refresh_token"), ("refresh_token", required(user, "refresh_token")?)])
}

/// Exchanges an external identity provider's token for a Google access token (RFC 8693).
async fn exchange(client: &TokenClient, account: &Value, scope: &str) -> Result<AccessToken, String> {
    let audience = required(account, "audience")?;
    let subject = subject::token(client, &account["credential_source"], audience).await?;
    let mut form = vec![
        ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
        ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
        ("audience", audience),
        ("scope", scope),
        ("subject_token_type", required(account, "subject_token_type")?),
        ("subject_token", &subject),
    ];
    let project = optional(account, "workforce_pool_user_project").filter(|_| optional(account, "client_id").is_none());
    let options = project.map(|project| json!({ "userProject": project }).to_string());
    form.extend(options.as_deref().map(|options| ("options", options)));
    post_form(client, post_with_client_auth(optional(account, "token_url").unwrap_or(EXCHANGE_URL), account), &form)
        .await
}

/// Starts a POST request, with basic auth if the account has an OAuth client id and secret.
fn post_with_client_auth(url: &str, account: &Value) -> Builder {
    let request = Request::post(url);
    let Some((id, secret)) = optional(account, "client_id").zip(optional(account, "client_secret")) else {
        return request;
    };
    request.header(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(format!("{id}:{secret}"))))
}

async fn post_form(client: &TokenClient, request: Builder, form: &[(&str, &str)]) -> Result<AccessToken, String> {
    let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
    let response = client.fetch_json(request.header(CONTENT_TYPE, "application/x-www-form-urlencoded"), body).await?;
    Ok(AccessToken::new(
        required(&response, "access_token")?,
        response["expires_in"].as_u64().unwrap_or(DEFAULT_LIFETIME_S),
    ))
}

async fn impersonate(
    client: &TokenClient,
    account: &Value,
    source_token: AccessToken,
    scope: &str,
) -> Result<AccessToken, String> {
    let lifetime_s = account["service_account_impersonation"]["token_lifetime_seconds"].as_u64();
    let lifetime_s = lifetime_s.filter(|seconds| *seconds > 0).unwrap_or(DEFAULT_LIFETIME_S);
    let delegates = account["delegates"].as_array().cloned().unwrap_or_default();
    let body = json!({ "scope": [scope], "lifetime": format!("{lifetime_s}s"), "delegates": delegates });
    let request = Request::post(required(account, IMPERSONATION_URL_FIELD)?)
        .header(AUTHORIZATION, format!("Bearer {}", source_token.bearer.expose()))
        .header(CONTENT_TYPE, "application/json");
    let response = client.fetch_json(request, body.to_string()).await?;
    let expiry = chrono::DateTime::parse_from_rfc3339(required(&response, "expireTime")?);
    let expiry_s = u64::try_from(expiry.map_err(|_| "expireTime is not a valid timestamp")?.timestamp()).unwrap_or(0);
    let now_s = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    Ok(AccessToken::new(required(&response, "accessToken")?, expiry_s.saturating_sub(now_s).min(lifetime_s)))
}
