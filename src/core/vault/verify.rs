//! Verifies a backup: reads it back from its place, restores it into a scratch folder, and looks for its files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use roost_raft::kv::Read;
use roost_raft::machine::Machine;
use roost_raft::storage::rocks::{RocksBudget, RocksEngine};
use roost_raft::types::Member;
use tokio::sync::OwnedMutexGuard;

use super::named_files::NamedFiles;
use super::{Vault, blocking};
use crate::cluster::data_dir;
use crate::cluster::restore::{Restore, restore};
use crate::config::Config;
use crate::objects::Store;
use crate::objects::files::{INDEX_FOLDER, Kind, Place, path};
use crate::pb::backup::Verification;
use crate::pb::common::{IndexState, SegmentState};
use crate::pb::store::{self, Backup};
use crate::state::tables::{COLLECTION_NAMES, SEGMENTS};
use crate::state::{Roost, View};

/// The scratch folder in a data directory. The node removes it when it starts.
pub const SCRATCH: &str = "backup.scratch";
/// A restore needs room for the snapshot file, a copy of it, and the database.
const COPIES: u64 = 3;
/// The restored copy is read once.
const BUDGET: RocksBudget = RocksBudget { block_cache_bytes: 16 << 20, write_buffer_bytes: 16 << 20 };
const PAGE: usize = 1024;

/// A private folder that is removed when this value is dropped.
pub struct Scratch {
    folder: PathBuf,
    /// Excludes other users of the same folder.
    _turn: Option<OwnedMutexGuard<()>>,
}

impl Scratch {
    /// Removes what a killed process has left there.
    pub fn new(folder: PathBuf, turn: Option<OwnedMutexGuard<()>>) -> Result<Self, String> {
        let made = data_dir::remove(&folder).and_then(|()| DirBuilder::new().mode(0o700).create(&folder));
        made.map_err(|error| format!("{}: {error}", folder.display()))?;
        Ok(Scratch { folder, _turn: turn })
    }

    /// Returns the path for the snapshot file.
    pub fn file(&self) -> PathBuf {
        self.folder.join("backup.roost")
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // If this fails, the next use of the folder tries again.
        let _ = data_dir::remove(&self.folder);
    }
}

/// Restores a backup into the scratch folder, and returns what `read` finds in the restored state.
pub async fn restored<T: Send + 'static>(
    config: &Config,
    vault: &Vault,
    backup: &Backup,
    scratch: Scratch,
    read: impl FnOnce(&dyn Read) -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    check_space(&scratch.folder, backup, config.storage.min_free_bytes)?;
    vault.download(backup, &scratch.file()).await?;
    // The thread owns the folder, because it goes on if this task is cancelled.
    let restoring = blocking(move || {
        let (data_dir, members) = (scratch.folder.join("node"), BTreeMap::from([(1, Member::default())]));
        restore(&Restore { file: scratch.file(), data_dir: data_dir.clone(), node_id: 1, members })?;
        let state = RocksEngine::open(&data_dir.join("db"), BUDGET)?;
        Roost.restored(&state)?;
        read(&state)
    });
    restoring.await.map_err(|why| format!("backup {} cannot be restored: {why}", backup.name))
}

/// A verification must not bring the node's disk below its reserve.
fn check_space(folder: &Path, backup: &Backup, reserve: u64) -> Result<(), String> {
    let free = data_dir::free_bytes(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let needed = backup.bytes.saturating_mul(COPIES).saturating_add(reserve);
    let short = || format!("to verify the backup, {} needs {needed} free bytes and has {free}", folder.display());
    (free >= needed).then_some(()).ok_or_else(short)
}

/// Restores a backup into the scratch folder, and looks for the files of its segments and indexes.
pub async fn verify(config: &Config, vault: &Vault, backup: &Backup, scratch: Scratch) -> Result<Verification, String> {
    // The scratch folder itself ends with the restore.
    let folder = scratch.folder.parent().unwrap_or(&scratch.folder).to_owned();
    let (found, named) = restored(config, vault, backup, scratch, move |read| named_files(read, folder)).await?;
    let found = Verification { name: backup.name.clone(), ..found };
    if found.files == 0 {
        return Ok(found);
    }
    let (missing_files, examples) = named.missing_in(&Store::connect(&config.object_storage).await?).await?;
    Ok(Verification { missing_files, examples, ..found })
}

/// Counts the collections, the live segments and their files, and returns these files.
fn named_files(read: &dyn Read, folder: PathBuf) -> io::Result<(Verification, NamedFiles)> {
    let (mut found, mut named, mut after) = (Verification::default(), NamedFiles::new(folder)?, None);
    COLLECTION_NAMES.for_each(read, &(), |_, _| found.collections += 1)?;
    loop {
        let page = SEGMENTS.page(read, &(), after.as_ref(), PAGE)?;
        for (_, segment) in page.iter().filter(|(_, segment)| segment.state() != SegmentState::Dropped) {
            found.segments += 1;
            for name in files_of(&View::new(read), segment)? {
                found.files += 1;
                named.add(&name)?;
            }
        }
        let Some((last, _)) = page.last() else { return Ok((found, named)) };
        after = Some(*last);
    }
}

fn files_of(view: &View<'_>, segment: &store::Segment) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    let &store::Segment { collection_id, partition_id, id: segment_id, .. } = segment;
    let (place, files) = (Place { collection_id, partition_id, segment_id }, view.segments().files(segment_id)?);
    let lists = [
        (Kind::Insert, files.binlogs),
        (Kind::Stats, files.statslogs),
        (Kind::Deltas, files.deltalogs),
        (Kind::Bm25, files.bm25_logs),
    ];
    for (kind, groups) in lists {
        for group in groups {
            names.extend(group.binlogs.iter().map(|log| path("", kind, place, group.field_id, log.log_id)));
        }
    }
    for index in view.tasks().indexes(segment_id)?.iter().filter(|index| index.state() == IndexState::Finished) {
        let folder = format!("{INDEX_FOLDER}/{}/{}/{partition_id}/{segment_id}", index.build_id, index.version);
        names.extend(index.files.iter().map(|file| format!("{folder}/{file}")));
    }
    Ok(names)
}
