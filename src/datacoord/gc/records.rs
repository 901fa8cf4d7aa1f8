//! Deletes dropped segments and indexes: first their files, then their records.
//!
//! Each record is discarded some time before its files are deleted. In this time, query nodes finish orders that name
//! the files.

use std::collections::BTreeSet;
use std::io;

use roost_core::pb::store;
use roost_core::state::backup::Pins;
use roost_core::state::collection_snapshot::SnapshotView;
use roost_core::state::garbage::{Discard, Forget, GarbageView, INDEXES_AT_ONCE, SEGMENTS_AT_ONCE};
use roost_core::state::{GarbageCommand, View};

use super::collector::{Collector, Halt, Target};
use super::names::{self, Files};
use super::unused::Unused;

/// Query nodes finish orders within this time.
pub(crate) const ORDERS_MS: u64 = 10 * 60 * 1000;

/// Returns the segments and builds whose files a snapshot names. The view must be that of their records, because the
/// end of a hold changes these.
fn held(view: &View<'_>, ids: impl Iterator<Item = i64>) -> io::Result<BTreeSet<i64>> {
    let mut found = BTreeSet::new();
    for id in ids {
        if SnapshotView::new(view.as_ref()).holds(id)? {
            found.insert(id);
        }
    }
    Ok(found)
}

impl Collector {
    pub(super) async fn delete_records(&mut self) -> Result<(), Halt> {
        let tolerance_ms = self.settings.gc_drop_tolerance_ms;
        let (unused, is_open, asked_ms) = self
            .read(move |read| {
                let garbage = GarbageView::new(read);
                let is_open =
                    !garbage.discarded_segments(None, 1)?.is_empty() || !garbage.discarded_indexes(None, 1)?.is_empty();
                Ok((Unused::find(read, tolerance_ms)?, is_open, View::new(read).clock_ms()?))
            })
            .await?;
        for vchannels in unused.vchannels.chunks(INDEXES_AT_ONCE) {
            self.forget(Forget { vchannels: vchannels.to_vec(), ..Forget::default() }).await?;
        }
        if unused.segments.is_empty() && unused.indexes.is_empty() && !is_open {
            return Ok(());
        }
        let loaded = match self.loaded.in_use().await {
            Ok(loaded) => loaded,
            Err(why) => {
                // Any dropped segment may be in use.
                self.progress.fail(why);
                return Ok(());
            }
        };
        let (known, dry) = (loaded.segments.clone(), self.run.dry);
        let unused = self.read(move |read| unused.without_needed(read, &known, dry)).await?;
        match self.run.dry {
            true => self.show(unused, &loaded.builds).await?,
            false => self.discard(&unused).await?,
        }
        self.delete_segments(&loaded.segments, asked_ms).await?;
        self.delete_indexes(&loaded.builds, asked_ms).await
    }

    async fn discard(&self, unused: &Unused) -> Result<(), Halt> {
        let drop_tolerance_ms = self.settings.gc_drop_tolerance_ms;
        for rows in unused.segments.chunks(SEGMENTS_AT_ONCE) {
            let segments = rows.iter().map(|row| row.id).collect();
            let discard = Discard { segments, indexes: Vec::new(), drop_tolerance_ms };
            self.propose(GarbageCommand::Discard(discard)).await?;
        }
        for rows in unused.indexes.chunks(INDEXES_AT_ONCE) {
            let indexes = rows.iter().map(|row| (row.segment_id, row.index_id)).collect();
            let discard = Discard { segments: Vec::new(), indexes, drop_tolerance_ms };
            self.propose(GarbageCommand::Discard(discard)).await?;
        }
        Ok(())
    }

    /// Counts the files that a run would discard and delete.
    async fn show(&mut self, mut unused: Unused, loaded: &BTreeSet<i64>) -> Result<(), Halt> {
        let pins = self.pins()?;
        let builds = unused.indexes.iter().map(|index| index.build_id);
        let held = held(&self.leader.view()?, unused.segments.iter().map(|segment| segment.id).chain(builds))?;
        let is_kept = |id: i64| held.contains(&id) || pins.keeps_record(id, u64::MAX);
        unused.segments.retain(|segment| !is_kept(segment.id));
        unused.indexes.retain(|index| !is_kept(index.build_id));
        unused.indexes.retain(|index| !loaded.contains(&index.build_id));
        self.progress.segments = self.progress.segments.saturating_add(unused.segments.len() as u64);
        self.progress.indexes = self.progress.indexes.saturating_add(unused.indexes.len() as u64);
        for segment in unused.segments {
            let (id, collection_id) = (segment.id, segment.collection_id);
            let discarded = {
                let view = self.leader.view()?;
                let (files, indexes) = (Some(view.segments().files(id)?), view.tasks().indexes(id)?);
                store::DiscardedSegment { segment: Some(segment), files, indexes, at_ms: 0 }
            };
            let files = self.targets(names::of_segment(&discarded), collection_id).await?;
            self.delete(&files).await?;
        }
        for index in unused.indexes {
            let collection_id = index.collection_id;
            let discarded = store::DiscardedIndex { index: Some(index), at_ms: 0 };
            let files = self.targets(names::of_index(&discarded), collection_id).await?;
            self.delete(&files).await?;
        }
        Ok(())
    }

