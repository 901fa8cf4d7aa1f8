//! Fetches the subject token of an external account (workload identity federation). Each exchange uses a fresh token.

use http::Request;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequestBody;
use serde_json::{Value, json};

use super::client::TokenClient;
use super::{optional, parse, read, required};
use crate::objects::clients::env_var;

const CALLER_IDENTITY_URL: &str = "https://sts.{region}.amazonaws.com?Action=GetCallerIdentity&Version=2011-06-15";
const BAD_SOURCE: &str = "credential_source must name a file, a url or the environment aws1. Roost runs no program \
    for a token; make the credential with `gcloud iam workload-identity-pools create-cred-config \
    --credential-source-file`";

pub(super) async fn token(client: &TokenClient, source: &Value, audience: &str) -> Result<String, String> {
    let text = match ["environment_id", "file", "url"].map(|field| optional(source, field)) {
        [Some("aws1"), ..] => return AwsIdentity { client, source }.signed_request(audience).await,
        [None, Some(file), _] => read(file.as_ref()).await?,
        [None, None, Some(url)] => {
            let mut request = Request::get(url);
            for (name, value) in source["headers"].as_object().into_iter().flatten() {
                request = request.header(name, value.as_str().unwrap_or_default());
            }
            client.fetch_text(request, String::new()).await?
        }
        _ => return Err(BAD_SOURCE.to_owned()),
    };
    match optional(&source["format"], "type") {
        None | Some("text") => Ok(text.trim().to_owned()),
        Some("json") => {
            let field = required(&source["format"], "subject_token_field_name")?;
            required(&parse(&text, "the subject's token")?, field).map(str::to_owned)
        }
        Some(_) => Err("the format of credential_source must be text or json".to_owned()),
    }
}

/// An AWS identity, read from environment variables or else from the metadata service that the credential specifies.
struct AwsIdentity<'a> {
    client: &'a TokenClient,
    source: &'a Value,
}

impl AwsIdentity<'_> {
    /// Returns a signed GetCallerIdentity request, which Google sends to AWS to verify the identity.
    async fn signed_request(&self, audience: &str) -> Result<String, String> {
        let region = self.region().await?;
        let key = self.key().await?;
        let url = optional(self.source, "regional_cred_verification_url").unwrap_or(CALLER_IDENTITY_URL);
        let url = url.replace("{region}", &region);
        let request = Request::post(&url).header("x-goog-cloud-target-resource", audience);
        let mut request = request.body(HttpRequestBody::empty()).map_err(|error| format!("{url}: {error}"))?;
        AwsAuthorizer::new(&key, "sts", &region)
            .try_authorize(&mut request, None)
            .map_err(|error| error.to_string())?;
        let host = request.uri().authority().map(|host| host.as_str());
        let mut headers = vec![json!({ "key": "host", "value": host })];
        for (name, value) in request.headers() {
            // Match the capitalization that Google's own clients use.
            let name = if name == http::header::AUTHORIZATION { "Authorization" } else { name.as_str() };
            headers.push(json!({ "key": name, "value": value.to_str().ok() }));
        }
        let signed_request = json!({ "url": url, "method": "POST", "headers": headers }).to_string();
        Ok(form_urlencoded::byte_serialize(signed_request.as_bytes()).collect())
    }

    async fn region(&self) -> Result<String, String> {
        if let Some(region) = env_var("AWS_REGION").or_else(|| env_var("AWS_DEFAULT_REGION")) {
            return Ok(region);
        }
        let zone = self.metadata(required(self.source, "region_url")?).await?;
        Ok(zone.trim().trim_end_matches(char::is_alphabetic).to_owned())
    }

    async fn key(&self) -> Result<AwsCredential, String> {
        if let Some((key_id, secret_key)) = env_var("AWS_ACCESS_KEY_ID").zip(env_var("AWS_SECRET_ACCESS_KEY")) {
            return Ok(AwsCredential { key_id, secret_key, token: env_var("AWS_SESSION_TOKEN") });
        }
        let roles_url = required(self.source, "url")?;
        let role = self.metadata(roles_url).await?;
        let key = parse(&self.metadata(&format!("{roles_url}/{}", role.trim())).await?, "the role's key")?;
        Ok(AwsCredential {
            key_id: required(&key, "AccessKeyId")?.to_owned(),
            secret_key: required(&key, "SecretAccessKey")?.to_owned(),
            token: optional(&key, "Token").map(str::to_owned),
        })
    }

    async fn metadata(&self, url: &str) -> Result<String, String> {
        let mut request = Request::get(url);
        if let Some(session_url) = optional(self.source, "imdsv2_session_token_url") {
            let put = Request::put(session_url).header("x-aws-ec2-metadata-token-ttl-seconds", "60");
            request = request.header("x-aws-ec2-metadata-token", self.client.fetch_text(put, String::new()).await?);
        }
        self.client.fetch_text(request, String::new()).await
    }
}
