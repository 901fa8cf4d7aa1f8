//! Validates the path of a file resource: an analyzer's dictionary or word list.

use roost_config::{ObjectStoreConfig, StorageKind};
use roost_milvus::access::binlog_import::is_binlog_path;
use roost_platform::objects::StorageClient;
use roost_platform::objects::files::join_root;
use roost_state_machine::error::Rejection;

use crate::gc::SCAN_PREFIXES;
use crate::import::{is_allowed_path, refuse_own_files};

/// Checks that nodes can find the file at `path`, and that garbage collection will never delete it.
pub(super) async fn check(storage: &ObjectStoreConfig, path: &str) -> Result<(), Rejection> {
    let missing = || Rejection::invalid("file resource path not exist");
    let is_local = storage.kind == StorageKind::Local;
    // The store would normalize empty, `.` and `..` components, and so check a different path than the nodes use.
    let parts = if is_local { path.strip_prefix('/').ok_or_else(missing)? } else { path };
    if parts.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err(missing());
    }
    if let Some(prefix) = gc_prefix(storage.root(), path) {
        return Err(Rejection::invalid(format!("a file resource cannot be in {prefix}, where garbage is collected")));
    }
    refuse_rows(storage, path)?;
    if !is_allowed_path(storage, path).await {
        let settings = "object_storage.root_path or object_storage.import_folders";
        return Err(Rejection::invalid(format!("with a local store, a file resource must be in {settings}")));
    }
    let exists = async { StorageClient::connect_without_root(storage).await?.exists(path).await }.await;
    let unavailable =
        |reason| Rejection::Unavailable { detail: format!("cannot look for the file resource: {reason}") };
    if exists.map_err(unavailable)? { Ok(()) } else { Err(missing()) }
}

/// An analyzer shows what its files contain, so they must hold no rows.
fn refuse_rows(storage: &ObjectStoreConfig, path: &str) -> Result<(), Rejection> {
    if is_binlog_path(path) {
        return Err(Rejection::NotPermitted { detail: "a file resource cannot be a file of a segment".into() });
    }
    refuse_own_files(storage, &[path])
}

fn gc_prefix(root: &str, path: &str) -> Option<String> {
    SCAN_PREFIXES.iter().map(|prefix| join_root(root, &format!("{prefix}/"))).find(|prefix| path.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use roost_platform::objects::testing::with_every_store;

    use super::*;

    #[test]
    fn only_the_folders_of_segments_are_collected() {
        assert_eq!(gc_prefix("files", "files/index_files/7/a.txt").as_deref(), Some("files/index_files/"));
        assert_eq!(gc_prefix("", "insert_log/a.txt").as_deref(), Some("insert_log/"));
        for safe in ["files/words/a.txt", "files/insert_log.txt", "insert_log/a.txt", "files2/insert_log/a.txt"] {
            assert_eq!(gc_prefix("files", safe), None, "{safe}");
        }
    }

    #[test]
    fn no_file_with_rows_is_a_resource() {
        for (path, is_allowed) in [("files/wp/1", false), ("backup/insert_log/1", false), ("files/words.txt", true)] {
            assert_eq!(refuse_rows(&ObjectStoreConfig::default(), path).is_ok(), is_allowed, "{path}");
        }
    }

    #[tokio::test]
    async fn a_file_is_found_in_every_store() {
        with_every_store(async |bucket| {
            bucket.add(["words.txt"]);
            assert_eq!(check(&bucket.settings, "files/words.txt").await, Ok(()), "{:?}", bucket.quirk);
            let error = check(&bucket.settings, "files/other.txt").await.unwrap_err();
            assert!(error.to_string().contains("not exist"), "{:?}: {error}", bucket.quirk);
        })
        .await;
    }
}
