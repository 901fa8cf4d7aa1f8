//! Deletes unused LOB files, which hold long TEXT values. They belong to a partition, not to a segment, because the
//! results of a compaction share the files of their inputs.
//!
//! A file stays while the manifest of any record lists it. That includes dropped and discarded segments, whose records
//! stay as long as an undrop, a snapshot or a backup needs them.

use std::collections::BTreeSet;
use std::io;

use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectMeta;
use roost_platform::objects::files::BinlogKind;
use roost_platform::objects::manifest::{CONCURRENT_MANIFESTS, LOB_DIR, ManifestError, ManifestFile};
use roost_raft::kv::Read;
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::cluster::backup::BackupPins;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::data::garbage::FileOwnership;
use roost_state_machine::state::data::import::ImportView;
use roost_state_machine::state::{View, physical_ms};

use super::collector::{Collector, GarbageFile, GcError};
use super::marker;

/// Tolerated skew between the object store's clock and the cluster's.
const CLOCK_SKEW_MS: u64 = 10 * 60 * 1000;

/// A partition that has LOB files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LobPartition {
    collection_id: i64,
    partition_id: i64,
}

/// What may need a partition's LOB files, according to one view.
struct LobUsers {
    segments: Vec<store::Segment>,
    /// Files from this time on may be the unreported work of a node.
    writing_since_ms: u64,
    pins: BackupPins,
    ownership: FileOwnership,
}

impl LobPartition {
    /// Returns the partition of a LOB file, and `None` for any other name.
    pub(super) fn of(name: &str) -> Option<Self> {
        let parts: Vec<&str> = name.split('/').collect();
        let [_, collection, partition, LOB_DIR, _, "_data", _] = parts.as_slice() else { return None };
        let found = LobPartition { collection_id: collection.parse().ok()?, partition_id: partition.parse().ok()? };
        name.starts_with(&found.dir()).then_some(found)
    }

    fn dir(self) -> String {
        format!("{}/{}/{}/{LOB_DIR}", BinlogKind::Insert.prefix(), self.collection_id, self.partition_id)
    }

    fn users(self, read: &dyn Read) -> io::Result<LobUsers> {
        let view = View::new(read);
        let mut segments = view.segments().by_collection(self.collection_id, Some(self.partition_id))?;
        let writing_since_ms = self.writing_since_ms(&view, &segments)?.saturating_sub(CLOCK_SKEW_MS);
        segments.extend(view.garbage().discarded_in_partition(self.collection_id, self.partition_id)?);
        segments.retain(|row| !row.manifest_path.is_empty());
        Ok(LobUsers {
            segments,
            writing_since_ms,
            pins: BackupPins::read(read)?,
            ownership: view.garbage().ownership()?,
        })
    }

    /// Returns when the oldest unfinished writer began.
    fn writing_since_ms(self, view: &View<'_>, segments: &[store::Segment]) -> io::Result<u64> {
        if self.partition_id >= view.next_id()? || self.is_being_filled(view)? {
            return Ok(0);
        }
        let mut since_ms = u64::MAX;
        for row in segments.iter().filter(|row| row.state() != SegmentState::Dropped) {
            // A sort runs soon after the flush, so the first row's time bounds it too.
            if row.state() != SegmentState::Flushed || view.tasks().has_task(row.id, TaskKind::Sort)? {
                since_ms = since_ms.min(physical_ms(view.segments().min_row_ts(row)?));
            }
        }
        for vchannel in segments.iter().map(|row| &row.vchannel).collect::<BTreeSet<_>>() {
            let tasks = view.tasks().channel_compactions(vchannel)?;
            since_ms = tasks.iter().filter(|task| task.node != 0).map(|task| task.assigned_ms).fold(since_ms, u64::min);
        }
        Ok(since_ms)
    }

    /// Whether a bulk import or a restore writes into the collection.
    fn is_being_filled(self, view: &View<'_>) -> io::Result<bool> {
        let imports = ImportView::new(view.as_ref());
        for id in imports.open_job_ids()? {
            if imports.job(id)?.is_some_and(|job| job.collection_id == self.collection_id) {
                return Ok(true);
            }
        }
        SnapshotView::new(view.as_ref()).is_restoring(self.collection_id)
    }
}

impl Collector {
    /// The records are read after the listing. So the writer of each listed file has reported it, still runs, or has
    /// failed. A later compaction can only reuse files that these records list.
    pub(super) async fn delete_unused_lobs(&mut self, partition: LobPartition) -> Result<(), GcError> {
        let dir = partition.dir();
        let mut listing = self.list_files(&dir).await?;
        self.read_barrier().await?;
        let LobUsers { segments, writing_since_ms, pins, ownership } =
            self.read(move |read| partition.users(read)).await?;
        listing.retain(|file| !ownership.may_be_foreign(partition.partition_id, marker::modified_ms(file)));
        let now_ms = self.leader.view()?.clock_ms()?.min(self.scan_time_ms());
        let is_settled = |written_ms: u64| {
            written_ms < writing_since_ms && now_ms.saturating_sub(written_ms) >= self.settings.gc_missing_tolerance_ms
        };
        if !listing.iter().map(marker::modified_ms).any(is_settled) {
            return Ok(());
        }
        let used = match self.listed_lobs(segments, &dir).await {
            Ok(Some(used)) => used,
            Ok(None) => return Ok(()),
            Err(error) => {
                self.progress.add_error(format!("all files in {dir} stay: {error}"));
                return Ok(());
            }
        };
        let is_garbage = |file: &ObjectMeta| {
            let written_ms = marker::modified_ms(file);
            let name = self.store.relative_path(&file.location).filter(|name| LobPartition::of(name).is_some());
            is_settled(written_ms) && name.is_some_and(|name| !used.contains(name) && !pins.pins_file(name, written_ms))
        };
        let collection_id = partition.collection_id;
        let to_garbage = |file: ObjectMeta| GarbageFile { path: file.location, bytes: file.size, collection_id };
        let garbage: Vec<GarbageFile> = listing.into_iter().filter(is_garbage).map(to_garbage).collect();
        self.delete(&garbage).await.map(drop)
    }

    /// Returns `None` while a dropped segment lacks its manifest. That is normal during its deletion, but an undrop or
    /// a snapshot may also need its files.
    async fn listed_lobs(
        &self,
        segments: Vec<store::Segment>,
        dir: &str,
    ) -> Result<Option<BTreeSet<String>>, ManifestError> {
        let read = |segment: store::Segment| async move {
            match ManifestFile::of(&segment)?.listed_files(&self.store).await {
                Err(ManifestError::Missing(_)) if segment.state() == SegmentState::Dropped => {
                    tracing::info!(segment = segment.id, dir, "LOB files stay while a manifest is missing");
                    Ok(None)
                }
                listed => listed.map(Some),
            }
        };
        let mut lists = stream::iter(segments).map(read).buffered(CONCURRENT_MANIFESTS);
        let mut used = BTreeSet::new();
        while let Some(listed) = lists.try_next().await? {
            let Some(names) = listed else { return Ok(None) };
            used.extend(names.into_iter().filter(|name| name.starts_with(dir)));
        }
        Ok(Some(used))
    }
}