    /// Returns the backups whose files stay. They must be read after the records.
    fn pins(&self) -> Result<Pins, Halt> {
        Ok(Pins::read(self.leader.view()?.as_ref())?)
    }

    /// Whether the files of a discarded record may be deleted now. Its age counts until the query nodes were asked,
    /// because orders that they finished later are not in their answers.
    fn is_ripe(&self, asked_ms: u64, at_ms: u64, collection_id: i64) -> Result<bool, Halt> {
        let age_ms = asked_ms.saturating_sub(at_ms);
        let is_paused = self.leader.view()?.garbage().is_paused(collection_id)?;
        Ok(self.run.dry || (age_ms >= ORDERS_MS.min(self.settings.gc_drop_tolerance_ms) && !is_paused))
    }

    async fn delete_segments(&mut self, loaded: &BTreeSet<i64>, asked_ms: u64) -> Result<(), Halt> {
        let mut after = None;
        loop {
            let (page, held) = {
                let view = self.leader.view()?;
                let page = view.garbage().discarded_segments(after, SEGMENTS_AT_ONCE)?;
                let held = held(&view, page.iter().flat_map(|row| &row.segment).map(|segment| segment.id))?;
                (page, held)
            };
            let (pins, mut records) = (self.pins()?, Vec::new());
            for row in &page {
                let Some(segment) = &row.segment else { continue };
                after = Some(segment.id);
                if held.contains(&segment.id) || pins.keeps_record(segment.id, row.at_ms) {
                    continue;
                }
                if !loaded.contains(&segment.id) && self.is_ripe(asked_ms, row.at_ms, segment.collection_id)? {
                    records.push((segment.id, self.targets(names::of_segment(row), segment.collection_id).await?));
                }
            }
            let segments = self.delete_of(records).await?;
            self.progress.segments = self.progress.segments.saturating_add(segments.len() as u64);
            self.forget(Forget { segments, ..Forget::default() }).await?;
            if page.len() < SEGMENTS_AT_ONCE {
                return Ok(());
            }
        }
    }

    async fn delete_indexes(&mut self, loaded: &BTreeSet<i64>, asked_ms: u64) -> Result<(), Halt> {
        let mut after = None;
        loop {
            let (page, held) = {
                let view = self.leader.view()?;
                let page = view.garbage().discarded_indexes(after, INDEXES_AT_ONCE)?;
                let held = held(&view, page.iter().flat_map(|row| &row.index).map(|index| index.build_id))?;
                (page, held)
            };
            let (pins, mut records) = (self.pins()?, Vec::new());
            for row in &page {
                let Some(index) = &row.index else { continue };
                let key = (index.segment_id, index.index_id);
                after = Some(key);
                if held.contains(&index.build_id) || pins.keeps_record(index.build_id, row.at_ms) {
                    continue;
                }
                if !loaded.contains(&index.build_id) && self.is_ripe(asked_ms, row.at_ms, index.collection_id)? {
                    records.push((key, self.targets(names::of_index(row), index.collection_id).await?));
                }
            }
            let indexes = self.delete_of(records).await?;
            self.progress.indexes = self.progress.indexes.saturating_add(indexes.len() as u64);
            self.forget(Forget { indexes, ..Forget::default() }).await?;
            if page.len() < INDEXES_AT_ONCE {
                return Ok(());
            }
        }
    }

    /// Deletes the files of records. Returns the records that have no files left.
    async fn delete_of<K>(&mut self, records: Vec<(K, Vec<Target>)>) -> Result<Vec<K>, Halt> {
        let files: Vec<Target> = records.iter().flat_map(|(_, files)| files).cloned().collect();
        let left = self.delete(&files).await?;
        let is_done = |(_, files): &(K, Vec<Target>)| files.iter().all(|file| !left.contains(&file.path));
        Ok(records.into_iter().filter(is_done).map(|(key, _)| key).collect())
    }

    async fn forget(&self, forget: Forget) -> Result<(), Halt> {
        if !self.run.dry && forget != Forget::default() {
            self.propose(GarbageCommand::Forget(forget)).await?;
        }
        Ok(())
    }

    /// Returns the files of a record.
    async fn targets(&self, files: Files, collection_id: i64) -> Result<Vec<Target>, Halt> {
        let mut targets = Vec::with_capacity(files.named.len());
        for (name, bytes) in files.named {
            let path = self.store.path(&name).map_err(|error| Halt::Failed(error.to_string()))?;
            targets.push(Target { path, bytes, collection_id });
        }
        for folder in &files.folders {
            targets.extend(self.files_in(folder, collection_id).await?);
        }
        targets.sort_by(|one, other| one.path.cmp(&other.path));
        targets.dedup_by(|one, other| one.path == other.path);
        Ok(targets)
    }
}
