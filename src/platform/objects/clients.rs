//! Builds the `object_store` client for each cloud provider. IAM credentials come from the same environment variables
//! that Milvus nodes read.

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::list::PaginatedListStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use roost_config::{CloudProvider, ObjectStoreConfig, Secret};

use super::google::{self, GoogleTokenProvider};
use super::keys;
use super::transport::StoreTransport;

/// The number of immediate retries. A request that still fails is left to the caller's next run.
const RETRIES: usize = 2;
/// Used for stores that have no regions.
pub(super) const DEFAULT_REGION: &str = "us-east-1";
/// The global S3 endpoint, which only redirects to the regional endpoints.
const AWS_GLOBAL_HOST: &str = "s3.amazonaws.com";
const GCS_HOST: &str = "storage.googleapis.com";

const CONTAINER_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const CONTAINER_TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
/// An allowlist, because `object_store` would also take the endpoint and the bucket from the full environment.
const AWS_CREDENTIAL_VARS: [(&str, AmazonS3ConfigKey); 11] = [
    ("AWS_ACCESS_KEY_ID", AmazonS3ConfigKey::AccessKeyId),
    ("AWS_SECRET_ACCESS_KEY", AmazonS3ConfigKey::SecretAccessKey),
    ("AWS_SESSION_TOKEN", AmazonS3ConfigKey::Token),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", AmazonS3ConfigKey::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", AmazonS3ConfigKey::StsEndpoint),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    (CONTAINER_URI, AmazonS3ConfigKey::ContainerCredentialsFullUri),
    (CONTAINER_TOKEN, AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", AmazonS3ConfigKey::MetadataEndpoint),
];
const AZURE_CREDENTIAL_VARS: [(&str, AzureConfigKey); 5] = [
    ("AZURE_CLIENT_ID", AzureConfigKey::ClientId),
    ("AZURE_TENANT_ID", AzureConfigKey::AuthorityId),
    ("AZURE_FEDERATED_TOKEN_FILE", AzureConfigKey::FederatedTokenFile),
    ("AZURE_AUTHORITY_HOST", AzureConfigKey::AuthorityHost),
    ("IDENTITY_ENDPOINT", AzureConfigKey::MsiEndpoint),
];

/// An empty variable counts as unset.
pub(super) fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Whether the store is accessed through the S3 API. With IAM, GCS accepts only its native API.
pub(super) fn uses_s3_api(settings: &ObjectStoreConfig) -> bool {
    match settings.provider() {
        Some(CloudProvider::Azure | CloudProvider::GcpNative) => false,
        Some(CloudProvider::Gcp) => !settings.iam,
        _ => true,
    }
}

/// The same client behind two `object_store` traits.
pub(super) struct StoreClient {
    pub objects: Arc<dyn ObjectStore>,
    pub pages: Arc<dyn PaginatedListStore>,
}

impl StoreClient {
    fn new(client: impl ObjectStore + PaginatedListStore) -> Self {
        let client = Arc::new(client);
        StoreClient { objects: client.clone(), pages: client }
    }
}

/// Sends no request. The error contains no secrets.
pub(super) fn build_client(settings: &ObjectStoreConfig, transport: StoreTransport) -> Result<StoreClient, String> {
    if uses_s3_api(settings) {
        return Ok(StoreClient::new(s3_builder(settings, transport)?.build().map_err(|error| error.to_string())?));
    }
    if settings.provider() == Some(CloudProvider::Azure) {
        return Ok(StoreClient::new(azure_builder(settings, transport)?.build().map_err(|error| error.to_string())?));
    }
    Ok(StoreClient::new(gcs_builder(settings, transport)?.build().map_err(|error| error.to_string())?))
}

/// Builds an S3 client that sends checksums and does not use bulk deletes. Some stores require this, while others
/// reject the checksums.
pub(super) fn build_fallback(
    settings: &ObjectStoreConfig,
    transport: StoreTransport,
) -> Result<Arc<dyn ObjectStore>, String> {
    let builder =
        s3_builder(settings, transport)?.with_checksum_algorithm(Checksum::SHA256).with_disable_bulk_delete(true);
    Ok(Arc::new(builder.build().map_err(|error| error.to_string())?))
}

