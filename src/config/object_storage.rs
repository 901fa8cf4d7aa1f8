//! The `object_storage` section (`minio.*`, `localStorage.path` and `common.storageType` in Milvus). These settings are
//! sent with every data node task. They must match the nodes' own settings, or task output lands in the wrong place.

use std::path::PathBuf;
use std::time::Duration;

use roost_state_machine::pb::index::StorageConfig;
use serde::{Deserialize, Serialize};

use super::cloud::{self, CloudProvider};
use super::{ConfigProblem, HostPort, KeyRotation, Secret, StoreLocation, read_text};

/// More frequent GC runs would find nothing new.
const GC_INTERVAL_MS_MIN: u64 = 100;

/// The placeholder for minio.ssl.tlsCACert in the shipped milvus.yaml.
pub(super) const CA_PLACEHOLDER: &str = "/path/to/public.crt";

/// Location, credentials and GC settings of the object store. Field comments name the equivalent Milvus keys.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ObjectStoreConfig {
    /// common.storageType.
    pub kind: StorageKind,
    /// minio.address and minio.port.
    pub address: HostPort,
    /// minio.bucketName.
    pub bucket: String,
    /// minio.rootPath, or localStorage.path for the kind `local`.
    pub root_path: String,
    /// For the kind `local`: directories besides the root path from which backups may be imported.
    pub import_folders: Vec<PathBuf>,
    /// The URI prefixes to which snapshots may be exported, and from which they may be restored. For the kind `local`
    /// also directories.
    pub snapshot_locations: Vec<String>,
    /// minio.accessKeyID.
    pub access_key_id: Secret,
    /// A file that contains the key instead.
    pub access_key_id_file: Option<PathBuf>,
    /// minio.secretAccessKey.
    pub secret_access_key: Secret,
    /// A file that contains the key instead.
    pub secret_access_key_file: Option<PathBuf>,
    /// minio.gcpCredentialJSON.
    pub gcp_credential: Secret,
    /// A file that contains the credential instead.
    pub gcp_credential_file: Option<PathBuf>,
    /// Holds rotated credentials, which supersede the fields above. Read them with [`ObjectStoreConfig::keys`].
    #[serde(skip)]
    pub rotation: KeyRotation,
    /// minio.useSSL.
    pub ssl: bool,
    /// minio.ssl.tlsCACert: the path of a CA file, which Roost and the data nodes read.
    pub ssl_ca_cert: String,
    /// minio.ssl.tlsMinVersion.
    pub ssl_min_version: String,
    /// minio.useIAM.
    pub iam: bool,
    /// minio.iamEndpoint.
    pub iam_endpoint: String,
    /// minio.cloudProvider.
    pub cloud_provider: String,
    /// minio.region.
    pub region: String,
    /// minio.useVirtualHost.
    pub virtual_host: bool,
    /// minio.requestTimeoutMs.
    pub request_timeout_ms: u32,
    /// minio.listObjectsMaxKeys; 0 for the store's default page size.
    pub list_page_keys: usize,
    /// minio.useCRC32C.
    pub crc32c: bool,
    /// Whether files that are no longer needed are deleted regularly (dataCoord.enableGarbageCollection).
    pub gc_enabled: bool,
    /// Interval between the deletions of dropped segments and indexes (dataCoord.gc.interval).
    pub gc_interval_ms: u64,
    /// Interval between scans for orphan files, which no metadata refers to (dataCoord.gc.scanInterval).
    pub gc_scan_interval_ms: u64,
    /// Orphan files younger than this are kept, because a node may still report them (dataCoord.gc.missingTolerance).
    pub gc_missing_tolerance_ms: u64,
    /// How far back collections can be restored or undropped, unless their database has the ceiling `history`. Dropped
    /// segments are kept for this time (dataCoord.gc.dropTolerance).
    pub gc_drop_tolerance_ms: u64,
    /// Maximum number of files that are deleted per second; 0: no limit.
    pub gc_files_per_s: u32,
    /// Refresh interval of the marker object that tells other clusters that this cluster uses the store.
    pub gc_heartbeat_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum StorageKind {
    /// A directory that all nodes share.
    Local,
    /// The older name of `remote`.
    Minio,
    /// An object store.
    #[default]
    Remote,
    /// An object store that Milvus nodes access through OpenDAL.
    Opendal,
}

