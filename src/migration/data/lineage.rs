//! Decides which segments hold the rows. Milvus writes the results of a compaction first and drops its inputs
//! afterwards, each in several transactions. Roost does both at once, so it must get either the inputs or the results.

use roost_core::pb::common::SegmentState;
use roost_core::pb::data::SegmentInfo;

use super::path;
use crate::catalogue::Catalogue;
use crate::{Meta, Report, Result};

/// What is remembered of a segment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outline {
    id: i64,
    pub is_live: bool,
    /// It is from a clustering, and no query has seen it.
    pub is_hidden: bool,
    /// It is from a bulk import, and no query has seen it.
    pub is_importing: bool,
    /// It was dropped because a compaction has read it.
    pub is_compacted: bool,
    /// It is the result of a compaction that does not count.
    pub is_undone: bool,
    /// Its collection and its partition exist.
    has_place: bool,
    /// It is live, or its rows are in a live segment.
    has_rows_in_use: bool,
}

/// All segments, and which of them were made from which.
#[derive(Default)]
pub(super) struct Lineage {
    /// By id.
    outlines: Vec<Outline>,
    /// Result and input, sorted.
    inputs: Vec<(i64, i64)>,
    /// Input and result, sorted.
    results: Vec<(i64, i64)>,
}

impl Lineage {
    pub fn read(meta: &Meta<'_>, catalogue: &Catalogue, report: &mut Report) -> Result<Self> {
        let mut lineage = Lineage::default();
        for entry in meta.scan(path::SEGMENTS) {
            let entry = entry?;
            let info: SegmentInfo = entry.decode()?;
            if SegmentState::try_from(info.state).is_err() {
                return Err(entry.damaged(format!("there is no segment state {}", info.state)));
            }
            if !info.is_fake {
                lineage.outlines.push(outline(&info, catalogue));
                lineage.inputs.extend(info.compaction_from.iter().map(|input| (info.id, *input)));
            }
        }
        lineage.outlines.sort_unstable_by_key(|outline| outline.id);
        lineage.inputs.sort_unstable();
        lineage.inputs.dedup();
        lineage.results = lineage.inputs.iter().map(|(result, input)| (*input, *result)).collect();
        lineage.results.sort_unstable();
        for same in lineage.outlines.chunk_by(|first, second| first.id == second.id) {
            if let [Outline { id, .. }, _, ..] = same {
                let folder = meta.key(path::SEGMENTS);
                report.refusals.add(format!("The segment {id} has several keys below {folder}: delete the wrong one."));
            }
        }
        Ok(lineage)
    }

    fn place(&self, id: i64) -> Option<usize> {
        self.outlines.binary_search_by_key(&id, |outline| outline.id).ok()
    }

    pub fn get(&self, id: i64) -> Option<Outline> {
        self.outlines.get(self.place(id)?).copied()
    }

    fn change(&mut self, id: i64, change: fn(&mut Outline)) {
        if let Some(outline) = self.place(id).and_then(|place| self.outlines.get_mut(place)) {
            change(outline);
        }
    }

    pub fn is_live(&self, id: i64) -> bool {
        self.get(id).is_some_and(|outline| outline.is_live)
    }

    fn has_rows_in_use(&self, id: i64) -> bool {
        self.get(id).is_some_and(|outline| outline.has_rows_in_use)
    }

    fn inputs(&self, id: i64) -> impl Iterator<Item = i64> {
        linked(&self.inputs, id)
    }

    /// Returns the segments that have replaced this one.
    pub fn results(&self, id: i64) -> impl Iterator<Item = i64> {
        linked(&self.results, id).filter(|result| self.get(*result).is_some_and(|outline| !outline.is_undone))
    }

    pub fn drop_segment(&mut self, id: i64) {
        self.change(id, |outline| outline.is_live = false);
    }

    /// Lets queries see a segment of a bulk import.
    pub fn reveal(&mut self, id: i64) {
        self.change(id, |outline| outline.is_importing = false);
    }

    /// Takes back the drop of a compaction's input.
    pub fn revive(&mut self, id: i64) {
        self.change(id, |outline| {
            if outline.is_compacted && outline.has_place {
                outline.is_live = true;
                outline.is_compacted = false;
            }
        });
    }

    /// Drops an input whose rows are in the results of its compaction.
    pub fn replace(&mut self, id: i64) {
        self.change(id, |outline| {
            outline.is_compacted |= outline.is_live;
            outline.is_live = false;
        });
    }

