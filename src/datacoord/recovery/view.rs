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
    let mixed = mixed_with_deleted(known);
    loop {
        let mut changed = false;
        let made: Vec<_> = flushed.values().copied().filter(|row| has_inputs(known, row)).collect();
        for row in made {
            let parents: Vec<_> = row.compaction_from.iter().map(|id| known.get(id).copied()).collect();
            // Inputs that are deleted, or that were never searched, cannot replace the segment.
            let is_unfit = |parent: &store::Segment| parent.invisible || mixed.contains(&parent.id);
            let is_alone = parents.iter().any(|parent| parent.is_none_or(is_unfit));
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

/// Returns the segments with rows that were later merged with those of a deleted segment. Nothing can replace the
/// result of that merge, so these segments must not return.
fn mixed_with_deleted(known: &Known<'_>) -> BTreeSet<i64> {
    let lacks_input = |row: &&&store::Segment| row.compaction_from.iter().any(|id| !known.contains_key(id));
    let inputs = known.values().filter(lacks_input).flat_map(|row| &row.compaction_from);
    let mut open: Vec<i64> = inputs.copied().collect();
    let mut mixed = BTreeSet::new();
    while let Some(id) = open.pop() {
        if let Some(row) = known.get(&id).filter(|_| mixed.insert(id)) {
            open.extend(&row.compaction_from);
        }
    }
    mixed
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

#[cfg(test)]
mod tests {
    use roost_core::pb::msg::MsgPosition;

    use super::*;

    /// Segment 1 has become 3 and 4, and 3 was merged with 2 into 5. Returns what queries read while 4 and 5 have no
    /// index.
    fn read_without(deleted: &[i64]) -> Vec<i64> {
        let segment = |id, state: SegmentState, inputs: &[i64]| store::Segment {
            id,
            state: state.into(),
            level: SegmentLevel::L1.into(),
            start_position: Some(MsgPosition::default()),
            compaction_from: inputs.to_vec(),
            ..store::Segment::default()
        };
        let mut segments = vec![
            segment(1, SegmentState::Dropped, &[]),
            segment(2, SegmentState::Dropped, &[]),
            segment(3, SegmentState::Dropped, &[1]),
            segment(4, SegmentState::Flushed, &[1]),
            segment(5, SegmentState::Flushed, &[2, 3]),
        ];
        segments.retain(|row| !deleted.contains(&row.id));
        Lists::of(&segments, &[], |_| Ok(false)).unwrap().flushed.iter().map(|row| row.id).collect()
    }

    #[test]
    fn an_input_does_not_return_if_its_rows_were_merged_with_those_of_a_deleted_segment() {
        assert_eq!(read_without(&[]), [1, 2]);
        assert_eq!(read_without(&[1]), [2, 3, 4]);
        assert_eq!(read_without(&[2]), [4, 5], "segment 1 lacks the rows of segment 2");
    }
}
