//! The object store of Milvus' nodes. Roost only lists and deletes files.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Certificate, ClientOptions, Error, ObjectMeta, ObjectStore, RetryConfig};
use roost_core::config::{ObjectStorage, Secret, StorageKind};

/// Requests that are repeated at once. A later run repeats the others.
const RETRIES: usize = 2;
/// Concurrent deletions, for stores that delete one file with each request.
const CONCURRENT_DELETES: usize = 16;
/// Hosts of Azure begin with the account and this label.
const AZURE_LABEL: &str = "blob";
/// The region of stores that have none.
const REGION: &str = "us-east-1";

/// A store with a root path. Names of files are relative to the root path.
pub(super) struct Store {
    inner: Box<dyn ObjectStore>,
    root: Path,
    /// Whether one request can delete many files.
    in_bulk: bool,
    /// Errors must not show them. S3 quotes the key id in its refusals, and Azure has it in every URL.
    credentials: Vec<Secret>,
}

impl Store {
    pub(super) fn new(inner: Box<dyn ObjectStore>, root: &str) -> Result<Self, String> {
        let root = Path::parse(root).map_err(|error| format!("object_storage.root_path: {error}"))?;
        Ok(Store { inner, root, in_bulk: false, credentials: Vec::new() })
    }

    /// Connects to the configured store. The error contains no secrets.
    pub(super) fn open(settings: &ObjectStorage) -> Result<Self, String> {
        if settings.kind == StorageKind::Local {
            let files = LocalFileSystem::new_with_prefix(settings.root()).map_err(|error| error.to_string())?;
            return Self::new(Box::new(files), "");
        }
        let (provider, options) = (settings.cloud_provider.as_str(), client_options(settings)?);
        let inner: Box<dyn ObjectStore> = match provider {
            "azure" => Box::new(azure(settings, options).build().map_err(|error| error.to_string())?),
            // Its error may quote the credential.
            "gcpnative" => Box::new(
                google(settings, options)
                    .build()
                    .map_err(|_| "object_storage.gcp_credential cannot be used for Google Cloud Storage".to_owned())?,
            ),
            // With an identity of the machine, Google accepts only its own protocol.
            "gcp" if settings.iam => {
                Box::new(google(settings, options).build().map_err(|_| "no identity for Google Cloud Storage")?)
            }
            _ => Box::new(s3(settings, options).build().map_err(|error| error.to_string())?),
        };
        // Google's S3 protocol has no request that deletes several files.
        let in_bulk = !matches!(provider, "azure" | "gcpnative" | "gcp");
        let credentials = vec![settings.secret_access_key.clone(), settings.access_key_id.clone()];
        Ok(Store { in_bulk, credentials, ..Self::new(inner, settings.root().trim_start_matches('/'))? })
    }

    /// Describes a failed request for operators, without credentials.
    pub(super) fn explain(&self, error: &Error) -> String {
        let mut text = error.to_string();
        // The text of a network error omits its cause, such as a refused connection or an unknown certificate.
        let causes = std::iter::successors(std::error::Error::source(error), |&cause| cause.source());
        if let Some(cause) = causes.last().map(ToString::to_string).filter(|cause| !text.contains(cause)) {
            text = format!("{cause}: {text}");
        }
        let credentials = self.credentials.iter().map(Secret::expose).filter(|secret| !secret.is_empty());
        credentials.fold(text, |text, secret| text.replace(secret, "***"))
    }

    /// Connects to the configured store without its root path, as users name the files of an import.
    pub(super) fn open_whole(settings: &ObjectStorage) -> Result<Self, String> {
        if settings.kind == StorageKind::Local {
            return Self::new(Box::new(LocalFileSystem::new()), "");
        }
        Ok(Store { root: Path::default(), ..Self::open(settings)? })
    }

    /// Returns the full name of a file.
    pub(super) fn path(&self, file: &str) -> Result<Path, Error> {
        match self.root.as_ref() {
            "" => Ok(Path::parse(file)?),
            root => Ok(Path::parse(format!("{root}/{file}"))?),
        }
    }

