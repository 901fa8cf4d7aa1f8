//! Deletes dropped segments and indexes: first their files, then their records.
//!
//! A record is marked as discarded some time before its files are deleted. This grace period lets query nodes finish
//! in-flight load requests that reference the files.

use std::collections::BTreeSet;
use std::io;

use object_store::ObjectMeta;
use roost_platform::objects::files::SegmentPath;
use roost_platform::objects::manifest::{ManifestError, ManifestFile};
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::backup::BackupPins;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::data::garbage::{
    DiscardRecords, GarbageView, INDEX_BATCH_SIZE, PurgeRecords, SEGMENT_BATCH_SIZE,
};

use super::collector::{Collector, GarbageFile, GcError};
use super::marker;
use super::paths::{self, RecordFiles};
use super::unused::UnusedRecords;

/// Query nodes finish a load request within this time.
pub(crate) const LOAD_GRACE_MS: u64 = 10 * 60 * 1000;

/// Returns the segment and build ids that a collection snapshot references. `view` must be the view from which their
/// records were read, because releasing the reference changes those records.
fn held_by_snapshots(view: &View<'_>, ids: impl Iterator<Item = i64>) -> io::Result<BTreeSet<i64>> {
    let mut held = BTreeSet::new();
    for id in ids {
        if SnapshotView::new(view.as_ref()).is_referenced(id)? {
            held.insert(id);
        }
    }
    Ok(held)
}

impl Collector {
    pub(super) async fn delete_records(&mut self) -> Result<(), GcError> {
        let tolerance_ms = self.settings.gc_drop_tolerance_ms;
        let (unused, has_discarded, queried_ms) = self
            .read(move |read| {
                let garbage = GarbageView::new(read);
                let has_discarded =
                    !garbage.discarded_segments(None, 1)?.is_empty() || !garbage.discarded_indexes(None, 1)?.is_empty();
                Ok((UnusedRecords::find(read, tolerance_ms)?, has_discarded, View::new(read).clock_ms()?))
            })
            .await?;
        for vchannels in unused.vchannels.chunks(INDEX_BATCH_SIZE) {
            self.purge_records(PurgeRecords { vchannels: vchannels.to_vec(), ..PurgeRecords::default() }).await?;
        }
        if unused.segments.is_empty() && unused.indexes.is_empty() && !has_discarded {
            return Ok(());
        }
        let loaded = match self.usage.in_use().await {
            Ok(loaded) => loaded,
            Err(reason) => {
                // Without the query nodes' reports, any dropped segment may be in use, so delete nothing.
                self.progress.add_error(reason);
                return Ok(());
            }
        };
        let loaded_segments = loaded.segments.clone();
        let dry = self.run.dry;
        let unused = self.read(move |read| unused.without_needed(read, &loaded_segments, dry)).await?;
        if self.run.dry {
            self.report_dry_run(unused, &loaded.builds).await?
        } else {
            self.discard(&unused).await?
        }
        self.delete_segments(&loaded.segments, queried_ms).await?;
        self.delete_indexes(&loaded.builds, queried_ms).await
    }

    async fn discard(&self, unused: &UnusedRecords) -> Result<(), GcError> {
        let drop_tolerance_ms = self.settings.gc_drop_tolerance_ms;
        for rows in unused.segments.chunks(SEGMENT_BATCH_SIZE) {
            let segments = rows.iter().map(|row| row.id).collect();
            let discard = DiscardRecords { segments, indexes: Vec::new(), drop_tolerance_ms };
            self.leader.propose(discard).await?;
        }
        for rows in unused.indexes.chunks(INDEX_BATCH_SIZE) {
            let indexes = rows.iter().map(|row| (row.segment_id, row.index_id)).collect();
            let discard = DiscardRecords { segments: Vec::new(), indexes, drop_tolerance_ms };
            self.leader.propose(discard).await?;
        }
        Ok(())
    }

