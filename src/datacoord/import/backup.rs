//! Finds the segments of a backup. Users name the folders of a partition, but a data node reads each file of an import
//! as one segment: it would mix the columns and the deletes of different segments.

use std::collections::BTreeMap;

use roost_core::config::ObjectStorage;
use roost_core::error::Rejection;

use crate::objects::Store;

/// Returns the folder with the rows of each segment, followed by that with its deletes if it has any. Each of `files`
/// has a prefix of the former, and may have one of the latter.
pub(super) async fn segments(storage: &ObjectStorage, files: &[Vec<String>]) -> Result<Vec<Vec<String>>, Rejection> {
    let store = Store::connect_whole(storage).await.map_err(unlisted)?;
    let mut segments = Vec::new();
    for paths in files {
        let (rows, deletes) = match paths.as_slice() {
            [rows] => (list(&store, rows).await?, Vec::new()),
            [rows, deletes] => (list(&store, rows).await?, list(&store, deletes).await?),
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

async fn list(store: &Store, prefix: &str) -> Result<Vec<String>, Rejection> {
    if prefix.is_empty() {
        return Ok(Vec::new());
    }
    store.entries(prefix).await.map_err(|error| unlisted(store.explain(&error)))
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
    use super::*;
    use crate::import::tests::storage;

    #[tokio::test]
    async fn each_segment_is_imported_with_its_own_deletes() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| format!("{}/{name}", home.path().display());
        for folder in ["rows/7/100", "rows/8/100", "deletes/8", "deletes/9"] {
            std::fs::create_dir_all(at(folder)).unwrap();
            std::fs::write(home.path().join(folder).join("1"), "x").unwrap();
        }
        let storage = storage();
        let all = segments(&storage, &[vec![at("rows/"), at("deletes/")]]).await.unwrap();
        assert_eq!(all, [vec![at("rows/7/")], vec![at("rows/8/"), at("deletes/8/")]]);
        let one = segments(&storage, &[vec![at("rows/7"), String::new()]]).await.unwrap();
        assert_eq!(one, [vec![at("rows/7/")]]);
        assert!(segments(&storage, &[vec![at("rows/5")]]).await.is_err());
        assert!(segments(&storage, &[vec![at("rows/"); 3]]).await.is_err());
    }
}
