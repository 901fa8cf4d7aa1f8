//! Decides which files an import may read. Data nodes read any path with the cluster's keys, so the cluster's own
//! directories are refused to everybody, and copies of them need a privilege.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_config::{ObjectStoreConfig, StorageKind};
use roost_milvus::access::binlog_import::{ImportSource, TOKEN};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::internal::ImportRequestInternal;
use roost_state_machine::state::catalog::name::truncate;

use super::allowed_dirs::canonicalize;
use super::options;
use crate::DataCoord;
use crate::collection_snapshot::root_dirs;

impl DataCoord {
    /// Returns the request without its token, if its files may be read.
    pub(super) async fn admit_import(
        &self,
        ctx: &CallContext<ImportRequestInternal>,
    ) -> Result<ImportRequestInternal, CallError> {
        self.accounts.check_import(&ctx.call, &ctx.message).await?;
        let source = ImportSource::new(&ctx.message);
        // A backup without deletes has an empty path for them. Anywhere else, that is a prefix of all files.
        let is_backup = options::is_backup(source.options);
        let paths = Vec::from_iter(source.paths.iter().copied().filter(|path| !(is_backup && path.is_empty())));
        refuse_own_files(&self.storage, &paths)?;
        if source.is_binlog() && self.storage.kind == StorageKind::Local {
            refuse_linked_files(&self.storage, &paths).await?;
        }
        let mut request = ctx.message.clone();
        request.options.retain(|option| option.key != TOKEN);
        Ok(request)
    }
}

/// Fails if a path is in one of the cluster's own directories, or is a prefix of one: data nodes list by prefix.
pub(crate) fn refuse_own_files(storage: &ObjectStoreConfig, paths: &[&str]) -> Result<(), Rejection> {
    let dirs = own_dirs(storage);
    paths.iter().try_for_each(|path| refuse_overlap(path, &dirs))
}

/// Like [`refuse_own_files`], after symbolic links are resolved on both sides.
async fn refuse_linked_files(storage: &ObjectStoreConfig, paths: &[&str]) -> Result<(), Rejection> {
    let mut dirs = Vec::new();
    for dir in own_dirs(storage) {
        dirs.push(resolve_links(&dir).await?);
    }
    for path in paths {
        refuse_overlap(&resolve_links(path).await?, &dirs)?;
    }
    Ok(())
}

/// Each has a slash at its end.
fn own_dirs(storage: &ObjectStoreConfig) -> Vec<String> {
    root_dirs(storage).map(|dir| format!("{dir}/")).collect()
}

fn refuse_overlap(path: &str, dirs: &[String]) -> Result<(), Rejection> {
    let error = |reason: &str| Rejection::NotPermitted { detail: format!("the path {:?} {reason}", truncate(path)) };
    // Some stores resolve it and others do not, so its target is unknown.
    if path.split(SEPARATORS).any(|name| name == "..") {
        return Err(error("has the component .."));
    }
    let prefix = normalize(path);
    if dirs.iter().map(|dir| normalize(dir)).any(|dir| prefix.starts_with(&dir) || dir.starts_with(&prefix)) {
        return Err(error("includes the cluster's own files, which no user may name: use a copy"));
    }
    Ok(())
}

/// Azure takes a backslash for a slash.
const SEPARATORS: [char; 2] = ['/', '\\'];

/// Removes what some store ignores: leading and doubled separators, and `.` components. A last separator stays.
fn normalize(path: &str) -> String {
    let (dirs, name) = path.rsplit_once(SEPARATORS).unwrap_or(("", path));
    let dirs = dirs.split(SEPARATORS).filter(|dir| !matches!(*dir, "" | "."));
    dirs.chain([if name == "." { "" } else { name }]).collect::<Vec<_>>().join("/")
}

/// The errors which say that no file has a name.
const ABSENT: [ErrorKind; 4] =
    [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::InvalidFilename, ErrorKind::InvalidInput];

/// Resolves the links in the part of a local path that exists.
async fn resolve_links(path: &str) -> Result<String, Rejection> {
    let mut real = PathBuf::from("/");
    let mut names = Path::new(path).components();
    while let Some(name) = names.next() {
        real.push(name);
        match canonicalize(real.clone()).await {
            Ok(canonical) => real = canonical,
            // Where the rest leads is unknown, because a data node may be able to follow it.
            Err(error) if !ABSENT.contains(&error.kind()) => {
                return Err(Rejection::Unavailable { detail: format!("cannot resolve {:?}: {error}", truncate(path)) });
            }
            Err(_) => real.extend(names.by_ref()),
        }
    }
    Ok(format!("{}{}", real.display(), if path.ends_with('/') { "/" } else { "" }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_reaches_the_clusters_own_directories() {
        let storage = ObjectStoreConfig::default();
        let rows = ["files/insert_log/1/2/", "files/insert_log/1/2/3/_data/a.parquet", "files/delta_log", "files/wp/1"];
        let prefixes = ["", "/", ".", "f", "files", "files/", "files/.", "files/ins"];
        let tricks = ["/files/insert_log/1", "files//insert_log/", "./files/./wp/", "x/../files/wp/1", "files\\wp\\1"];
        let others = ["files/snapshots/1/metadata/2.json", "files/roost_backups/a"];
        for path in [&rows[..], &prefixes, &tricks, &others].concat() {
            assert_eq!(
                refuse_own_files(&storage, &["a.json", path]).map_err(|error| error.code()),
                Err(1401),
                "{path}"
            );
        }
        for path in ["a..json", "files/a.json", "files/insert_log2/", "backup/b/binlogs/insert_log/1/", "files2/wp/"] {
            assert_eq!(refuse_own_files(&storage, &[path]), Ok(()), "{path}");
        }
    }

    #[tokio::test]
    async fn no_link_reaches_them() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| format!("{}/{name}", home.path().display());
        std::fs::create_dir_all(at("store/insert_log")).unwrap();
        for (link, target) in [("root", "store"), ("rows", "store/insert_log")] {
            std::os::unix::fs::symlink(at(target), at(link)).unwrap();
        }
        let storage = ObjectStoreConfig { kind: StorageKind::Local, root_path: at("root"), ..Default::default() };
        for (name, is_allowed) in [("store/insert_log/1/", false), ("rows/1/2", false), ("store/backup/1/", true)] {
            assert_eq!(refuse_linked_files(&storage, &[&at(name)]).await.is_ok(), is_allowed, "{name}");
        }
    }
}
