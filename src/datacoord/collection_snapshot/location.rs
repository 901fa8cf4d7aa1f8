//! Decides where a bundle may be. Each leader decides again, by its own settings.

use object_store::path::Path;
use roost_config::{BackupLocation, Config, ObjectStoreConfig, StorageKind, StoreLocation};
use roost_platform::objects::bundle::SnapshotFiles;
use roost_platform::objects::files::join_root;
use roost_state_machine::error::Rejection;

use crate::gc::SCAN_PREFIXES;

/// The directories of the root path that have an owner, besides those that garbage collection scans.
const OWNED_DIRS: [&str; 5] = ["wp", "index_v1", "snapshots", "roost_clusters", "roost_backups"];

/// Has no files. It only marks the URI of a snapshot that lives in a cluster's state.
const STATE_DIR: &str = "roost_snapshots";

/// Only a caller who may describe the snapshot learns this URI, so the right to restore bundles opens no others.
pub(super) fn snapshot_uri(config: &Config, cluster_id: &str, files: SnapshotFiles) -> String {
    let name = format!("{STATE_DIR}/{}/{}", files.secret_name(cluster_id), files.metadata());
    StoreLocation::complete_uri(&join_root(config.object_storage.root(), &name), &config.object_storage)
}

/// Returns the ids in a URI that has the form of a [`snapshot_uri`].
pub(super) fn of_snapshot(uri: &str) -> Option<SnapshotFiles> {
    let (root, files) = SnapshotFiles::parse(uri)?;
    (root.rsplit('/').nth(1) == Some(STATE_DIR)).then_some(files)
}

/// Fails unless a bundle may have this root.
fn check_allowed(config: &Config, uri: &str) -> Result<StoreLocation, Rejection> {
    let location = StoreLocation::parse(uri, &config.object_storage);
    let location = location.map_err(|reason| Rejection::invalid(format!("the location of a snapshot {reason}")))?;
    if !location.is_allowed(&config.object_storage) {
        let uri = uri.rsplit_once("/exports/").map_or(uri, |(target, _)| target);
        let advice = "or a directory above it, to object_storage.snapshot_locations on all nodes of Roost";
        return Err(Rejection::invalid(format!("the location is not allowed: add {uri}, {advice}")));
    }
    Ok(location)
}

/// Returns the settings of a client for the bundle with this root.
pub(super) fn of_root(config: &Config, uri: &str, spec: &str) -> Result<ObjectStoreConfig, Rejection> {
    let location = check_allowed(config, uri)?;
    // Endpoints are not compared, because the cluster's own store may have other names.
    for (_, dir) in owned_dirs(config).into_iter().filter(|(bucket, _)| *bucket == location.bucket) {
        let key = Path::parse(&dir).unwrap_or_else(|_| Path::from(dir.as_str()));
        if location.key.prefix_matches(&key) || key.prefix_matches(&location.key) {
            return Err(Rejection::invalid(format!("{uri} overlaps {dir}, which has the cluster's own files")));
        }
    }
    location.settings(spec, &config.object_storage).map_err(Rejection::invalid)
}

/// Like [`of_root`], for the URI of a bundle's metadata file.
pub(super) fn of_metadata(
    config: &Config,
    uri: &str,
    spec: &str,
) -> Result<(ObjectStoreConfig, SnapshotFiles), Rejection> {
    let expected = "restore metadata URI must end with snapshots/{collectionID}/metadata/{snapshotID}.json";
    let (root, files) = SnapshotFiles::parse(uri).ok_or_else(|| Rejection::invalid(expected))?;
    Ok((of_root(config, root, spec)?, files))
}

/// The directories of the root path that hold the cluster's own files.
pub(crate) fn root_dirs(storage: &ObjectStoreConfig) -> impl Iterator<Item = String> {
    SCAN_PREFIXES.iter().chain(&OWNED_DIRS).map(|dir| join_root(storage.root(), dir))
}

/// Returns pairs of bucket and directory. A local directory has an empty bucket.
fn owned_dirs(config: &Config) -> Vec<(String, String)> {
    let own = &config.object_storage;
    let bucket = if own.kind == StorageKind::Local { "" } else { &own.bucket };
    let local = |dir: &std::path::Path| {
        (String::new(), std::path::absolute(dir).unwrap_or(dir.to_owned()).display().to_string())
    };
    let backups = config.backup.location(own).ok().flatten().map(|location| match location {
        BackupLocation::Dir(dir) => local(&dir),
        BackupLocation::Bucket(store) => (store.bucket, store.root_path),
    });
    let dirs = root_dirs(own).map(|dir| (bucket.to_owned(), dir));
    dirs.chain(backups).chain([local(&config.node.data_dir)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn by_default_only_a_directory_that_an_export_has_named_is_allowed_in_the_own_bucket() {
        let bundle = "exports/0f6c1e0a-5b1d-4c7e-8a35-9d2f6b7c8e01";
        let is_allowed = |uri: String| of_root(&Config::default(), &uri, "").is_ok();
        for target in ["s3://a-bucket", "s3://a-bucket/backup/a", "minio://localhost:9000/a-bucket/files"] {
            assert!(is_allowed(format!("{target}/{bundle}")), "{target}");
        }
        for target in ["s3://other/backup", "minio://other.test/a-bucket", "s3://a-bucket/files/insert_log", "/tmp"] {
            assert!(!is_allowed(format!("{target}/{bundle}")), "{target}");
        }
        for root in ["s3://a-bucket/neighbour", "s3://a-bucket/exports/1", &format!("s3://a-bucket/{bundle}/a")] {
            assert!(!is_allowed(root.to_owned()), "{root}");
        }
    }

    #[test]
    fn the_clusters_own_directories_are_never_allowed() {
        let mut config = Config::default();
        let refusal = of_root(&config, "s3://a-bucket/backup", "").unwrap_err().to_string();
        assert!(refusal.contains("add s3://a-bucket/backup") && refusal.contains("snapshot_locations"));
        config.object_storage.snapshot_locations = vec!["s3://a-bucket".into()];
        config.backup.url = Some("s3://a-bucket/state".into());
        for dir in ["", "files", "files/insert_log/1", "files/wp", "state/a"] {
            assert!(of_root(&config, &format!("s3://a-bucket/{dir}"), "").is_err(), "{dir}");
        }
        assert_eq!(of_root(&config, "s3://a-bucket/files/mine", "").unwrap().root(), "files/mine");
    }
}
