//! Resolves interrupted compactions. Milvus saves a compaction's results and then drops its inputs, each in several
//! transactions. Roost does both atomically, so an import must keep either the inputs or the results.

use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::data::SegmentInfo;

use super::path;
use crate::catalog::Catalog;
use crate::{MetaKv, MigrationReport, Result};

/// The per-segment state that the import keeps in memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SegmentFlags {
    id: i64,
    pub is_live: bool,
    /// The segment is a clustering result that was never visible to queries.
    pub is_hidden: bool,
    /// The segment belongs to a bulk import and was never visible to queries.
    pub is_importing: bool,
    /// The segment was dropped as a compaction input.
    pub is_compacted: bool,
    /// The segment is the result of a compaction that the import rolls back.
    pub is_undone: bool,
    /// The segment's collection and partition exist.
    has_parent: bool,
    /// The segment is live, or its rows were compacted into a live segment.
    has_live_rows: bool,
}

/// The compaction graph of all segments.
#[derive(Default)]
pub(super) struct Lineage {
    /// Sorted by id.
    segments: Vec<SegmentFlags>,
    /// Sorted `(result, input)` edges.
    inputs: Vec<(i64, i64)>,
    /// Sorted `(input, result)` edges.
    results: Vec<(i64, i64)>,
}

impl Lineage {
    pub fn read(meta: &MetaKv<'_>, catalog: &Catalog, report: &mut MigrationReport) -> Result<Self> {
        let mut lineage = Lineage::default();
        for entry in meta.scan(path::SEGMENTS) {
            let entry = entry?;
            let info: SegmentInfo = entry.decode()?;
            if SegmentState::try_from(info.state).is_err() {
                return Err(entry.damaged(format!("there is no segment state {}", info.state)));
            }
            if !info.is_fake {
                lineage.segments.push(to_flags(&info, catalog));
                lineage.inputs.extend(info.compaction_from.iter().map(|input| (info.id, *input)));
            }
        }
        lineage.segments.sort_unstable_by_key(|segment| segment.id);
        lineage.inputs.sort_unstable();
        lineage.inputs.dedup();
        lineage.results = lineage.inputs.iter().map(|(result, input)| (*input, *result)).collect();
        lineage.results.sort_unstable();
        for group in lineage.segments.chunk_by(|first, second| first.id == second.id) {
            if let [SegmentFlags { id, .. }, _, ..] = group {
                let prefix = meta.key(path::SEGMENTS);
                report.refusals.add(format!("The segment {id} has several keys below {prefix}: delete the wrong one."));
            }
        }
        Ok(lineage)
    }

    fn index_of(&self, id: i64) -> Option<usize> {
        self.segments.binary_search_by_key(&id, |segment| segment.id).ok()
    }

    pub fn get(&self, id: i64) -> Option<SegmentFlags> {
        self.segments.get(self.index_of(id)?).copied()
    }

    fn update(&mut self, id: i64, update: fn(&mut SegmentFlags)) {
        if let Some(segment) = self.index_of(id).and_then(|index| self.segments.get_mut(index)) {
            update(segment);
        }
    }

    pub fn is_live(&self, id: i64) -> bool {
        self.get(id).is_some_and(|segment| segment.is_live)
    }

    fn has_live_rows(&self, id: i64) -> bool {
        self.get(id).is_some_and(|segment| segment.has_live_rows)
    }

    fn inputs(&self, id: i64) -> impl Iterator<Item = i64> {
        neighbors(&self.inputs, id)
    }

    /// Returns the segments that have replaced this one.
    pub fn results(&self, id: i64) -> impl Iterator<Item = i64> {
        neighbors(&self.results, id).filter(|result| self.get(*result).is_some_and(|segment| !segment.is_undone))
    }

    pub fn drop_segment(&mut self, id: i64) {
        self.update(id, |segment| segment.is_live = false);
    }

    pub fn make_visible(&mut self, id: i64) {
        self.update(id, |segment| segment.is_importing = false);
    }

    /// Undoes the drop of a compaction input.
    pub fn revive(&mut self, id: i64) {
        self.update(id, |segment| {
            if segment.is_compacted && segment.has_parent {
                segment.is_live = true;
                segment.is_compacted = false;
            }
        });
    }

    /// Drops an input whose rows are in the results of its compaction.
    pub fn mark_compacted(&mut self, id: i64) {
        self.update(id, |segment| {
            segment.is_compacted |= segment.is_live;
            segment.is_live = false;
        });
    }