    /// Counts the files that a run would discard and delete.
    async fn report_dry_run(&mut self, mut unused: UnusedRecords, loaded: &BTreeSet<i64>) -> Result<(), GcError> {
        let pins = self.pins()?;
        let builds = unused.indexes.iter().map(|index| index.build_id);
        let held =
            held_by_snapshots(&self.leader.view()?, unused.segments.iter().map(|segment| segment.id).chain(builds))?;
        let is_kept = |id: i64| held.contains(&id) || pins.pins_record(id, u64::MAX);
        unused.segments.retain(|segment| !is_kept(segment.id));
        unused.indexes.retain(|index| !is_kept(index.build_id));
        unused.indexes.retain(|index| !loaded.contains(&index.build_id));
        self.progress.segments = self.progress.segments.saturating_add(unused.segments.len() as u64);
        self.progress.indexes = self.progress.indexes.saturating_add(unused.indexes.len() as u64);
        for segment in unused.segments {
            let id = segment.id;
            let collection_id = segment.collection_id;
            let discarded = {
                let view = self.leader.view()?;
                let files = Some(view.segments().files(id)?);
                let indexes = view.tasks().indexes(id)?;
                store::DiscardedSegment { segment: Some(segment), files, indexes, at_ms: 0 }
            };
            let files = self.resolve_files(paths::segment_files(&discarded), collection_id).await?;
            self.delete(&files).await?;
        }
        for index in unused.indexes {
            let collection_id = index.collection_id;
            let discarded = store::DiscardedIndex { index: Some(index), at_ms: 0 };
            let files = self.resolve_files(paths::index_files(&discarded), collection_id).await?;
            self.delete(&files).await?;
        }
        Ok(())
    }

    /// Returns the pins that protect files referenced by backups. Read them after the records, or one may be missed.
    fn pins(&self) -> Result<BackupPins, GcError> {
        Ok(BackupPins::read(self.leader.view()?.as_ref())?)
    }

    /// Whether the files of a discarded record may be deleted now. Its age is measured at the time the query nodes were
    /// queried, because their responses do not include loads that finished later.
    fn is_deletable(&self, queried_ms: u64, discarded_ms: u64, collection_id: i64) -> Result<bool, GcError> {
        let age_ms = queried_ms.saturating_sub(discarded_ms);
        let is_paused = self.leader.view()?.garbage().is_paused(collection_id)?;
        Ok(self.run.dry || (age_ms >= LOAD_GRACE_MS.min(self.settings.gc_drop_tolerance_ms) && !is_paused))
    }

    async fn delete_segments(&mut self, loaded: &BTreeSet<i64>, queried_ms: u64) -> Result<(), GcError> {
        let mut after = None;
        loop {
            let (page, held) = {
                let view = self.leader.view()?;
                let page = view.garbage().discarded_segments(after, SEGMENT_BATCH_SIZE)?;
                let held =
                    held_by_snapshots(&view, page.iter().flat_map(|row| &row.segment).map(|segment| segment.id))?;
                (page, held)
            };
            let pins = self.pins()?;
            let mut records = Vec::new();
            for row in &page {
                let Some(segment) = &row.segment else { continue };
                after = Some(segment.id);
                if held.contains(&segment.id) || pins.pins_record(segment.id, row.at_ms) {
                    continue;
                }
                if !loaded.contains(&segment.id) && self.is_deletable(queried_ms, row.at_ms, segment.collection_id)? {
                    records.push((
                        segment.id,
                        self.resolve_files(paths::segment_files(row), segment.collection_id).await?,
                    ));
                }
            }
            let segments = self.delete_files(records).await?;
            self.progress.segments = self.progress.segments.saturating_add(segments.len() as u64);
            self.purge_records(PurgeRecords { segments, ..PurgeRecords::default() }).await?;
            if page.len() < SEGMENT_BATCH_SIZE {
                return Ok(());
            }
        }
    }

