//! Builds the client for each provider of object stores. Identities come from the variables that Milvus' nodes read.

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::list::PaginatedListStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use super::google::{self, GoogleTokens};
use super::keys;
use super::transport::StoreTransport;
use crate::config::{CloudProvider, ObjectStorage, Secret};

/// Requests that are repeated at once. A later run repeats the others.
const RETRIES: usize = 2;
/// The region of stores that have none.
pub(super) const USUAL_REGION: &str = "us-east-1";
/// Amazon's address for all regions. It only redirects to the others.
const AMAZON: &str = "s3.amazonaws.com";
const GOOGLE: &str = "storage.googleapis.com";

const CONTAINER_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const CONTAINER_TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
/// The library would also take the address and the bucket from variables, so it gets only these.
const AWS_IDENTITY: [(&str, AmazonS3ConfigKey); 11] = [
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
const AZURE_IDENTITY: [(&str, AzureConfigKey); 5] = [
    ("AZURE_CLIENT_ID", AzureConfigKey::ClientId),
    ("AZURE_TENANT_ID", AzureConfigKey::AuthorityId),
    ("AZURE_FEDERATED_TOKEN_FILE", AzureConfigKey::FederatedTokenFile),
    ("AZURE_AUTHORITY_HOST", AzureConfigKey::AuthorityHost),
    ("IDENTITY_ENDPOINT", AzureConfigKey::MsiEndpoint),
];

/// Returns a variable of the environment. An empty one counts as missing.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Whether the store is reached with Amazon's protocol. With an identity, Google accepts only its own.
pub(super) fn speaks_s3(settings: &ObjectStorage) -> bool {
    match settings.provider() {
        Some(CloudProvider::Azure | CloudProvider::GcpNative) => false,
        Some(CloudProvider::Gcp) => !settings.iam,
        _ => true,
    }
}

/// One client, as both of the library's traits.
pub(super) struct StoreClient {
    pub objects: Arc<dyn ObjectStore>,
    pub pages: Arc<dyn PaginatedListStore>,
}

impl StoreClient {
    fn of(client: impl ObjectStore + PaginatedListStore) -> Self {
        let client = Arc::new(client);
        StoreClient { objects: client.clone(), pages: client }
    }
}

/// Makes no request. The error contains no secrets.
pub(super) fn client(settings: &ObjectStorage, transport: StoreTransport) -> Result<StoreClient, String> {
    if speaks_s3(settings) {
        return Ok(StoreClient::of(s3(settings, transport)?.build().map_err(|error| error.to_string())?));
    }
    if settings.provider() == Some(CloudProvider::Azure) {
        return Ok(StoreClient::of(azure(settings, transport)?.build().map_err(|error| error.to_string())?));
    }
    Ok(StoreClient::of(google(settings, transport)?.build().map_err(|error| error.to_string())?))
}

/// Returns a client of S3 that writes with checksums and deletes one file with each request. Some stores demand that,
/// and others refuse the checksums.
pub(super) fn fallback(settings: &ObjectStorage, transport: StoreTransport) -> Result<Arc<dyn ObjectStore>, String> {
    let builder = s3(settings, transport)?.with_checksum_algorithm(Checksum::SHA256).with_disable_bulk_delete(true);
    Ok(Arc::new(builder.build().map_err(|error| error.to_string())?))
}

/// Returns what errors must not show. S3 quotes the key id in its refusals, and Azure has it in every URL.
pub(super) fn secrets(settings: &ObjectStorage) -> Vec<Secret> {
    let variables = ["AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_ACCESS_KEY_ID"];
    let mut secrets = settings.recent_secrets();
    secrets.extend(variables.into_iter().filter_map(variable).map(Secret::new));
    secrets
}

pub(super) fn options(settings: &ObjectStorage) -> ClientOptions {
    ClientOptions::new().with_allow_http(!settings.ssl).with_connect_timeout(settings.request_timeout())
}

fn retries(settings: &ObjectStorage) -> RetryConfig {
    RetryConfig { max_retries: RETRIES, retry_timeout: 2 * settings.request_timeout(), ..RetryConfig::default() }
}

fn scheme(settings: &ObjectStorage) -> &'static str {
    if settings.ssl { "https" } else { "http" }
}