impl StorageKind {
    /// Milvus' name for the kind.
    pub fn name(self) -> &'static str {
        match self {
            StorageKind::Local => "local",
            StorageKind::Minio => "minio",
            StorageKind::Remote => "remote",
            StorageKind::Opendal => "opendal",
        }
    }
}

impl Default for ObjectStoreConfig {
    /// Milvus' defaults.
    fn default() -> Self {
        Self {
            kind: StorageKind::Remote,
            address: HostPort::from_static("localhost", 9000),
            bucket: "a-bucket".to_owned(),
            root_path: "files".to_owned(),
            import_folders: Vec::new(),
            snapshot_locations: Vec::new(),
            access_key_id: Secret::new("minioadmin"),
            access_key_id_file: None,
            secret_access_key: Secret::new("minioadmin"),
            secret_access_key_file: None,
            gcp_credential: Secret::new(""),
            gcp_credential_file: None,
            rotation: KeyRotation::default(),
            ssl: false,
            ssl_ca_cert: String::new(),
            ssl_min_version: String::new(),
            iam: false,
            iam_endpoint: String::new(),
            cloud_provider: "aws".to_owned(),
            region: String::new(),
            virtual_host: false,
            request_timeout_ms: 10_000,
            list_page_keys: 0,
            crc32c: false,
            gc_enabled: true,
            gc_interval_ms: 60 * 60 * 1000,
            gc_scan_interval_ms: 168 * 60 * 60 * 1000,
            gc_missing_tolerance_ms: 24 * 60 * 60 * 1000,
            gc_drop_tolerance_ms: 24 * 60 * 60 * 1000,
            gc_files_per_s: 1000,
            gc_heartbeat_ms: 30_000,
        }
    }
}

