//! Gets an access token for each type of Google's credentials.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use object_store::gcp::GoogleCloudStorageBuilder;
use serde_json::{Value, json};

use super::client::TokenClient;
use super::{optional, required, subject};
use crate::config::Secret;

const STORAGE_SCOPE: &str = "https://www.googleapis.com/auth/devstorage.read_write";
/// An account needs it to act as another.
const PLATFORM_SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
const USERS_TOKEN_URL: &str = "https://oauth2.googleapis.com/token";
const EXCHANGE_URL: &str = "https://sts.googleapis.com/v1/token";
const IMPERSONATION_URL: &str = "service_account_impersonation_url";
const USUAL_LIFETIME_S: u64 = 3600;

pub(super) struct AccessToken {
    pub bearer: Secret,
    pub lifetime: Duration,
}

impl AccessToken {
    fn new(bearer: &str, lifetime_s: u64) -> Self {
        AccessToken { bearer: Secret::new(bearer), lifetime: Duration::from_secs(lifetime_s.min(USUAL_LIFETIME_S)) }
    }
}

pub(super) async fn for_storage(client: &TokenClient, credential: &Value) -> Result<AccessToken, String> {
    for_scope(client, credential, STORAGE_SCOPE).await
}

async fn for_scope(client: &TokenClient, credential: &Value, scope: &str) -> Result<AccessToken, String> {
    match optional(credential, "type") {
        None | Some("service_account") => self_signed(client, credential).await,
        Some("authorized_user") => {
            let mut form = refresh_form(credential)?;
            for field in ["client_id", "client_secret"] {
                form.push((field, required(credential, field)?));
            }
            post_form(client, Request::post(optional(credential, "token_uri").unwrap_or(USERS_TOKEN_URL)), &form).await
        }
        Some("external_account_authorized_user") => {
            let request = as_client(required(credential, "token_url")?, credential);
            post_form(client, request, &refresh_form(credential)?).await
        }
        Some("external_account") if optional(credential, IMPERSONATION_URL).is_none() => {
            exchange(client, credential, scope).await
        }
        Some("external_account") => {
            let own = exchange(client, credential, PLATFORM_SCOPE).await?;
            impersonate(client, credential, own, scope).await
        }
        Some("impersonated_service_account") => {
            let own = Box::pin(for_scope(client, &credential["source_credentials"], PLATFORM_SCOPE)).await?;
            impersonate(client, credential, own, scope).await
        }
        Some(other) => Err(format!("Roost does not know the type {other:?}")),
    }
}

/// The library signs the token of a service account without any request.
async fn self_signed(client: &TokenClient, key: &Value) -> Result<AccessToken, String> {
    // Its errors may quote the key.
    let unusable = |_| "a service account needs a valid private_key, private_key_id and client_email";
    let builder = GoogleCloudStorageBuilder::new().with_http_connector(client.transport.clone());
    let store =
        builder.with_bucket_name("unused").with_service_account_key(key.to_string()).build().map_err(unusable)?;
    let token = store.credentials().get_credential().await.map_err(unusable)?;
    Ok(AccessToken::new(&token.bearer, USUAL_LIFETIME_S))
}

fn refresh_form(user: &Value) -> Result<Vec<(&str, &str)>, String> {
    Ok(vec![("grant_type", "refresh_token"), ("refresh_token", required(user, "refresh_token")?)])
}

/// Trades another system's token for one of Google (RFC 8693).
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
    post_form(client, as_client(optional(account, "token_url").unwrap_or(EXCHANGE_URL), account), &form).await
}

/// Begins a request with the login of the account's OAuth client, if it has one.
fn as_client(url: &str, account: &Value) -> Builder {
    let request = Request::post(url);
    let Some((id, secret)) = optional(account, "client_id").zip(optional(account, "client_secret")) else {
        return request;
    };
    request.header(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(format!("{id}:{secret}"))))
}

async fn post_form(client: &TokenClient, request: Builder, form: &[(&str, &str)]) -> Result<AccessToken, String> {
    let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
    let answer = client.json(request.header(CONTENT_TYPE, "application/x-www-form-urlencoded"), body).await?;
    Ok(AccessToken::new(required(&answer, "access_token")?, answer["expires_in"].as_u64().unwrap_or(USUAL_LIFETIME_S)))
}

async fn impersonate(
    client: &TokenClient,
    account: &Value,
    own: AccessToken,
    scope: &str,
) -> Result<AccessToken, String> {
    let asked_s = account["service_account_impersonation"]["token_lifetime_seconds"].as_u64();
    let asked_s = asked_s.filter(|seconds| *seconds > 0).unwrap_or(USUAL_LIFETIME_S);
    let delegates = account["delegates"].as_array().cloned().unwrap_or_default();
    let body = json!({ "scope": [scope], "lifetime": format!("{asked_s}s"), "delegates": delegates });
    let request = Request::post(required(account, IMPERSONATION_URL)?)
        .header(AUTHORIZATION, format!("Bearer {}", own.bearer.expose()))
        .header(CONTENT_TYPE, "application/json");
    let answer = client.json(request, body.to_string()).await?;
    let end = chrono::DateTime::parse_from_rfc3339(required(&answer, "expireTime")?);
    let end_s = u64::try_from(end.map_err(|_| "expireTime is no time")?.timestamp()).unwrap_or(0);
    let now_s = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    Ok(AccessToken::new(required(&answer, "accessToken")?, end_s.saturating_sub(now_s).min(asked_s)))
}