    /// Leaves each row in exactly one live segment.
    pub fn settle(&mut self, report: &mut Report) {
        self.drop_unseen(report);
        let mut made: Vec<i64> = self.inputs.iter().map(|(result, _)| *result).collect();
        made.dedup();
        // A result has a higher id than its inputs.
        for result in made.iter().rev() {
            if self.has_rows_in_use(*result) {
                let inputs: Vec<i64> = self.inputs(*result).collect();
                inputs.into_iter().for_each(|input| self.change(input, |outline| outline.has_rows_in_use = true));
            }
        }
        for result in &made {
            self.finish_if_complete(*result, report);
        }
        for result in made.iter().rev() {
            if self.inputs(*result).any(|input| self.is_live(input)) {
                self.undo(*result, report);
            }
        }
    }

    fn drop_unseen(&mut self, report: &mut Report) {
        let mut unseen = 0_u64;
        for outline in &mut self.outlines {
            if outline.is_live && (outline.is_hidden || outline.is_importing) {
                outline.is_live = false;
                unseen += 1;
            }
            outline.has_rows_in_use = outline.is_live;
        }
        if unseen > 0 {
            let line = format!("Segments of unfinished bulk imports and clusterings are dropped: {unseen}.");
            report.unfinished.add(line + " No query has seen them.");
        }
    }

    /// Drops the remaining inputs of a compaction that has dropped one, because all its results are written by then.
    fn finish_if_complete(&mut self, result: i64, report: &mut Report) {
        let live: Vec<i64> = self.inputs(result).filter(|input| self.is_live(*input)).collect();
        if live.is_empty() || !self.has_rows_in_use(result) {
            return;
        }
        if self.inputs(result).any(|input| !self.is_live(input) && !self.has_rival(input, result)) {
            let count = live.len();
            live.into_iter().for_each(|input| self.replace(input));
            let line =
                format!("The compaction into segment {result} is finished: its last inputs ({count}) are dropped.");
            report.unfinished.add(line);
        }
    }

    /// Whether another compaction than that of `result` has taken the rows of this input.
    fn has_rival(&self, input: i64, result: i64) -> bool {
        self.results(input).any(|other| self.has_rows_in_use(other) && !self.inputs(other).eq(self.inputs(result)))
    }

    /// Drops a result whose inputs are live. Its files may be incomplete, and other results may be missing.
    fn undo(&mut self, result: i64, report: &mut Report) {
        let Some(outline) = self.get(result) else { return };
        let later: Vec<i64> = self.results(result).filter(|later| self.has_rows_in_use(*later)).collect();
        // The sort of a clustering's result adds no other rows.
        let is_only_sorted = outline.is_hidden && later.iter().all(|sorted| self.is_live(*sorted));
        if !later.is_empty() && !is_only_sorted {
            report.refusals.add(format!(
                "The segment {result} was compacted again although its own inputs are live, so rows would be lost or \
                 doubled: start Milvus, and compact the collection."
            ));
            return;
        }
        if outline.has_rows_in_use {
            report.unfinished.add(format!("The compaction into segment {result} is undone: its inputs stay."));
        }
        later.into_iter().for_each(|sorted| self.drop_segment(sorted));
        self.change(result, |outline| {
            outline.is_live = false;
            outline.is_undone = true;
        });
    }
}

fn linked(links: &[(i64, i64)], id: i64) -> impl Iterator<Item = i64> {
    let from_first = links.get(links.partition_point(|(from, _)| *from < id)..).unwrap_or_default();
    from_first.iter().take_while(move |(from, _)| *from == id).map(|(_, to)| *to)
}

fn outline(info: &SegmentInfo, catalogue: &Catalogue) -> Outline {
    use SegmentState::{Flushed, Flushing, Growing, Sealed};
    let known = catalogue.collections.get(&info.collection_id);
    // Partition -1 means all.
    let has_place = known.is_some_and(|known| info.partition_id < 0 || known.partitions.contains(&info.partition_id));
    Outline {
        id: info.id,
        is_live: has_place && matches!(info.state(), Growing | Sealed | Flushing | Flushed),
        is_hidden: info.is_invisible && info.created_by_compaction,
        is_importing: info.is_importing,
        is_compacted: info.compacted,
        has_place,
        ..Outline::default()
    }
}