    /// Returns a file's name below the root path.
    pub(super) fn name<'p>(&self, path: &'p Path) -> Option<&'p str> {
        match self.root.as_ref() {
            "" => Some(path.as_ref()),
            root => path.as_ref().strip_prefix(root)?.strip_prefix('/'),
        }
    }

    /// Lists all files in a folder and its subfolders.
    pub(super) fn list(&self, folder: &str) -> BoxStream<'static, Result<ObjectMeta, Error>> {
        match self.path(folder) {
            Ok(folder) => self.inner.list(Some(&folder)),
            Err(error) => stream::once(async { Err(error) }).boxed(),
        }
    }

    /// Lists the names in one folder that begin with the prefix, in order. Names of folders end with a slash.
    pub(super) async fn entries(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let folder = prefix.trim_end_matches(|letter: char| letter != '/');
        let path = self.path(folder)?;
        let found = self.inner.list_with_delimiter(Some(&path)).await?;
        let name = |path: &Path, end: &str| format!("{folder}{}{end}", path.filename().unwrap_or_default());
        let mut names: Vec<String> = found.common_prefixes.iter().map(|inner| name(inner, "/")).collect();
        // Some tools store an empty file under the name of the folder itself.
        names.extend(found.objects.iter().filter(|file| file.location != path).map(|file| name(&file.location, "")));
        names.retain(|name| name.starts_with(prefix));
        names.sort();
        Ok(names)
    }

    /// Deletes files, and returns those that are left with the reasons. Missing files count as deleted.
    pub(super) async fn delete(&self, files: &[Path]) -> Vec<(Path, String)> {
        if self.in_bulk {
            return self.delete_in_bulk(files).await;
        }
        let delete = |path: Path| async move {
            match self.inner.delete(&path).await {
                Ok(()) | Err(Error::NotFound { .. }) => None,
                Err(error) => Some((path, self.explain(&error))),
            }
        };
        let deletions: Vec<_> = files.iter().cloned().map(delete).collect();
        let answers: Vec<_> = stream::iter(deletions).buffer_unordered(CONCURRENT_DELETES).collect().await;
        answers.into_iter().flatten().collect()
    }

    async fn delete_in_bulk(&self, files: &[Path]) -> Vec<(Path, String)> {
        let all: Vec<_> = files.iter().cloned().map(Ok).collect();
        let answers: Vec<_> = self.inner.delete_stream(stream::iter(all).boxed()).collect().await;
        let (mut deleted, mut why) = (BTreeSet::new(), None);
        for answer in answers {
            match answer {
                Ok(path) => _ = deleted.insert(path),
                // It may concern one file or the whole request, so it does not tell which files are left.
                Err(error) => why = why.or_else(|| Some(self.explain(&error))),
            }
        }
        let left = files.iter().filter(|path| !deleted.contains(*path));
        left.map(|path| (path.clone(), why.clone().unwrap_or_default())).collect()
    }
}

fn client_options(settings: &ObjectStorage) -> Result<ClientOptions, String> {
    let wait = Duration::from_millis(settings.request_timeout_ms.max(1).into());
    let options = ClientOptions::new().with_allow_http(!settings.ssl).with_timeout(wait).with_connect_timeout(wait);
    let file = &settings.ssl_ca_cert;
    if file.is_empty() {
        return Ok(options);
    }
    let unusable = |error: &dyn std::fmt::Display| format!("object_storage.ssl_ca_cert: {file}: {error}");
    let text = std::fs::read(file).map_err(|error| unusable(&error))?;
    let certificates = Certificate::from_pem_bundle(&text).map_err(|error| unusable(&error))?;
    Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
}

fn retries(settings: &ObjectStorage) -> RetryConfig {
    let wait = Duration::from_millis(settings.request_timeout_ms.into());
    RetryConfig { max_retries: RETRIES, retry_timeout: 2 * wait, ..RetryConfig::default() }
}

fn scheme(settings: &ObjectStorage) -> &'static str {
    if settings.ssl { "https" } else { "http" }
}

fn s3(settings: &ObjectStorage, options: ClientOptions) -> AmazonS3Builder {
    let (address, bucket) = (settings.address.as_str(), &settings.bucket);
    // These providers have no other form of names.
    let in_host = settings.virtual_host || matches!(settings.cloud_provider.as_str(), "aliyun" | "tencent");
    let endpoint = match in_host {
        true => format!("{}://{bucket}.{address}", scheme(settings)),
        false => format!("{}://{address}", scheme(settings)),
    };
    let region = if settings.region.is_empty() { REGION } else { &settings.region };
    let builder = AmazonS3Builder::new()
        .with_client_options(options)
        .with_retry(retries(settings))
        .with_endpoint(endpoint)
        .with_virtual_hosted_style_request(in_host)
        .with_bucket_name(bucket)
        .with_region(region);
    match (settings.iam, settings.iam_endpoint.as_str()) {
        (false, _) => builder
            .with_access_key_id(settings.access_key_id.expose())
            .with_secret_access_key(settings.secret_access_key.expose()),
        (true, "") => builder,
        (true, endpoint) => builder.with_metadata_endpoint(endpoint),
    }
}

/// The account is the access key id. `address` is either the provider's domain or a server with several accounts.
fn azure(settings: &ObjectStorage, options: ClientOptions) -> MicrosoftAzureBuilder {
    let (account, address) = (settings.access_key_id.expose(), settings.address.as_str());
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let endpoint = match host.starts_with("core.") {
        true => format!("https://{account}.{AZURE_LABEL}.{host}"),
        false => format!("{}://{address}/{account}", scheme(settings)),
    };
    let builder = MicrosoftAzureBuilder::new()
        .with_client_options(options)
        .with_retry(retries(settings))
        .with_endpoint(endpoint)
        .with_account(account)
        .with_container_name(&settings.bucket);
    if settings.iam { builder } else { builder.with_access_key(settings.secret_access_key.expose()) }
}

fn google(settings: &ObjectStorage, options: ClientOptions) -> GoogleCloudStorageBuilder {
    let builder = GoogleCloudStorageBuilder::new()
        .with_client_options(options)
        .with_retry(retries(settings))
        .with_bucket_name(&settings.bucket);
    match settings.gcp_credential.expose() {
        "" => builder,
        credential => builder.with_service_account_key(credential),
    }
}
