//! Chooses the segments of a vchannel that represent its rows. A compacted segment replaces its inputs once it is
//! equally fast to search; until then the inputs remain. No row is missing, and none appears twice.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use litemap::LiteMap;
use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::store;

/// The segments of one vchannel, by how query nodes read them.
#[derive(Debug, Default)]
pub(super) struct Lists<'s> {
    /// Segments to read from the log. They include flushed ones that are not sorted yet.
    pub growing: Vec<&'s store::Segment>,
    /// Segments to read from files.
    pub flushed: Vec<&'s store::Segment>,
    /// Segments with deletes, which affect other segments.
    pub deletes: Vec<&'s store::Segment>,
    /// Segments that must not be read.
    pub dropped: Vec<&'s store::Segment>,
}

impl<'s> Lists<'s> {
    /// `segments` contains all segments of the vchannel in any state. An empty `partitions` means all.
    pub(super) fn of(
        segments: &'s [store::Segment],
        partitions: &[i64],
        is_indexed: impl Fn(&store::Segment) -> io::Result<bool>,
    ) -> io::Result<Self> {
        let known: Known<'s> = segments.iter().map(|row| (row.id, row)).collect();
        let mut lists = Lists::default();
        for row in known.values().copied() {
            let is_asked = partitions.is_empty() || row.partition_id < 0 || partitions.contains(&row.partition_id);
            let has_place = row.start_position.is_some() || row.dml_position.is_some();
            if !is_asked || !has_place || row.importing || (row.invisible && row.created_by_compaction) {
                continue;
            }
            match (row.state(), row.level()) {
                (SegmentState::Dropped, _) => lists.dropped.push(row),
                (SegmentState::Flushed | SegmentState::Flushing, _) if row.invisible => {
                    lists.growing.push(row);
                }
                (SegmentState::Flushed | SegmentState::Flushing, SegmentLevel::L0) => lists.deletes.push(row),
                (SegmentState::Flushed | SegmentState::Flushing, _) => lists.flushed.push(row),
                _ => lists.growing.push(row),
            }
        }
        if lists.flushed.iter().any(|row| has_inputs(&known, row)) {
            let by_id = |rows: &[&'s store::Segment]| rows.iter().map(|row| (row.id, *row)).collect();
            let (mut flushed, mut dropped): (Rows<'s>, Rows<'s>) = (by_id(&lists.flushed), by_id(&lists.dropped));
            restore_inputs(&known, &mut flushed, &mut dropped, is_indexed)?;
            lists.flushed = flushed.into_values().collect();
            lists.dropped = dropped.into_values().collect();
        }
        Ok(lists)
    }
}

type Rows<'s> = BTreeMap<i64, &'s store::Segment>;
type Known<'s> = LiteMap<i64, &'s store::Segment>;

/// Whether any input of the segment still has its record.
fn has_inputs(known: &Known<'_>, row: &store::Segment) -> bool {
    row.compaction_from.iter().any(|id| known.contains_key(id))
}

/// Replaces compacted segments that are not ready by their inputs.
fn restore_inputs<'s>(
    known: &Known<'s>,
    flushed: &mut Rows<'s>,
    dropped: &mut Rows<'s>,
    is_indexed: impl Fn(&store::Segment) -> io::Result<bool>,
) -> io::Result<()> {
    loop {
        let mut changed = false;
        let made: Vec<_> = flushed.values().copied().filter(|row| has_inputs(known, row)).collect();
        for row in made {
            let parents: Vec<_> = row.compaction_from.iter().map(|id| known.get(id).copied()).collect();
            // Inputs that are deleted, or that were never searched, cannot replace the segment.
            let is_alone = parents.iter().any(|parent| parent.is_none_or(|parent| parent.invisible));
            if !has_ancestor(known, row, flushed) && (is_alone || is_indexed(row)?) {
                continue;
            }
            changed = true;
            flushed.remove(&row.id);
            for parent in parents.into_iter().flatten() {
                dropped.remove(&parent.id);
                flushed.insert(parent.id, parent);
            }
        }
        // Segments of one compaction have the same inputs, so inputs restored for one of them also replace the others.
        if !changed {
            return Ok(());
        }
    }
}

/// Whether `among` contains a direct or indirect input of the segment, which holds the same rows.
fn has_ancestor(known: &Known<'_>, row: &store::Segment, among: &Rows<'_>) -> bool {
    let mut open: Vec<i64> = row.compaction_from.clone();
    let mut seen = BTreeSet::new();
    while let Some(id) = open.pop() {
        if !seen.insert(id) {
            continue;
        }
        if among.contains_key(&id) {
            return true;
        }
        open.extend(known.get(&id).into_iter().flat_map(|row| &row.compaction_from));
    }
    false
}