/// Returns the values to redact from errors. S3 quotes the key id in its errors, and Azure has it in every URL.
pub(super) fn secrets(settings: &ObjectStoreConfig) -> Vec<Secret> {
    let variables = ["AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_ACCESS_KEY_ID"];
    let mut secrets = settings.recent_secrets();
    secrets.extend(variables.into_iter().filter_map(env_var).map(Secret::new));
    secrets
}

pub(super) fn options(settings: &ObjectStoreConfig) -> ClientOptions {
    ClientOptions::new().with_allow_http(!settings.ssl).with_connect_timeout(settings.request_timeout())
}

fn retry_config(settings: &ObjectStoreConfig) -> RetryConfig {
    RetryConfig { max_retries: RETRIES, retry_timeout: 2 * settings.request_timeout(), ..RetryConfig::default() }
}

fn scheme(settings: &ObjectStoreConfig) -> &'static str {
    if settings.ssl { "https" } else { "http" }
}

fn host(settings: &ObjectStoreConfig) -> &str {
    let address = settings.address.as_str();
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Returns the configured region, falling back to the environment and then to the default.
pub(super) fn region(settings: &ObjectStoreConfig) -> String {
    let configured = Some(settings.region.clone()).filter(|region| !region.is_empty());
    let region = configured.or_else(|| env_var("AWS_REGION")).or_else(|| env_var("AWS_DEFAULT_REGION"));
    region.unwrap_or_else(|| DEFAULT_REGION.to_owned())
}

/// Returns the URL of an S3 bucket.
pub(super) fn bucket_url(settings: &ObjectStoreConfig) -> String {
    use CloudProvider::{Aliyun, Huawei, Tencent};
    let mut address = settings.address.as_str().to_owned();
    if host(settings) == AWS_GLOBAL_HOST && !settings.region.is_empty() {
        address = address.replace(AWS_GLOBAL_HOST, &format!("s3.{}.amazonaws.com", settings.region));
    }
    // These providers support only virtual-hosted-style URLs.
    if settings.virtual_host || matches!(settings.provider(), Some(Aliyun | Tencent | Huawei)) {
        return format!("{}://{}.{address}", scheme(settings), settings.bucket);
    }
    format!("{}://{address}/{}", scheme(settings), settings.bucket)
}

pub(super) fn s3_builder(settings: &ObjectStoreConfig, transport: StoreTransport) -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::new()
        .with_http_connector(transport)
        .with_client_options(options(settings))
        .with_retry(retry_config(settings))
        .with_endpoint(bucket_url(settings))
        // This only stops `object_store` from appending the bucket to the URL.
        .with_virtual_hosted_style_request(true)
        .with_bucket_name(&settings.bucket)
        // The S3-compatible API of GCS has no bulk delete.
        .with_disable_bulk_delete(settings.provider() == Some(CloudProvider::Gcp))
        .with_region(region(settings));
    if !settings.iam {
        return Ok(builder.with_credentials(keys::s3_provider(settings)));
    }
    // `object_store` would silently fall back to the instance's credentials.
    if env_var(CONTAINER_URI).is_some() && env_var(CONTAINER_TOKEN).is_none() {
        return Err(format!("object_storage.iam: {CONTAINER_URI} needs {CONTAINER_TOKEN}"));
    }
    for (key, value) in AWS_CREDENTIAL_VARS.into_iter().filter_map(|(name, key)| Some((key, env_var(name)?))) {
        builder = builder.with_config(key, value);
    }
    if !settings.iam_endpoint.is_empty() {
        builder = builder.with_metadata_endpoint(&settings.iam_endpoint);
    }
    Ok(builder)
}

