//! Expands a backup import into one entry per segment. Users pass a partition's prefixes, but a data node reads each
//! import file as one segment, and would mix up the columns and deletes of different segments.

use std::collections::BTreeMap;

use roost_config::ObjectStoreConfig;
use roost_platform::objects::StorageClient;
use roost_state_machine::error::Rejection;

use super::allowed_dirs::AllowedDirs;

/// Returns each segment's insert log prefix, followed by its delta log prefix if it has one. Each entry of `files`
/// holds an insert log prefix and, optionally, a delta log prefix to search.
pub(super) async fn list_segments(
    storage: &ObjectStoreConfig,
    allowed: &AllowedDirs,
    files: &[Vec<String>],
) -> Result<Vec<Vec<String>>, Rejection> {
    let store = StorageClient::connect_without_root(storage).await.map_err(list_error)?;
    let mut segments = Vec::new();
    for paths in files {
        let (inserts, deltas) = match paths.as_slice() {
            [inserts] => (list(&store, allowed, inserts).await?, Vec::new()),
            [inserts, deltas] => (list(&store, allowed, inserts).await?, list(&store, allowed, deltas).await?),
            _ => {
                let detail = format!("Valid paths length should be one or two, but got paths:[{}]", paths.join(" "));
                return Err(Rejection::ImportInvalid { detail });
            }
        };
        segments.extend(pair_by_segment(&inserts, &deltas));
    }
    if segments.is_empty() {
        return Err(Rejection::ImportInvalid { detail: format!("no binlog to import, input={files:?}") });
    }
    Ok(segments)
}

async fn list(store: &StorageClient, allowed: &AllowedDirs, prefix: &str) -> Result<Vec<String>, Rejection> {
    if prefix.is_empty() {
        return Ok(Vec::new());
    }
    allowed.check(prefix.trim_end_matches(|c: char| c != '/')).await?;
    let entries = store.list_dir(prefix).await.map_err(|error| list_error(store.format_error(&error)))?;
    // An entry may be a symbolic link.
    for entry in &entries {
        allowed.check(entry).await?;
    }
    Ok(entries)
}

fn list_error(reason: impl std::fmt::Display) -> Rejection {
    Rejection::ImportInvalid { detail: format!("list binlogs failed, err={reason}") }
}

fn pair_by_segment(inserts: &[String], deltas: &[String]) -> Vec<Vec<String>> {
    let deltas: BTreeMap<&str, &String> = deltas.iter().map(|prefix| (segment_id(prefix), prefix)).collect();
    let mut pairs = Vec::with_capacity(inserts.len());
    for prefix in inserts {
        pairs.push(match deltas.get(segment_id(prefix)).copied() {
            Some(delta) => vec![prefix.clone(), delta.clone()],
            None => vec![prefix.clone()],
        });
    }
    pairs
}

fn segment_id(prefix: &str) -> &str {
    prefix.trim_end_matches('/').rsplit('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use roost_platform::objects::testing::with_every_store;

    use super::*;
    use crate::import::tests::storage;

    fn local_storage(root: &Path) -> ObjectStoreConfig {
        ObjectStoreConfig { root_path: root.display().to_string(), ..storage() }
    }

    /// Lists a backup for a new cluster.
    async fn segments(storage: &ObjectStoreConfig, files: &[Vec<String>]) -> Result<Vec<Vec<String>>, Rejection> {
        super::list_segments(storage, &AllowedDirs::new(storage).await, files).await
    }

    /// Creates a store directory, a sibling directory whose name has the same prefix, and symlinks between them.
    fn store_with_sibling() -> tempfile::TempDir {
        let home = tempfile::tempdir().unwrap();
        for prefix in ["store/rows/7", "store/linked", "store2/8"] {
            std::fs::create_dir_all(home.path().join(prefix)).unwrap();
        }
        for (link, target) in [("store/out", "store2"), ("store/linked/8", "store2/8"), ("in", "store")] {
            std::os::unix::fs::symlink(home.path().join(target), home.path().join(link)).unwrap();
        }
        home
    }

    #[tokio::test]
    async fn a_backup_outside_the_folders_is_refused() {
        let home = store_with_sibling();
        let at = |name: &str| format!("{}/{name}", home.path().display());
        let storage = local_storage(&home.path().join("in"));
        for name in
            ["", "store", "store2/", "missing/", "store/../store2/", "store/out/", "store/out/9/", "store/linked/"]
        {
            for paths in [vec![at(name)], vec![at("store/rows/"), at(name)]] {
                let reason = segments(&storage, &[paths]).await.unwrap_err().reason();
                assert!(reason.contains("is outside object_storage.root_path"), "{name}: {reason}");
            }
        }
        for name in ["store/rows/", "in/rows/"] {
            assert_eq!(segments(&storage, &[vec![at(name)]]).await.unwrap().len(), 1);
        }
        let storage = ObjectStoreConfig { import_folders: vec![home.path().join("store2")], ..storage };
        for name in ["store2/", "store/out/", "store/linked/"] {
            assert_eq!(segments(&storage, &[vec![at(name)]]).await.unwrap().len(), 1);
        }
    }

    #[tokio::test]
    async fn each_segment_is_imported_with_its_own_deletes() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| format!("{}/{name}", home.path().display());
        for prefix in ["rows/7/100", "rows/8/100", "deletes/8", "deletes/9"] {
            std::fs::create_dir_all(at(prefix)).unwrap();
            std::fs::write(home.path().join(prefix).join("1"), "x").unwrap();
        }
        let storage = local_storage(home.path());
        let all = segments(&storage, &[vec![at("rows/"), at("deletes/")]]).await.unwrap();
        assert_eq!(all, [vec![at("rows/7/")], vec![at("rows/8/"), at("deletes/8/")]]);
        let single = segments(&storage, &[vec![at("rows/7"), String::new()]]).await.unwrap();
        assert_eq!(single, [vec![at("rows/7/")]]);
        assert!(segments(&storage, &[vec![at("rows/5")]]).await.is_err());
        assert!(segments(&storage, &[vec![at("rows/"); 3]]).await.is_err());
    }

    #[tokio::test]
    async fn the_segments_are_found_in_every_store() {
        with_every_store(async |bucket| {
            bucket.add((0..10).map(|log_id| format!("rows/{}/100/{log_id}", 1 + log_id / 5)));
            bucket.add(["deletes/2/9"]);
            let allowed = AllowedDirs::new(&bucket.settings).await;
            let found = super::list_segments(
                &bucket.settings,
                &allowed,
                &[vec!["files/rows/".into(), "files/deletes/".into()]],
            )
            .await;
            assert_eq!(
                found.unwrap().concat(),
                ["files/rows/1/", "files/rows/2/", "files/deletes/2/"],
                "{:?}",
                bucket.quirk
            );
        })
        .await;
    }
}