    /// Completes or rolls back each interrupted compaction, so that every row is in exactly one live segment.
    pub fn resolve(&mut self, report: &mut MigrationReport) {
        self.drop_invisible(report);
        let mut results: Vec<i64> = self.inputs.iter().map(|(result, _)| *result).collect();
        results.dedup();
        // A result has a higher id than its inputs.
        for result in results.iter().rev() {
            if self.has_live_rows(*result) {
                let inputs: Vec<i64> = self.inputs(*result).collect();
                for input in inputs {
                    self.update(input, |flags| flags.has_live_rows = true);
                }
            }
        }
        for result in &results {
            self.finish_if_complete(*result, report);
        }
        for result in results.iter().rev() {
            if self.inputs(*result).any(|input| self.is_live(input)) {
                self.undo(*result, report);
            }
        }
    }

    fn drop_invisible(&mut self, report: &mut MigrationReport) {
        let mut dropped = 0_u64;
        for segment in &mut self.segments {
            if segment.is_live && (segment.is_hidden || segment.is_importing) {
                segment.is_live = false;
                dropped += 1;
            }
            segment.has_live_rows = segment.is_live;
        }
        if dropped > 0 {
            let line = format!("Segments of unfinished bulk imports and clusterings are dropped: {dropped}.");
            report.unfinished.add(line + " No query has seen them.");
        }
    }

    /// Drops a compaction's remaining inputs if one is already dropped, which proves that all results were saved.
    fn finish_if_complete(&mut self, result: i64, report: &mut MigrationReport) {
        let live: Vec<i64> = self.inputs(result).filter(|input| self.is_live(*input)).collect();
        if live.is_empty() || !self.has_live_rows(result) {
            return;
        }
        if self.inputs(result).any(|input| !self.is_live(input) && !self.is_compacted_elsewhere(input, result)) {
            let count = live.len();
            for input in live {
                self.mark_compacted(input);
            }
            let line =
                format!("The compaction into segment {result} is finished: its last inputs ({count}) are dropped.");
            report.unfinished.add(line);
        }
    }

    /// Whether `input` was consumed by a compaction other than the one that produced `result`.
    fn is_compacted_elsewhere(&self, input: i64, result: i64) -> bool {
        self.results(input).any(|other| self.has_live_rows(other) && !self.inputs(other).eq(self.inputs(result)))
    }

    /// Drops a result whose inputs are live. Its files may be incomplete, and other results may be missing.
    fn undo(&mut self, result: i64, report: &mut MigrationReport) {
        let Some(segment) = self.get(result) else { return };
        let next: Vec<i64> = self.results(result).filter(|next| self.has_live_rows(*next)).collect();
        // Sorting a clustering result mixes in no other rows, so the sorted segment can be dropped too.
        let is_only_sorted = segment.is_hidden && next.iter().all(|sorted| self.is_live(*sorted));
        if !next.is_empty() && !is_only_sorted {
            report.refusals.add(format!(
                "The segment {result} was compacted again although its own inputs are live, so rows would be lost or \
                 doubled: start Milvus, and compact the collection."
            ));
            return;
        }
        if segment.has_live_rows {
            report.unfinished.add(format!("The compaction into segment {result} is undone: its inputs stay."));
        }
        for sorted in next {
            self.drop_segment(sorted);
        }
        self.update(result, |segment| {
            segment.is_live = false;
            segment.is_undone = true;
        });
    }
}

fn neighbors(edges: &[(i64, i64)], id: i64) -> impl Iterator<Item = i64> {
    let tail = edges.get(edges.partition_point(|(from, _)| *from < id)..).unwrap_or_default();
    tail.iter().take_while(move |(from, _)| *from == id).map(|(_, to)| *to)
}

fn to_flags(info: &SegmentInfo, catalog: &Catalog) -> SegmentFlags {
    use SegmentState::{Flushed, Flushing, Growing, Sealed};
    let owner = catalog.collections.get(&info.collection_id);
    // Partition id -1 means all partitions.
    let has_parent = owner.is_some_and(|owner| info.partition_id < 0 || owner.partitions.contains(&info.partition_id));
    SegmentFlags {
        id: info.id,
        is_live: has_parent && matches!(info.state(), Growing | Sealed | Flushing | Flushed),
        is_hidden: info.is_invisible && info.created_by_compaction,
        is_importing: info.is_importing,
        is_compacted: info.compacted,
        has_parent,
        ..SegmentFlags::default()
    }
}
