//! The storage for the files of Milvus' nodes: their settings `minio.*`, `localStorage.path` and `common.storageType`.
//! Every task of a data node contains them. They must match the nodes' own settings, or results are written elsewhere.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::cloud::{self, CloudProvider};
use super::{HostPort, KeyRotation, Problem, Secret, read_text};
use crate::pb::index::StorageConfig;

/// Running more often finds nothing new.
const GC_INTERVAL_MS_MIN: u64 = 100;

/// The placeholder for minio.ssl.tlsCACert in the shipped milvus.yaml.
pub(super) const NO_CERTIFICATE: &str = "/path/to/public.crt";

/// The location and the credentials of the storage.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ObjectStorage {
    /// common.storageType.
    pub kind: StorageKind,
    /// minio.address and minio.port.
    pub address: HostPort,
    /// minio.bucketName.
    pub bucket: String,
    /// minio.rootPath, or localStorage.path for the kind `local`.
    pub root_path: String,
    /// For the kind `local`: the folders beside the root path from which backups may be imported.
    pub import_folders: Vec<PathBuf>,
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
    /// Holds the keys that have replaced those above. Read them with [`ObjectStorage::keys`].
    #[serde(skip)]
    pub rotation: KeyRotation,
    /// minio.useSSL.
    pub ssl: bool,
    /// minio.ssl.tlsCACert: a path on the nodes.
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
    /// minio.listObjectsMaxKeys; 0: the store's own size.
    pub list_page_keys: usize,
    /// minio.useCRC32C.
    pub crc32c: bool,
    /// Whether files that are no longer needed are deleted regularly (dataCoord.enableGarbageCollection).
    pub gc_enabled: bool,
    /// Interval between the deletions of dropped segments and indexes (dataCoord.gc.interval).
    pub gc_interval_ms: u64,
    /// Interval between searches for files without records (dataCoord.gc.scanInterval).
    pub gc_scan_interval_ms: u64,
    /// Newer files without records are kept, because nodes may still report them (dataCoord.gc.missingTolerance).
    pub gc_missing_tolerance_ms: u64,
    /// Dropped segments are kept for this time (dataCoord.gc.dropTolerance).
    pub gc_drop_tolerance_ms: u64,
    /// Maximum number of files that are deleted per second; 0: no limit.
    pub gc_files_per_s: u32,
    /// Interval between the renewals of the marker that tells other clusters of this one.
    pub gc_heartbeat_ms: u64,
}

/// The kind of storage.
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
    /// An object store that nodes access with another library.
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

impl Default for ObjectStorage {
    /// Milvus' defaults.
    fn default() -> Self {
        Self {
            kind: StorageKind::Remote,
            address: HostPort::named("localhost", 9000),
            bucket: "a-bucket".to_owned(),
            root_path: "files".to_owned(),
            import_folders: Vec::new(),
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
            gc_drop_tolerance_ms: 3 * 60 * 60 * 1000,
            gc_files_per_s: 1000,
            gc_heartbeat_ms: 30_000,
        }
    }
}

impl ObjectStorage {
    /// Returns the file with the certificates that Roost trusts besides the system's.
    pub(crate) fn ca_file(&self) -> Option<&str> {
        Some(self.ssl_ca_cert.as_str()).filter(|file| !file.is_empty() && *file != NO_CERTIFICATE)
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.request_timeout_ms.max(1).into())
    }

    /// Brings the settings into the one form that Roost uses and that it sends to nodes.
    pub(super) fn clean(&mut self) {
        self.cloud_provider = self.cloud_provider.trim().to_lowercase();
        if self.kind != StorageKind::Local {
            self.root_path = cloud::cleaned(&self.root_path);
        }
    }

    /// Reads the keys from the configured files and returns a problem for each file that cannot be read.
    pub(super) fn read_files(&mut self) -> Vec<Problem> {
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
                        Secret::new(super::secrets::only_line(&text).unwrap_or(text.trim_end_matches(['\n', '\r'])))
                }
                Err(error) => problems.push(Problem {
                    key: format!("object_storage.{key}"),
                    reason: format!("cannot read {}: {error}", path.display()),
                }),
            }
        }
        problems
    }

    /// Returns the invalid keys with the reasons.
    pub(super) fn faults(&self) -> Vec<(&'static str, String)> {
        let mut faults = Vec::new();
        let intervals = [
            ("object_storage.gc_interval_ms", self.gc_interval_ms),
            ("object_storage.gc_scan_interval_ms", self.gc_scan_interval_ms),
            ("object_storage.gc_heartbeat_ms", self.gc_heartbeat_ms),
        ];
        for (key, _) in intervals.into_iter().filter(|(_, interval_ms)| *interval_ms < GC_INTERVAL_MS_MIN) {
            faults.push((key, format!("must be at least {GC_INTERVAL_MS_MIN}")));
        }
        if self.kind == StorageKind::Local {
            if !self.root_path.starts_with('/') {
                let hint = "must be the nodes' localStorage.path, from / on, because object_storage.kind is local";
                faults.push(("object_storage.root_path", hint.to_owned()));
            }
            for folder in self.import_folders.iter().filter(|folder| !folder.is_absolute()) {
                faults.push(("object_storage.import_folders", format!("{} must begin with /", folder.display())));
            }
            return faults;
        }
        if !self.address.dialable() {
            faults.push(("object_storage.address", format!("{} cannot be connected to", self.address)));
        }
        if self.bucket.is_empty() {
            faults.push(("object_storage.bucket", "must not be empty".to_owned()));
        }
        if self.root_path.split('/').any(|part| part == "..") {
            faults.push(("object_storage.root_path", format!("{:?} leaves the bucket", self.root_path)));
        }
        faults.extend(self.provider_fault());
        faults
    }

    fn provider_fault(&self) -> Option<(&'static str, String)> {
        let Some(provider) = self.provider() else {
            let reason = format!("{:?} must be {}", self.cloud_provider, cloud::NAMES);
            return Some(("object_storage.cloud_provider", reason));
        };
        let reason = format!("Roost cannot use the identities of {provider:?}; set an access key instead");
        (self.iam && !provider.has_identity()).then_some(("object_storage.iam", reason))
    }

    /// Returns `None` only for settings that are invalid.
    pub fn provider(&self) -> Option<CloudProvider> {
        CloudProvider::of(&self.cloud_provider, self.address.as_str())
    }

    /// Whether the operator has named a store. Otherwise there may be none, as for a cluster without Milvus' nodes.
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

    /// The root path without a trailing `/`. It is empty for the top of a bucket.
    pub fn root(&self) -> &str {
        self.root_path.trim_end_matches('/')
    }

    /// Whether a node's setting names the same root path, in any spelling.
    pub fn has_root(&self, path: &str) -> bool {
        cloud::cleaned(path) == cloud::cleaned(&self.root_path)
    }

    /// Converts the settings to the form in tasks of data nodes. It contains secrets and must not be logged.
    pub fn to_wire(&self) -> StorageConfig {
        let (root_path, storage_type) = (self.root_path.clone(), self.kind.name().to_owned());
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
