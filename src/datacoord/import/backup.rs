//! Finds the segments of a backup. Users name the folders of a partition, but a data node reads each file of an import
//! as one segment: it would mix the columns and the deletes of different segments.

use std::collections::BTreeMap;

use roost_core::config::ObjectStorage;
use roost_core::error::Rejection;
use roost_core::objects::Store;

use super::folders::Folders;

/// Returns the folder with the rows of each segment, followed by that with its deletes if it has any. Each of `files`
/// has a prefix of the former, and may have one of the latter.
pub(super) async fn segments(
    storage: &ObjectStorage,
    folders: &Folders<'_>,
    files: &[Vec<String>],
) -> Result<Vec<Vec<String>>, Rejection> {
    let store = Store::connect_whole(storage).await.map_err(unlisted)?;
    let mut segments = Vec::new();
    for paths in files {
        let (rows, deletes) = match paths.as_slice() {
            [rows] => (list(&store, folders, rows).await?, Vec::new()),
            [rows, deletes] => (list(&store, folders, rows).await?, list(&store, folders, deletes).await?),
            _ => {
                let detail = format!("Valid paths length should be one or two, but got paths:[{}]", paths.join(" "));
                return Err(Rejection::ImportInvalid { detail });
            }
        };
        segments.extend(paired(&rows, &deletes));
    }
    if segments.is_empty() {
        return Err(Rejection::ImportInvalid { detail: format!("no binlog to import, input={files:?}") });
    }
    Ok(segments)
}

async fn list(store: &Store, folders: &Folders<'_>, prefix: &str) -> Result<Vec<String>, Rejection> {
    if prefix.is_empty() {
        return Ok(Vec::new());
    }
    folders.check(prefix.trim_end_matches(|letter: char| letter != '/')).await?;
    let entries = store.entries(prefix).await.map_err(|error| unlisted(store.explain(&error)))?;
    // An entry may be a symbolic link.
    for entry in &entries {
        folders.check(entry).await?;
    }
    Ok(entries)
}

fn unlisted(why: impl std::fmt::Display) -> Rejection {
    Rejection::ImportInvalid { detail: format!("list binlogs failed, err={why}") }
}

fn paired(rows: &[String], deletes: &[String]) -> Vec<Vec<String>> {
    let deletes: BTreeMap<&str, &String> = deletes.iter().map(|folder| (segment_of(folder), folder)).collect();
    let mut pairs = Vec::with_capacity(rows.len());
    for folder in rows {
        pairs.push(match deletes.get(segment_of(folder)).copied() {
            Some(own) => vec![folder.clone(), own.clone()],
            None => vec![folder.clone()],
        });
    }
    pairs
}

fn segment_of(folder: &str) -> &str {
    folder.trim_end_matches('/').rsplit('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use roost_core::objects::testing::with_every_store;

    use std::path::Path;

    use super::*;
    use crate::import::Tolerated;
    use crate::import::tests::storage;

    fn rooted(root: &Path) -> ObjectStorage {
        ObjectStorage { root_path: root.display().to_string(), ..storage() }
    }

    /// Lists a backup for a new cluster.
    async fn segments(storage: &ObjectStorage, files: &[Vec<String>]) -> Result<Vec<Vec<String>>, Rejection> {
        super::segments(storage, &Folders::of(storage, false, &Tolerated::default()).await, files).await
    }

    /// Returns a folder with a store, a folder beside it whose name begins alike, and links from the one to the other.
    fn with_neighbour() -> tempfile::TempDir {
        let home = tempfile::tempdir().unwrap();
        for folder in ["store/rows/7", "store/linked", "store2/8"] {
            std::fs::create_dir_all(home.path().join(folder)).unwrap();
        }
        for (link, target) in [("store/out", "store2"), ("store/linked/8", "store2/8"), ("in", "store")] {
            std::os::unix::fs::symlink(home.path().join(target), home.path().join(link)).unwrap();
        }
        home
    }

    #[tokio::test]
    async fn a_backup_outside_the_folders_is_refused() {
        let home = with_neighbour();
        let at = |name: &str| format!("{}/{name}", home.path().display());
        let storage = rooted(&home.path().join("in"));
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
        let storage = ObjectStorage { import_folders: vec![home.path().join("store2")], ..storage };
        for name in ["store2/", "store/out/", "store/linked/"] {
            assert_eq!(segments(&storage, &[vec![at(name)]]).await.unwrap().len(), 1);
        }
    }

    #[tokio::test]
    async fn an_upgraded_cluster_warns_until_its_operator_names_folders() {
        let (home, tolerated) = (with_neighbour(), Tolerated::default());
        let list = async |storage: &ObjectStorage, name: &str| {
            let files = [vec![format!("{}/{name}", home.path().display())]];
            super::segments(storage, &Folders::of(storage, true, &tolerated).await, &files).await
        };
        let storage = rooted(&home.path().join("store"));
        list(&storage, "store/rows/").await.unwrap();
        assert_eq!(tolerated.problem(), None);
        list(&storage, "store2/").await.unwrap();
        assert!(tolerated.problem().unwrap().contains("set object_storage.import_folders"));
        let storage = ObjectStorage { import_folders: vec![home.path().join("store")], ..storage };
        assert!(list(&storage, "store2/").await.is_err());
    }

    #[tokio::test]
    async fn each_segment_is_imported_with_its_own_deletes() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| format!("{}/{name}", home.path().display());
        for folder in ["rows/7/100", "rows/8/100", "deletes/8", "deletes/9"] {
            std::fs::create_dir_all(at(folder)).unwrap();
            std::fs::write(home.path().join(folder).join("1"), "x").unwrap();
        }
        let storage = rooted(home.path());
        let all = segments(&storage, &[vec![at("rows/"), at("deletes/")]]).await.unwrap();
        assert_eq!(all, [vec![at("rows/7/")], vec![at("rows/8/"), at("deletes/8/")]]);
        let one = segments(&storage, &[vec![at("rows/7"), String::new()]]).await.unwrap();
        assert_eq!(one, [vec![at("rows/7/")]]);
        assert!(segments(&storage, &[vec![at("rows/5")]]).await.is_err());
        assert!(segments(&storage, &[vec![at("rows/"); 3]]).await.is_err());
    }

    #[tokio::test]
    async fn the_segments_are_found_in_every_store() {
        with_every_store(async |bucket| {
            bucket.add((0..10).map(|log| format!("rows/{}/100/{log}", 1 + log / 5)));
            bucket.add(["deletes/2/9"]);
            let tolerated = Default::default();
            let folders = Folders::of(&bucket.settings, false, &tolerated).await;
            let found =
                super::segments(&bucket.settings, &folders, &[vec!["files/rows/".into(), "files/deletes/".into()]])
                    .await;
            assert_eq!(
                found.unwrap().concat(),
                ["files/rows/1/", "files/rows/2/", "files/deletes/2/"],
                "{:?}",
                bucket.habit
            );
        })
        .await;
    }
}
