//! Verifies a backup: reads it back from its place, restores it into a scratch folder, and looks for its files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use futures::StreamExt;
use roost_raft::kv::Read;
use roost_raft::machine::Machine;
use roost_raft::storage::rocks::{RocksBudget, RocksEngine};
use roost_raft::types::Member;
use tokio::sync::OwnedMutexGuard;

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
const EXAMPLES_MAX: usize = 10;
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
    let (found, mut missing) = restored(config, vault, backup, scratch, named_files).await?;
    let files = missing.len() as u64;
    if files > 0 {
        remove_existing(&Store::connect(&config.object_storage).await?, &mut missing).await?;
    }
    let (name, missing_files) = (backup.name.clone(), missing.len() as u64);
    Ok(Verification { name, files, missing_files, examples: missing.into_iter().take(EXAMPLES_MAX).collect(), ..found })
}

/// Lists whole folders, which takes a thousandth of the requests of asking for each file.
async fn remove_existing(store: &Store, names: &mut BTreeSet<String>) -> Result<(), String> {
    let folders = names.iter().filter_map(|name| name.split_once('/')).map(|(folder, _)| folder.to_owned());
    let folders: BTreeSet<String> = folders.collect();
    for folder in folders {
        let mut listing = store.scan(&folder);
        while let Some(file) = listing.next().await {
            let file = file.map_err(|error| format!("cannot list {folder}: {}", store.explain(&error)))?;
            names.remove(store.name(&file.location).unwrap_or_default());
        }
    }
    Ok(())
}

/// Counts the collections and the live segments, and returns the files of these segments.
fn named_files(read: &dyn Read) -> io::Result<(Verification, BTreeSet<String>)> {
    let (mut found, mut names, mut after) = (Verification::default(), BTreeSet::new(), None);
    COLLECTION_NAMES.for_each(read, &(), |_, _| found.collections += 1)?;
    loop {
        let page = SEGMENTS.page(read, &(), after.as_ref(), PAGE)?;
        for (_, segment) in page.iter().filter(|(_, segment)| segment.state() != SegmentState::Dropped) {
            found.segments += 1;
            add_files(&View::new(read), segment, &mut names)?;
        }
        let Some((last, _)) = page.last() else { return Ok((found, names)) };
        after = Some(*last);
    }
}

fn add_files(view: &View<'_>, segment: &store::Segment, names: &mut BTreeSet<String>) -> io::Result<()> {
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
    Ok(())
}
