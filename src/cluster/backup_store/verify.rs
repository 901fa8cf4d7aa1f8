//! Verifies a backup: downloads it, restores it into a scratch directory, and checks that its data files exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use futures::{StreamExt, stream};
use roost_config::Config;
use roost_platform::objects::StorageClient;
use roost_platform::objects::files::segment_file_paths;
use roost_platform::objects::manifest::{CONCURRENT_MANIFESTS, ManifestError, ManifestFile};
use roost_raft::kv::Read;
use roost_raft::machine::Machine;
use roost_raft::storage::rocks::{RocksBudget, RocksEngine};
use roost_raft::types::Member;
use roost_state_machine::pb::backup::Verification;
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::store::{self, Backup};
use roost_state_machine::state::engine::tables::{COLLECTION_NAMES, SEGMENTS};
use roost_state_machine::state::{Roost, View};
use tokio::sync::OwnedMutexGuard;

use super::referenced_files::ReferencedFiles;
use super::{BackupStore, ReadError, run_blocking};
use crate::data_dir;
use crate::restore::{RestoreOptions, restore};

/// The name of the scratch directory inside the data directory. The node removes it at startup.
pub const SCRATCH_DIR: &str = "backup.scratch";
/// A restore needs disk space for the snapshot file, a copy of it, and the database.
const SPACE_FACTOR: u64 = 3;
/// A small memory budget suffices, because the restored copy is read only once.
const BUDGET: RocksBudget = RocksBudget { block_cache_bytes: 16 << 20, write_buffer_bytes: 16 << 20 };
const PAGE_SIZE: usize = 1024;

/// A private directory that is removed when this value is dropped.
pub struct ScratchDir {
    dir: PathBuf,
    /// Prevents concurrent use of the same directory.
    _guard: Option<OwnedMutexGuard<()>>,
}

impl ScratchDir {
    /// Creates the directory, first removing any leftovers of a killed process.
    pub fn new(dir: PathBuf, guard: Option<OwnedMutexGuard<()>>) -> Result<Self, String> {
        let result = data_dir::remove(&dir).and_then(|()| DirBuilder::new().mode(0o700).create(&dir));
        result.map_err(|error| format!("{}: {error}", dir.display()))?;
        Ok(ScratchDir { dir, _guard: guard })
    }

    pub fn file(&self) -> PathBuf {
        self.dir.join("backup.roost")
    }

    /// Returns the place for temporary files that outlive this directory.
    pub fn spill_dir(&self) -> PathBuf {
        self.dir.parent().unwrap_or(&self.dir).to_owned()
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // If this fails, the next use of the directory tries again.
        let _ = data_dir::remove(&self.dir);
    }
}

/// Restores a backup into the scratch directory, and runs `read` on the restored state.
pub async fn with_restored<T: Send + 'static>(
    config: &Config,
    store: &BackupStore,
    backup: &Backup,
    scratch: ScratchDir,
    read: impl FnOnce(&dyn Read) -> io::Result<T> + Send + 'static,
) -> Result<T, ReadError> {
    check_space(&scratch.dir, backup, config.storage.min_free_bytes)?;
    store.download(backup, &scratch.file()).await?;
    let result = read_restored(scratch.file(), scratch, read).await;
    // These very bytes were restored once before the backup was published.
    result.map_err(|reason| ReadError::Inconclusive(format!("backup {} cannot be restored: {reason}", backup.name)))
}

/// Restores a snapshot file into the scratch directory, and runs `read` on the restored state.
pub async fn read_restored<T: Send + 'static>(
    file: PathBuf,
    scratch: ScratchDir,
    read: impl FnOnce(&dyn Read) -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    // The blocking thread owns the directory, because it keeps running if this task is cancelled.
    let task = run_blocking(move || {
        let data_dir = scratch.dir.join("node");
        let members = BTreeMap::from([(1, Member::default())]);
        restore(&RestoreOptions { file, data_dir: data_dir.clone(), node_id: 1, members })?;
        let state = RocksEngine::open(&data_dir.join("db"), BUDGET)?;
        Roost.on_restore(&state)?;
        read(&state)
    });
    task.await
}

