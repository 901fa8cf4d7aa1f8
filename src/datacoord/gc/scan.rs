//! Deletes orphan files: the output of failed tasks, and of nodes that died before reporting it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime};

use futures::{StreamExt, TryStreamExt};
use object_store::ObjectMeta;
use roost_cluster::call_error::CallError;
use roost_raft::injected_bug;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::backup::BackupPins;
use roost_state_machine::state::data::garbage::{FileOrigin, GarbageView};

use super::collector::{Collector, FILES_PER_STEP, GarbageFile, GcError};
use super::lobs::LobPartition;
use super::matcher::{FileMatcher, SCAN_PREFIXES};
use super::{Markers, marker, paths};

/// Stands for the collection of a file whose owner is unknown. Every GC pause applies to such a file.
const UNKNOWN_COLLECTION_ID: i64 = 0;

/// How long a read barrier may wait for a quorum.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Files that no metadata record references.
#[derive(Default)]
pub(super) struct Orphans {
    deletable: Vec<GarbageFile>,
    /// Files written by another cluster.
    pub foreign: Vec<ObjectMeta>,
}

impl Collector {
    pub(super) async fn delete_orphans(&mut self) -> Result<(), GcError> {
        // Only its age protects a file that a node has yet to report. Use the store's clock, as ours may be ahead.
        let markers = Markers::new(&self.store, self.leader.raft().as_ref(), &self.settings)?;
        self.store_now_ms = markers.store_time_ms().await;
        let mut with_lobs = BTreeSet::new();
        for prefix in SCAN_PREFIXES {
            let mut listing = self.store.scan(prefix).try_chunks(FILES_PER_STEP);
            while let Some(files) = listing.next().await {
                let files = files.map_err(|error| self.list_error(prefix, &error.1))?;
                let names = files.iter().filter_map(|file| self.store.relative_path(&file.location));
                with_lobs.extend(names.filter_map(LobPartition::of));
                let orphans = self.find_orphans(files).await?;
                self.delete(&orphans.deletable).await?;
            }
        }
        for partition in with_lobs {
            self.delete_unused_lobs(partition).await?;
        }
        self.remove_empty_dirs().await
    }

    /// A local store would otherwise keep the directories of all former segments, and every scan would walk them.
    async fn remove_empty_dirs(&mut self) -> Result<(), GcError> {
        if self.run.dry {
            return Ok(());
        }
        let before_ms = self.scan_time_ms().saturating_sub(self.settings.gc_missing_tolerance_ms);
        let before = SystemTime::UNIX_EPOCH + Duration::from_millis(before_ms);
        for prefix in SCAN_PREFIXES {
            self.store.remove_empty_dirs(prefix, before).await.map_err(|error| self.list_error(prefix, &error))?;
        }
        Ok(())
    }

    pub(super) async fn read_barrier(&self) -> Result<(), CallError> {
        self.leader.raft().read_barrier(Instant::now() + READ_TIMEOUT).await?;
        Ok(())
    }

    /// Returns the time against which the age of files is measured.
    pub(super) fn scan_time_ms(&self) -> u64 {
        self.store_now_ms.unwrap_or_else(|| self.leader.now_ms())
    }

    /// Returns the orphans among `files`. The metadata is read after the listing, so it includes every file that was
    /// reported before the listing.
    pub(super) async fn find_orphans(&self, files: Vec<ObjectMeta>) -> Result<Orphans, GcError> {
        self.read_barrier().await?;
        let with_name = |file: ObjectMeta| Some((self.store.relative_path(&file.location)?.to_owned(), file));
        let files: Vec<_> = files.into_iter().filter_map(with_name).collect();
        let tolerance_ms = self.settings.gc_missing_tolerance_ms;
        let dry = self.run.dry;
        let wall_ms = self.scan_time_ms();
        self.read(move |read| {
            let pins = BackupPins::read(read)?;
            let garbage = GarbageView::new(read);
            let now_ms = View::new(read).clock_ms()?.min(wall_ms);
            let mut matcher = FileMatcher::new(read)?;
            let ownership = garbage.ownership()?;
            let mut orphans = Orphans::default();
            for (name, file) in files {
                if injected_bug::is_active("collect-live-files") {
                    orphans.deletable.push(GarbageFile { path: file.location, bytes: file.size, collection_id: 0 });
                    continue;
                }
                let highest_id = paths::highest_id(&name);
                let written_ms = marker::modified_ms(&file);
                let origin = ownership.origin(highest_id, written_ms);
                let is_recent = now_ms.saturating_sub(written_ms) < tolerance_ms;
                if is_recent && origin != FileOrigin::Foreign {
                    continue;
                }
                // No record can refer to an unallocated id, so such a file is always an orphan.
                let orphan = if ownership.is_unallocated(highest_id) {
                    Some(UNKNOWN_COLLECTION_ID)
                } else {
                    matcher.collection_if_orphan(&name)?
                };
                let Some(collection_id) = orphan else { continue };
                if origin == FileOrigin::Foreign {
                    orphans.foreign.push(file);
                } else if !pins.pins_file(&name, written_ms) && (dry || !garbage.is_paused(collection_id)?) {
                    orphans.deletable.push(GarbageFile { path: file.location, bytes: file.size, collection_id });
                }
            }
            Ok(orphans)
        })
        .await
    }
}
