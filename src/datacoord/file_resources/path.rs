//! Which files may be resources.

use roost_core::config::{ObjectStorage, StorageKind};
use roost_core::error::Rejection;
use roost_core::objects::Store;
use roost_core::objects::files::below;

use crate::gc::FOLDERS;
use crate::import::is_in_folders;

/// Fails unless nodes find the file under this name, and garbage collection never deletes it.
pub(super) async fn check(storage: &ObjectStorage, path: &str) -> Result<(), Rejection> {
    let missing = || Rejection::invalid("file resource path not exist");
    let is_local = storage.kind == StorageKind::Local;
    // The store would find such a file under another name than nodes use.
    let parts = if is_local { path.strip_prefix('/').ok_or_else(missing)? } else { path };
    if parts.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err(missing());
    }
    if let Some(folder) = collected_folder(storage.root(), path) {
        return Err(Rejection::invalid(format!("a file resource cannot be in {folder}, where garbage is collected")));
    }
    if !is_in_folders(storage, path).await {
        let folders = "object_storage.root_path or object_storage.import_folders";
        return Err(Rejection::invalid(format!("with a local store, a file resource must be in {folders}")));
    }
    let exists = async { Store::connect_whole(storage).await?.has(path).await }.await;
    let unknown = |why| Rejection::Unavailable { detail: format!("cannot look for the file resource: {why}") };
    if exists.map_err(unknown)? { Ok(()) } else { Err(missing()) }
}

fn collected_folder(root: &str, path: &str) -> Option<String> {
    FOLDERS.iter().map(|folder| below(root, &format!("{folder}/"))).find(|folder| path.starts_with(folder))
}

#[cfg(test)]
mod tests {
    use roost_core::objects::testing::with_every_store;

    use super::*;

    #[test]
    fn only_the_folders_of_segments_are_collected() {
        assert_eq!(collected_folder("files", "files/index_files/7/a.txt").as_deref(), Some("files/index_files/"));
        assert_eq!(collected_folder("", "insert_log/a.txt").as_deref(), Some("insert_log/"));
        for safe in ["files/words/a.txt", "files/insert_log.txt", "insert_log/a.txt", "files2/insert_log/a.txt"] {
            assert_eq!(collected_folder("files", safe), None, "{safe}");
        }
    }

    #[tokio::test]
    async fn a_file_is_found_in_every_store() {
        with_every_store(async |bucket| {
            bucket.add(["words.txt"]);
            assert_eq!(check(&bucket.settings, "files/words.txt").await, Ok(()), "{:?}", bucket.habit);
            let refusal = check(&bucket.settings, "files/other.txt").await.unwrap_err();
            assert!(refusal.to_string().contains("not exist"), "{:?}: {refusal}", bucket.habit);
        })
        .await;
    }
}