fn host(settings: &ObjectStorage) -> &str {
    let address = settings.address.as_str();
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Returns the region of the settings, or else that of the environment.
pub(super) fn region(settings: &ObjectStorage) -> String {
    let own = Some(settings.region.clone()).filter(|region| !region.is_empty());
    let found = own.or_else(|| variable("AWS_REGION")).or_else(|| variable("AWS_DEFAULT_REGION"));
    found.unwrap_or_else(|| USUAL_REGION.to_owned())
}

/// Returns the URL of a bucket of S3.
pub(super) fn bucket_url(settings: &ObjectStorage) -> String {
    use CloudProvider::{Aliyun, Huawei, Tencent};
    let mut address = settings.address.as_str().to_owned();
    if host(settings) == AMAZON && !settings.region.is_empty() {
        address = address.replace(AMAZON, &format!("s3.{}.amazonaws.com", settings.region));
    }
    // These providers have no other form of names.
    if settings.virtual_host || matches!(settings.provider(), Some(Aliyun | Tencent | Huawei)) {
        return format!("{}://{}.{address}", scheme(settings), settings.bucket);
    }
    format!("{}://{address}/{}", scheme(settings), settings.bucket)
}

pub(super) fn s3(settings: &ObjectStorage, transport: StoreTransport) -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::new()
        .with_http_connector(transport)
        .with_client_options(options(settings))
        .with_retry(retries(settings))
        .with_endpoint(bucket_url(settings))
        // Only means that the library does not append the bucket to the URL.
        .with_virtual_hosted_style_request(true)
        .with_bucket_name(&settings.bucket)
        // Google's form of S3 deletes one file with each request.
        .with_disable_bulk_delete(settings.provider() == Some(CloudProvider::Gcp))
        .with_region(region(settings));
    if !settings.iam {
        return Ok(builder.with_credentials(keys::of_s3(settings)));
    }
    // The library would silently take the machine's identity instead.
    if variable(CONTAINER_URI).is_some() && variable(CONTAINER_TOKEN).is_none() {
        return Err(format!("object_storage.iam: {CONTAINER_URI} needs {CONTAINER_TOKEN}"));
    }
    for (key, value) in AWS_IDENTITY.into_iter().filter_map(|(name, key)| Some((key, variable(name)?))) {
        builder = builder.with_config(key, value);
    }
    if !settings.iam_endpoint.is_empty() {
        builder = builder.with_metadata_endpoint(&settings.iam_endpoint);
    }
    Ok(builder)
}

/// The account is the access key id. `address` is either the provider's domain or a server with several accounts.
fn azure(settings: &ObjectStorage, transport: StoreTransport) -> Result<MicrosoftAzureBuilder, String> {
    let account = settings.access_key_id.expose();
    let endpoint = match host(settings) {
        domain if domain.starts_with("core.") => format!("https://{account}.blob.{domain}"),
        _ => format!("{}://{}/{account}", scheme(settings), settings.address),
    };
    let mut builder = MicrosoftAzureBuilder::new()
        .with_http_connector(transport)
        .with_client_options(options(settings))
        .with_retry(retries(settings))
        .with_endpoint(endpoint)
        .with_account(account)
        .with_container_name(&settings.bucket);
    if !settings.iam {
        return match variable("AZURE_STORAGE_CONNECTION_STRING") {
            Some(connection) => with_connection_string(builder, &connection),
            None => Ok(builder.with_credentials(keys::of_azure(settings))),
        };
    }
    for (key, value) in AZURE_IDENTITY.into_iter().filter_map(|(name, key)| Some((key, variable(name)?))) {
        // Kubernetes ends the authority with a slash, and the library adds its own.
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

fn google(settings: &ObjectStorage, transport: StoreTransport) -> Result<GoogleCloudStorageBuilder, String> {
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_http_connector(transport.clone())
        .with_client_options(options(settings))
        .with_retry(retries(settings))
        .with_disable_bulk_delete(true)
        .with_bucket_name(&settings.bucket);
    let credential = settings.keys().gcp_credential;
    if host(settings) != GOOGLE && settings.address != ObjectStorage::default().address {
        builder = builder.with_base_url(&format!("{}://{}", scheme(settings), settings.address));
    } else if let Some(url) = google::base_url(&credential) {
        builder = builder.with_base_url(&url);
    }
    match (credential.expose(), settings.iam.then(google::default_file).flatten()) {
        ("", _) if !settings.iam => Err("gcpnative needs object_storage.gcp_credential or object_storage.iam".into()),
        // The library asks for the machine's identity.
        ("", None) => Ok(builder),
        (_, file) => Ok(builder.with_credentials(Arc::new(GoogleTokens::new(settings, file, transport)?))),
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
            let settings = ObjectStorage {
                cloud_provider: provider.into(),
                address: address.parse().unwrap(),
                region: region.into(),
                ..ObjectStorage::default()
            };
            assert_eq!(bucket_url(&settings), url);
        }
    }
}