impl ObjectStoreConfig {
    /// Returns the CA file that Roost trusts in addition to the system roots.
    pub fn ca_file(&self) -> Option<&str> {
        Some(self.ssl_ca_cert.as_str()).filter(|file| !file.is_empty() && *file != CA_PLACEHOLDER)
    }

    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.request_timeout_ms.max(1).into())
    }

    /// Converts the settings to the canonical form that Roost uses and sends to nodes.
    pub(super) fn normalize(&mut self) {
        self.cloud_provider = self.cloud_provider.trim().to_lowercase();
        if self.kind != StorageKind::Local {
            self.root_path = cloud::clean_path(&self.root_path);
        }
    }

    /// Loads the credentials from their `*_file` settings, and returns a problem for each unreadable file.
    pub(super) fn read_key_files(&mut self) -> Vec<ConfigProblem> {
        let files = [
            ("access_key_id_file", &self.access_key_id_file, &mut self.access_key_id),
            ("secret_access_key_file", &self.secret_access_key_file, &mut self.secret_access_key),
            ("gcp_credential_file", &self.gcp_credential_file, &mut self.gcp_credential),
        ];
        let mut problems = Vec::new();
        for (key, file, secret) in files {
            let Some(path) = file else { continue };
            match read_text(path) {
                // Editors and `echo` end a file with a newline.
                Ok(text) => {
                    *secret =
                        Secret::new(super::secrets::single_line(&text).unwrap_or(text.trim_end_matches(['\n', '\r'])))
                }
                Err(error) => problems.push(ConfigProblem {
                    key: format!("object_storage.{key}"),
                    reason: format!("cannot read {}: {error}", path.display()),
                }),
            }
        }
        problems
    }

    /// Returns a `(key, reason)` pair for each invalid setting.
    pub(super) fn validate(&self) -> Vec<(&'static str, String)> {
        let mut errors = Vec::new();
        let intervals = [
            ("object_storage.gc_interval_ms", self.gc_interval_ms),
            ("object_storage.gc_scan_interval_ms", self.gc_scan_interval_ms),
            ("object_storage.gc_heartbeat_ms", self.gc_heartbeat_ms),
        ];
        for (key, _) in intervals.into_iter().filter(|(_, interval_ms)| *interval_ms < GC_INTERVAL_MS_MIN) {
            errors.push((key, format!("must be at least {GC_INTERVAL_MS_MIN}")));
        }
        for reason in self.snapshot_locations.iter().filter_map(|entry| StoreLocation::parse(entry, self).err()) {
            errors.push(("object_storage.snapshot_locations", format!("an entry {reason}")));
        }
        if self.kind == StorageKind::Local {
            if !self.root_path.starts_with('/') {
                let hint = "must be the nodes' localStorage.path, from / on, because object_storage.kind is local";
                errors.push(("object_storage.root_path", hint.to_owned()));
            }
            for dir in self.import_folders.iter().filter(|dir| !dir.is_absolute()) {
                errors.push(("object_storage.import_folders", format!("{} must begin with /", dir.display())));
            }
            return errors;
        }
        if !self.address.is_dialable() {
            errors.push(("object_storage.address", format!("{} cannot be connected to", self.address)));
        }
        if self.bucket.is_empty() {
            errors.push(("object_storage.bucket", "must not be empty".to_owned()));
        }
        if self.root_path.split('/').any(|part| part == "..") {
            errors.push(("object_storage.root_path", format!("{:?} leaves the bucket", self.root_path)));
        }
        errors.extend(self.check_provider());
        errors
    }

    fn check_provider(&self) -> Option<(&'static str, String)> {
        let Some(provider) = self.provider() else {
            let reason = format!("{:?} must be {}", self.cloud_provider, cloud::PROVIDER_NAMES);
            return Some(("object_storage.cloud_provider", reason));
        };
        let reason = format!("Roost cannot use the identities of {provider:?}; set an access key instead");
        (self.iam && !provider.supports_iam()).then_some(("object_storage.iam", reason))
    }

    /// Returns `None` for an unknown provider name, which validation rejects.
    pub fn provider(&self) -> Option<CloudProvider> {
        CloudProvider::from_name(&self.cloud_provider, self.address.as_str())
    }

    /// Whether the operator has configured a store. If not, none may exist, as in a cluster without Milvus nodes.
    pub fn is_configured(&self) -> bool {
        let default = Self::default();
        self.kind == StorageKind::Local
            || self.address != default.address
            || self.bucket != default.bucket
            || self.root_path != default.root_path
            || self.access_key_id != default.access_key_id
            || self.secret_access_key != default.secret_access_key
            || self.gcp_credential != default.gcp_credential
    }

    /// The root path without a trailing `/`. Empty for the bucket root.
    pub fn root(&self) -> &str {
        self.root_path.trim_end_matches('/')
    }

    /// The root as it begins the paths that a node finds by listing, for which Milvus normalizes a local one too.
    pub fn listed_root(&self) -> String {
        let slash = if self.root_path.starts_with('/') { "/" } else { "" };
        format!("{slash}{}", cloud::clean_path(&self.root_path))
    }

    /// Whether `path` equals the root path after normalization.
    pub fn has_root(&self, path: &str) -> bool {
        cloud::clean_path(path) == cloud::clean_path(&self.root_path)
    }

    /// Builds the storage configuration for data node tasks. The result contains secrets and must not be logged.
    pub fn to_proto(&self) -> StorageConfig {
        let root_path = self.root_path.clone();
        let storage_type = self.kind.name().to_owned();
        if self.kind == StorageKind::Local {
            return StorageConfig { root_path, storage_type, ..StorageConfig::default() };
        }
        let keys = self.keys();
        StorageConfig {
            address: self.address.as_str().to_owned(),
            access_key_id: keys.access_key_id.expose().to_owned(),
            secret_access_key: keys.secret_access_key.expose().to_owned(),
            use_ssl: self.ssl,
            bucket_name: self.bucket.clone(),
            root_path,
            use_iam: self.iam,
            iam_endpoint: self.iam_endpoint.clone(),
            storage_type,
            use_virtual_host: self.virtual_host,
            region: self.region.clone(),
            cloud_provider: self.cloud_provider.clone(),
            request_timeout_ms: self.request_timeout_ms.into(),
            ssl_ca_cert: self.ssl_ca_cert.clone(),
            gcp_credential_json: keys.gcp_credential.expose().to_owned(),
            max_connections: 0,
            ssl_tls_min_version: self.ssl_min_version.clone(),
            use_crc32c_checksum: self.crc32c,
        }
    }
}