/// A verification must not bring the node's disk below its reserve.
fn check_space(dir: &Path, backup: &Backup, reserve: u64) -> Result<(), String> {
    let free = data_dir::free_bytes(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let needed = backup.bytes.saturating_mul(SPACE_FACTOR).saturating_add(reserve);
    let no_space = || format!("to verify the backup, {} needs {needed} free bytes and has {free}", dir.display());
    (free >= needed).then_some(()).ok_or_else(no_space)
}

/// Restores a backup into the scratch directory, and checks that its segment and index files exist.
pub async fn verify(
    config: &Config,
    store: &BackupStore,
    backup: &Backup,
    scratch: ScratchDir,
) -> Result<Verification, ReadError> {
    let dir = scratch.spill_dir();
    let files = with_restored(config, store, backup, scratch, move |read| StateFiles::collect(read, dir)).await?;
    Ok(Verification { name: backup.name.clone(), ..files.verify(config).await? })
}

/// The files that the live segments of a state reference.
pub struct StateFiles {
    report: Verification,
    files: ReferencedFiles,
    manifests: Vec<ManifestFile>,
}

impl StateFiles {
    pub fn collect(read: &dyn Read, spill_dir: PathBuf) -> io::Result<Self> {
        let (report, files) = collect_files(read, spill_dir)?;
        Ok(StateFiles { report, files, manifests: collect_manifests(read)? })
    }

    pub fn is_empty(&self) -> bool {
        self.report.files == 0
    }

    /// Looks for them in the object store.
    pub async fn verify(self, config: &Config) -> Result<Verification, ReadError> {
        if self.is_empty() {
            return Ok(self.report);
        }
        let StateFiles { mut report, mut files, manifests } = self;
        let objects = StorageClient::connect(&config.object_storage).await?;
        report.files += add_listed_files(&objects, manifests, &mut files).await?;
        let (missing_files, examples) = files.find_missing(&objects).await?;
        Ok(Verification { missing_files, examples, ..report })
    }
}

/// Returns the manifests of the live Storage V3 segments.
fn collect_manifests(read: &dyn Read) -> io::Result<Vec<ManifestFile>> {
    let segments = View::new(read).segments().v3_segments(usize::MAX)?;
    let with_manifest = segments.iter().filter(|segment| segment.has_manifest());
    with_manifest.map(|segment| ManifestFile::of(segment).map_err(io::Error::other)).collect()
}

/// Adds the files that the manifests list, and returns their number.
async fn add_listed_files(
    objects: &StorageClient,
    manifests: Vec<ManifestFile>,
    files: &mut ReferencedFiles,
) -> Result<u64, ReadError> {
    let read = |manifest: ManifestFile| async move { manifest.listed_files(objects).await };
    let mut lists = stream::iter(manifests).map(read).buffered(CONCURRENT_MANIFESTS);
    let mut count = 0;
    while let Some(list) = lists.next().await {
        let names = match list {
            // The manifest is among the referenced files, so it is reported with them.
            Err(ManifestError::Missing(_)) => continue,
            Err(ManifestError::Store(reason)) => return Err(ReadError::Inconclusive(reason)),
            list => list.map_err(|error| ReadError::Damaged(error.to_string()))?,
        };
        names.iter().try_for_each(|name| files.add(name)).map_err(|error| error.to_string())?;
        count += names.len() as u64;
    }
    Ok(count)
}

/// Counts the collections, the live segments and their files, and returns these files.
fn collect_files(read: &dyn Read, dir: PathBuf) -> io::Result<(Verification, ReferencedFiles)> {
    let mut report = Verification::default();
    let mut files = ReferencedFiles::new(dir)?;
    let mut after = None;
    COLLECTION_NAMES.for_each(read, &(), |_, _| report.collections += 1)?;
    loop {
        let page = SEGMENTS.page(read, &(), after.as_ref(), PAGE_SIZE)?;
        for (_, segment) in page.iter().filter(|(_, segment)| segment.state() != SegmentState::Dropped) {
            report.segments += 1;
            for name in segment_files(&View::new(read), segment)? {
                report.files += 1;
                files.add(&name)?;
            }
        }
        let Some((last, _)) = page.last() else { return Ok((report, files)) };
        after = Some(*last);
    }
}

fn segment_files(view: &View<'_>, segment: &store::Segment) -> io::Result<BTreeSet<String>> {
    let files = view.segments().files(segment.id)?;
    let indexes = view.tasks().indexes(segment.id)?;
    Ok(segment_file_paths(segment, &files, &indexes).into_iter().collect())
}

#[cfg(test)]
mod tests {
    use roost_raft::kv::{MemTables, Txn};
    use roost_state_machine::pb::data::{Binlog, FieldBinlog};
    use roost_state_machine::state::data::segment;

    use super::*;

    #[test]
    fn binlog_paths_are_not_derived_for_a_segment_with_a_manifest() {
        let binlogs = vec![FieldBinlog { binlogs: vec![Binlog::default()], ..Default::default() }];
        let files = store::SegmentFiles { binlogs, ..Default::default() };
        for (manifest_path, expected) in [("", 1), ("manifest", 0)] {
            let tables = MemTables::default();
            let mut txn = Txn::new(&tables);
            let row = store::Segment { id: 1, manifest_path: manifest_path.into(), ..Default::default() };
            segment::insert(&mut txn, &row, &files, &[]).unwrap();
            assert_eq!(segment_files(&View::new(&txn), &row).unwrap().len(), expected);
        }
    }
}