/// The account is the access key id. `address` is either the provider's domain or a server with several accounts.
fn azure_builder(settings: &ObjectStoreConfig, transport: StoreTransport) -> Result<MicrosoftAzureBuilder, String> {
    let account = settings.access_key_id.expose();
    let endpoint = match host(settings) {
        domain if domain.starts_with("core.") => format!("https://{account}.blob.{domain}"),
        _ => format!("{}://{}/{account}", scheme(settings), settings.address),
    };
    let mut builder = MicrosoftAzureBuilder::new()
        .with_http_connector(transport)
        .with_client_options(options(settings))
        .with_retry(retry_config(settings))
        .with_endpoint(endpoint)
        .with_account(account)
        .with_container_name(&settings.bucket);
    if !settings.iam {
        return match env_var("AZURE_STORAGE_CONNECTION_STRING") {
            Some(connection) => with_connection_string(builder, &connection),
            None => Ok(builder.with_credentials(keys::azure_provider(settings))),
        };
    }
    for (key, value) in AZURE_CREDENTIAL_VARS.into_iter().filter_map(|(name, key)| Some((key, env_var(name)?))) {
        // Kubernetes sets AZURE_AUTHORITY_HOST with a trailing slash, and `object_store` adds another.
        builder = builder.with_config(key, value.trim_end_matches('/'));
    }
    Ok(builder)
}

/// As in Milvus, a connection string replaces the account, the key and the address of the settings.
fn with_connection_string(builder: MicrosoftAzureBuilder, text: &str) -> Result<MicrosoftAzureBuilder, String> {
    let part = |name: &str| text.split(';').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    let (Some(account), Some(key)) = (part("AccountName"), part("AccountKey")) else {
        return Err("AZURE_STORAGE_CONNECTION_STRING needs an AccountName and an AccountKey".to_owned());
    };
    let scheme = part("DefaultEndpointsProtocol").unwrap_or("https");
    let domain = part("EndpointSuffix").unwrap_or("core.windows.net");
    let endpoint = part("BlobEndpoint").map_or_else(|| format!("{scheme}://{account}.blob.{domain}"), str::to_owned);
    Ok(builder.with_account(account).with_access_key(key).with_endpoint(endpoint))
}

fn gcs_builder(settings: &ObjectStoreConfig, transport: StoreTransport) -> Result<GoogleCloudStorageBuilder, String> {
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_http_connector(transport.clone())
        .with_client_options(options(settings))
        .with_retry(retry_config(settings))
        .with_disable_bulk_delete(true)
        .with_bucket_name(&settings.bucket);
    let credential = settings.keys().gcp_credential;
    if host(settings) != GCS_HOST && settings.address != ObjectStoreConfig::default().address {
        builder = builder.with_base_url(&format!("{}://{}", scheme(settings), settings.address));
    } else if let Some(url) = google::base_url(&credential) {
        builder = builder.with_base_url(&url);
    }
    match (credential.expose(), settings.iam.then(google::default_file).flatten()) {
        ("", _) if !settings.iam => Err("gcpnative needs object_storage.gcp_credential or object_storage.iam".into()),
        // `object_store` fetches the instance's credentials itself.
        ("", None) => Ok(builder),
        (_, file) => Ok(builder.with_credentials(Arc::new(GoogleTokenProvider::new(settings, file, transport)?))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_is_where_milvus_looks_for_it() {
        for (provider, address, region, url) in [
            ("aws", "minio:9000", "eu-west-1", "http://minio:9000/a-bucket"),
            ("aws", "s3.amazonaws.com:80", "", "http://s3.amazonaws.com:80/a-bucket"),
            ("aws", "s3.amazonaws.com:80", "eu-west-1", "http://s3.eu-west-1.amazonaws.com:80/a-bucket"),
            ("aws", "oss-cn-hangzhou.aliyuncs.com:80", "", "http://a-bucket.oss-cn-hangzhou.aliyuncs.com:80"),
            ("huawei", "obs.example:80", "", "http://a-bucket.obs.example:80"),
            ("tencent", "cos.example:80", "", "http://a-bucket.cos.example:80"),
        ] {
            let settings = ObjectStoreConfig {
                cloud_provider: provider.into(),
                address: address.parse().unwrap(),
                region: region.into(),
                ..ObjectStoreConfig::default()
            };
            assert_eq!(bucket_url(&settings), url);
        }
    }
}