    async fn delete_indexes(&mut self, loaded: &BTreeSet<i64>, queried_ms: u64) -> Result<(), GcError> {
        let mut after = None;
        loop {
            let (page, held) = {
                let view = self.leader.view()?;
                let page = view.garbage().discarded_indexes(after, INDEX_BATCH_SIZE)?;
                let held =
                    held_by_snapshots(&view, page.iter().flat_map(|row| &row.index).map(|index| index.build_id))?;
                (page, held)
            };
            let pins = self.pins()?;
            let mut records = Vec::new();
            for row in &page {
                let Some(index) = &row.index else { continue };
                let key = (index.segment_id, index.index_id);
                after = Some(key);
                if held.contains(&index.build_id) || pins.pins_record(index.build_id, row.at_ms) {
                    continue;
                }
                if !loaded.contains(&index.build_id) && self.is_deletable(queried_ms, row.at_ms, index.collection_id)? {
                    records.push((key, self.resolve_files(paths::index_files(row), index.collection_id).await?));
                }
            }
            let indexes = self.delete_files(records).await?;
            self.progress.indexes = self.progress.indexes.saturating_add(indexes.len() as u64);
            self.purge_records(PurgeRecords { indexes, ..PurgeRecords::default() }).await?;
            if page.len() < INDEX_BATCH_SIZE {
                return Ok(());
            }
        }
    }

    /// Deletes the files of records. Returns the records that have no files left.
    async fn delete_files<K>(&mut self, records: Vec<(K, Vec<GarbageFile>)>) -> Result<Vec<K>, GcError> {
        let files: Vec<GarbageFile> = records.iter().flat_map(|(_, files)| files).cloned().collect();
        let undeleted = self.delete(&files).await?;
        let is_done = |(_, files): &(K, Vec<GarbageFile>)| files.iter().all(|file| !undeleted.contains(&file.path));
        Ok(records.into_iter().filter(is_done).map(|(key, _)| key).collect())
    }

    async fn purge_records(&self, command: PurgeRecords) -> Result<(), GcError> {
        if !self.run.dry && command != PurgeRecords::default() {
            self.leader.propose(command).await?;
        }
        Ok(())
    }

    /// Returns the files of a record, listing its prefixes in the object store.
    async fn resolve_files(&self, files: RecordFiles, collection_id: i64) -> Result<Vec<GarbageFile>, GcError> {
        let mut targets = Vec::with_capacity(files.objects.len());
        for (name, bytes) in files.objects {
            let path = self.store.path(&name).map_err(|error| GcError::Failed(error.to_string()))?;
            targets.push(GarbageFile { path, bytes, collection_id });
        }
        let to_garbage = |file: ObjectMeta| GarbageFile { path: file.location, bytes: file.size, collection_id };
        for prefix in &files.prefixes {
            targets.extend(self.list_files(prefix).await?.into_iter().map(to_garbage));
        }
        if let Some(segment) = &files.with_manifest {
            targets.extend(self.own_files_in_dir(segment).await?.into_iter().map(to_garbage));
        }
        targets.sort_by(|a, b| a.path.cmp(&b.path));
        targets.dedup_by(|a, b| a.path == b.path);
        Ok(targets)
    }

    /// Leaves out what the original of a restored cluster may have added to the segment after the backup.
    async fn own_files_in_dir(&self, segment: &store::Segment) -> Result<Vec<ObjectMeta>, GcError> {
        let mut files = self.list_files(&SegmentPath::of(segment).insert_dir()).await?;
        let ownership = self.leader.view()?.garbage().ownership()?;
        let is_own = |file: &ObjectMeta| !ownership.may_be_foreign(segment.id, marker::modified_ms(file));
        if files.iter().all(is_own) {
            return Ok(files);
        }
        let mut recorded = BTreeSet::new();
        // If the manifest is lost or damaged, the files stay until they are adopted.
        if let Ok(manifest) = ManifestFile::of(segment) {
            match manifest.listed_files(&self.store).await {
                Err(ManifestError::Store(reason)) => return Err(GcError::Failed(reason)),
                listed => recorded.extend(listed.unwrap_or_default()),
            }
            recorded.insert(manifest.name());
        }
        let is_recorded =
            |file: &ObjectMeta| self.store.relative_path(&file.location).is_some_and(|name| recorded.contains(name));
        files.retain(|file| is_own(file) || is_recorded(file));
        Ok(files)
    }
}
