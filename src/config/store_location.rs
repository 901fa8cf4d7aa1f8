//! The places that `object_storage.snapshot_locations` and the callers of snapshot exports name, in Milvus' forms:
//! `s3://bucket/key` in the cluster's own store, and `minio://host/bucket/key` at any endpoint.

use std::collections::BTreeMap;

use object_store::path::Path;
use serde_json::{Value, json};

use super::{CloudProvider, ObjectStoreConfig, Secret, StorageKind};

/// Leaves room for the names inside a bundle, because a key of S3 has at most 1,024 bytes.
const URI_BYTES_MAX: usize = 768;
const SPEC_BYTES_MAX: usize = 16 << 10;
/// After `s3://`, a host in one of these domains is an endpoint, not a bucket.
const CLOUD_DOMAINS: [&str; 6] =
    [".amazonaws.com", ".amazonaws.com.cn", ".googleapis.com", ".aliyuncs.com", ".myqcloud.com", ".myhuaweicloud.com"];
const SPEC_KEYS: [&str; 8] = [
    "access_key_id",
    "access_key_value",
    "credential_json",
    "use_iam",
    "cloud_provider",
    "region",
    "use_ssl",
    "use_virtual_host",
];
/// Milvus accepts these too. Roost lets no caller choose a file or a further host to read, and needs no token for the
/// source, because the leader reads it with its own keys.
const IGNORED_SPEC_KEYS: [&str; 4] = ["iam_endpoint", "ssl_ca_cert", "storage_type", "source_sas_token"];
const AWS_DOMAINS: [&str; 2] = [".amazonaws.com", ".amazonaws.com.cn"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreLocation {
    scheme: String,
    /// `None`: the cluster's own store.
    endpoint: Option<String>,
    /// Empty for a directory.
    pub bucket: String,
    pub key: Path,
}

impl StoreLocation {
    /// An error continues a sentence about the text. It does not quote it, because a wrong one may have a password.
    pub fn parse(text: &str, own: &ObjectStoreConfig) -> Result<Self, String> {
        if text.len() > URI_BYTES_MAX || text.contains(['@', '?', '#', '\\']) {
            return Err(format!("must have at most {URI_BYTES_MAX} bytes, and no credentials, query or fragment"));
        }
        let bad_path = |_| "must not contain path traversal, empty parts or control characters".to_owned();
        let Some((scheme, rest)) = text.split_once("://") else {
            if own.kind != StorageKind::Local || !text.starts_with('/') {
                return Err("must be a complete URI such as s3://bucket/path, or begin with / for a local store".into());
            }
            let key = Path::parse(text).map_err(bad_path)?;
            return Ok(StoreLocation { scheme: String::new(), endpoint: None, bucket: String::new(), key });
        };
        let scheme = scheme.to_lowercase();
        let (host, path) = split_first(rest);
        let provider = own.provider().filter(|_| own.kind != StorageKind::Local);
        let (endpoint, (bucket, key)) = match (scheme.as_str(), provider) {
            ("minio" | "http" | "https" | "az" | "azure", _) => (Some(host), split_first(path)),
            ("s3", _) if CLOUD_DOMAINS.iter().any(|domain| host.ends_with(domain)) => (Some(host), split_first(path)),
            ("s3", None | Some(CloudProvider::Azure | CloudProvider::GcpNative)) => {
                (Some("s3.amazonaws.com"), (host, path))
            }
            ("s3", _) | ("gs" | "gcs", Some(CloudProvider::Gcp | CloudProvider::GcpNative)) => (None, (host, path)),
            ("gs" | "gcs", _) => (Some("storage.googleapis.com"), (host, path)),
            _ => return Err("must have the scheme s3, minio, http, https, gs, gcs, az or azure".into()),
        };
        if !is_name(bucket, "-._") || !is_name(host, "-._:[]") {
            return Err("must name a valid host and bucket".into());
        }
        let endpoint = endpoint.map(normalize_host).filter(|host| provider.is_none() || *host != own_host(own));
        Ok(StoreLocation {
            scheme,
            endpoint,
            bucket: bucket.to_owned(),
            key: Path::from_url_path(key).map_err(bad_path)?,
        })
    }

    /// Returns the URI of a key in the cluster's own bucket, or of a relative path in a local store. Any other text
    /// stays as it is.
    pub fn complete_uri(text: &str, own: &ObjectStoreConfig) -> String {
        let bucket = &own.bucket;
        let key = text.trim_start_matches('/');
        match own.provider() {
            _ if text.contains("://") => text.to_owned(),
            _ if own.kind == StorageKind::Local => std::path::Path::new(own.root()).join(text).display().to_string(),
            Some(CloudProvider::Azure) => format!("azure://{}/{bucket}/{key}", own_host(own)),
            Some(CloudProvider::GcpNative) => format!("gs://{bucket}/{key}"),
            _ => format!("s3://{bucket}/{key}"),
        }
    }

    /// Whether the location lies in an entry of `snapshot_locations`, or is a bundle in the cluster's own bucket.
    pub fn is_allowed(&self, own: &ObjectStoreConfig) -> bool {
        self.entry(own).is_some() || (self.is_in_own_bucket(own) && self.is_named_by_export())
    }

    fn is_in_own_bucket(&self, own: &ObjectStoreConfig) -> bool {
        if own.kind == StorageKind::Local {
            return self.bucket.is_empty() && Path::parse(own.root()).is_ok_and(|root| self.key.prefix_matches(&root));
        }
        self.endpoint.is_none() && self.bucket == own.bucket
    }

    /// An export writes into `exports/<random UUID>`. No other files are there, and only who was told the name has it.
    fn is_named_by_export(&self) -> bool {
        let mut parts = self.key.as_ref().rsplit('/');
        let groups = parts.next().unwrap_or_default().split('-');
        let digits = groups.map(|group| group.chars().all(|digit| digit.is_ascii_hexdigit()).then_some(group.len()));
        digits.eq([8, 4, 4, 4, 12].map(Some)) && parts.next() == Some("exports")
    }

    fn entry(&self, own: &ObjectStoreConfig) -> Option<Self> {
        let mut entries = own.snapshot_locations.iter().filter_map(|entry| Self::parse(entry, own).ok());
        entries.find(|entry| {
            entry.endpoint == self.endpoint && entry.bucket == self.bucket && self.key.prefix_matches(&entry.key)
        })
    }

    /// Returns the settings of a client with this location as its root path. `spec` is Milvus' `external_spec`.
    pub fn settings(&self, spec: &str, own: &ObjectStoreConfig) -> Result<ObjectStoreConfig, String> {
        let spec = ExternalSpec::parse(spec)?;
        if self.bucket.is_empty() {
            return Ok(ObjectStoreConfig { root_path: format!("/{}", self.key), ..own.clone() });
        }
        let mut settings = match &self.endpoint {
            None => own.clone(),
            Some(host) if !spec.has_keys() => in_other_region(host, own)
                .ok_or("external_spec needs access keys: Roost uses its own only for its own store")?,
            // The operator's entry chooses the protocol, so a caller cannot turn TLS off.
            Some(host) => self.entry(own).ok_or("the location is not allowed")?.foreign_settings(host, &spec, own)?,
        };
        if spec.has_keys() {
            settings.iam = false;
            settings.rotation = Default::default();
            settings.access_key_id = Secret::new(spec.get("access_key_id"));
            settings.secret_access_key = Secret::new(spec.get("access_key_value"));
            settings.gcp_credential = spec.service_account()?;
        }
        match spec.get("region") {
            region if region.is_empty() || region == settings.region => {}
            region if spec.has_keys() => region.clone_into(&mut settings.region),
            // A region is part of the host that gets Roost's IAM token, so only the store itself may name it.
            _ => settings.region.clear(),
        }
        // On Azure, the key's id is the account, and thus a part of the host name.
        let is_azure = settings.provider() == Some(CloudProvider::Azure);
        if is_azure && own_host(&settings) != self.endpoint.clone().unwrap_or_else(|| own_host(own)) {
            return Err("the Azure account of external_spec is not that of the URI".into());
        }
        if is_azure && self.endpoint.is_some() && std::env::var_os("AZURE_STORAGE_CONNECTION_STRING").is_some() {
            return Err("with AZURE_STORAGE_CONNECTION_STRING, Roost reaches only its own Azure account".into());
        }
        Ok(ObjectStoreConfig { bucket: self.bucket.clone(), root_path: self.key.to_string(), ..settings })
    }

    fn foreign_settings(
        &self,
        host: &str,
        spec: &ExternalSpec,
        own: &ObjectStoreConfig,
    ) -> Result<ObjectStoreConfig, String> {
        let (provider, host) = match self.scheme.as_str() {
            "gs" | "gcs" => ("gcpnative", host),
            "az" | "azure" => ("azure", host.split_once(".blob.").map_or(host, |(_, domain)| domain)),
            _ => (spec.get("cloud_provider"), host),
        };
        let ssl = match self.scheme.as_str() {
            "minio" => own.ssl || spec.get("use_ssl") == "true",
            scheme => scheme != "http",
        };
        let address = host.parse().or_else(|_| format!("{host}:{}", if ssl { 443 } else { 80 }).parse());
        let settings = ObjectStoreConfig {
            address: address.map_err(|_| "the URI has no valid host")?,
            ssl,
            ssl_ca_cert: own.ssl_ca_cert.clone(),
            cloud_provider: provider.to_lowercase(),
            virtual_host: spec.get("use_virtual_host") == "true",
            request_timeout_ms: own.request_timeout_ms,
            ..ObjectStoreConfig::default()
        };
        let provider = settings.provider().ok_or("external_spec has an unknown cloud_provider")?;
        let names_s3 = matches!(self.scheme.as_str(), "s3" | "minio" | "http" | "https");
        if names_s3 && matches!(provider, CloudProvider::Azure | CloudProvider::GcpNative) {
            return Err("the cloud_provider of external_spec does not fit the location".into());
        }
        Ok(settings)
    }
}

/// Returns the settings for a regional endpoint of AWS, if the cluster's own store is at AWS too. The credentials then
/// stay with their issuer.
fn in_other_region(host: &str, own: &ObjectStoreConfig) -> Option<ObjectStoreConfig> {
    let is_aws = own.kind != StorageKind::Local && own.provider() == Some(CloudProvider::Aws);
    let domain = AWS_DOMAINS.into_iter().find(|domain| is_aws && own_host(own).ends_with(domain))?;
    let region = match host.strip_suffix(domain)?.strip_prefix("s3")? {
        "" => "",
        // With `s3`, the part before it would be somebody's bucket.
        rest => rest.strip_prefix('.').filter(|region| is_name(region, "-") && !region.starts_with("s3"))?,
    };
    let address = format!("{host}:443").parse().ok()?;
    Some(ObjectStoreConfig { address, region: region.to_owned(), ssl: true, ..own.clone() })
}

fn split_first(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}

fn is_name(text: &str, punctuation: &str) -> bool {
    !text.trim_matches('.').is_empty() && text.chars().all(|ch| ch.is_ascii_alphanumeric() || punctuation.contains(ch))
}

fn normalize_host(host: &str) -> String {
    host.strip_suffix(":443").or(host.strip_suffix(":80")).unwrap_or(host).to_lowercase()
}

fn own_host(own: &ObjectStoreConfig) -> String {
    let host = normalize_host(own.address.as_str());
    if own.provider() == Some(CloudProvider::Azure) && host.starts_with("core.") {
        format!("{}.blob.{host}", own.access_key_id.expose())
    } else {
        host
    }
}

/// No error quotes any part of it.
#[derive(Default, serde::Deserialize)]
struct ExternalSpec {
    extfs: BTreeMap<String, String>,
}

impl ExternalSpec {
    fn parse(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let spec =
            Some(text).filter(|text| text.len() <= SPEC_BYTES_MAX).and_then(|text| serde_json::from_str(text).ok());
        let spec: Self = spec.ok_or("external_spec must be JSON of up to 16 KiB, with strings in an object extfs")?;
        if !spec.extfs.keys().all(|key| SPEC_KEYS.iter().chain(&IGNORED_SPEC_KEYS).any(|known| known == key)) {
            return Err(format!("external_spec has a key that is not supported; use {}", SPEC_KEYS.join(", ")));
        }
        if spec.get("access_key_id").is_empty() != spec.get("access_key_value").is_empty() {
            return Err("extfs.access_key_id and extfs.access_key_value must be set together".into());
        }
        // In a host name of AWS, it would turn the part before it into a bucket.
        if spec.get("region").to_lowercase().starts_with("s3") {
            return Err("extfs.region is not a region".into());
        }
        // Both go into headers and host names.
        for (key, punctuation) in [("region", "-_"), ("access_key_id", "-._@+=:$")] {
            if !spec.get(key).is_empty() && !is_name(spec.get(key), punctuation) {
                return Err(format!("extfs.{key} may have only letters, digits and {punctuation}"));
            }
        }
        Ok(spec)
    }

    fn get(&self, key: &str) -> &str {
        self.extfs.get(key).map_or("", |value| value.trim())
    }

    fn has_keys(&self) -> bool {
        !self.get("access_key_id").is_empty() || !self.get("credential_json").is_empty()
    }

    /// Keeps only the key, because Google's credentials can name files and URLs to read.
    fn service_account(&self) -> Result<Secret, String> {
        if self.get("credential_json").is_empty() {
            return Ok(Secret::new(""));
        }
        let given: Value = serde_json::from_str(self.get("credential_json")).unwrap_or_default();
        if given["type"] != "service_account" {
            return Err("extfs.credential_json must be the key of a service account".into());
        }
        let mut kept = json!({"token_uri": "https://oauth2.googleapis.com/token"});
        for key in ["type", "client_email", "private_key", "private_key_id"] {
            kept[key] = given[key].as_str().unwrap_or_default().into();
        }
        Ok(Secret::new(kept.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own() -> ObjectStoreConfig {
        let snapshot_locations = vec!["s3://vault/a".into(), "https://other.test/far/".into()];
        ObjectStoreConfig { snapshot_locations, secret_access_key: Secret::new("ours"), ..Default::default() }
    }

    #[test]
    fn only_the_configured_places_are_allowed() {
        let is_allowed = |uri| StoreLocation::parse(uri, &own()).is_ok_and(|place| place.is_allowed(&own()));
        for uri in ["s3://vault/a", "minio://localhost:9000/vault/a/b/", "minio://OTHER.test:443/far/b"] {
            assert!(is_allowed(uri), "{uri}");
        }
        for uri in ["s3://vault/ab", "s3://vault/a/%2e%2e/b", "s3://far/b", "http://other.test/vault/a", "/a", "s3://"]
        {
            assert!(!is_allowed(uri), "{uri}");
        }
    }

    #[test]
    fn the_own_identity_reaches_another_region_of_aws_and_no_other_host() {
        let aws = ObjectStoreConfig { address: "s3.us-east-1.amazonaws.com:443".parse().unwrap(), iam: true, ..own() };
        let spec = r#"{"extfs": {"use_iam": "true", "region": "eu-west-1", "source_sas_token": "sv=1"}}"#;
        let settings = |host: &str, own: &ObjectStoreConfig| {
            StoreLocation::parse(&format!("minio://{host}/far"), own)?.settings(spec, own)
        };
        let far = settings("s3.eu-west-1.amazonaws.com", &aws).unwrap();
        assert_eq!((far.address.as_str(), far.region.as_str()), ("s3.eu-west-1.amazonaws.com:443", "eu-west-1"));
        assert!(far.iam && far.ssl);
        for host in ["other.test", "s3.s3.amazonaws.com", "s3.a.elb.amazonaws.com", "s3.cn-north-1.amazonaws.com.cn"] {
            assert!(settings(host, &aws).is_err(), "{host}");
        }
        assert!(settings("s3.eu-west-1.amazonaws.com", &own()).is_err());
    }

    #[test]
    fn a_caller_cannot_turn_tls_off() {
        let uri = "minio://other.test/far";
        let own = ObjectStoreConfig { ssl: true, snapshot_locations: vec![uri.into()], ..own() };
        let spec = r#"{"extfs": {"access_key_id": "id", "access_key_value": "theirs", "use_ssl": "false"}}"#;
        assert!(StoreLocation::parse(uri, &own).unwrap().settings(spec, &own).unwrap().ssl);
    }

    #[test]
    fn another_endpoint_gets_only_the_keys_of_the_caller() {
        let settings = |uri, spec| StoreLocation::parse(uri, &own()).unwrap().settings(spec, &own());
        for spec in ["", r#"{"extfs": {"use_iam": "true"}}"#, r#"{"extfs": "theirs"}"#] {
            assert!(!settings("https://other.test/far", spec).unwrap_err().contains("theirs"));
        }
        let keys = r#"{"extfs": {"access_key_id": "id", "access_key_value": "theirs"}}"#;
        let far = settings("https://other.test/far/b", keys).unwrap();
        assert_eq!((far.address.as_str(), far.keys().secret_access_key.expose()), ("other.test:443", "theirs"));
        assert_eq!(settings("s3://vault/a", "").unwrap().keys(), own().keys());
        assert!(settings("http://other.test/far", keys).unwrap().ssl);
        assert_eq!(settings("s3://vault/a", r#"{"extfs": {"region": "theirs"}}"#).unwrap().region, "");
    }
}
