//! Selects the segments of a vchannel so that every row appears exactly once. A compaction output replaces its inputs
//! only once it is indexed, and thus equally fast to search. That handoff is never reversed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use litemap::LiteMap;
use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::store;

/// The segments of one vchannel, by how query nodes read them.
#[derive(Debug, Default)]
pub(super) struct SegmentLists<'s> {
    /// Segments to read from the WAL, including flushed segments that are not sorted yet.
    pub growing: Vec<&'s store::Segment>,
    /// Segments to read from files.
    pub flushed: Vec<&'s store::Segment>,
    /// L0 segments, which hold deletes for other segments.
    pub l0: Vec<&'s store::Segment>,
    /// Segments that must not be read.
    pub dropped: Vec<&'s store::Segment>,
}

impl<'s> SegmentLists<'s> {
    /// `segments` contains all segments of the vchannel in any state. An empty `partitions` means all.
    pub(super) fn select(
        segments: &'s [store::Segment],
        partitions: &[i64],
        is_handed_off: impl Fn(&store::Segment) -> io::Result<bool>,
    ) -> io::Result<Self> {
        let all: AllSegments<'s> = segments.iter().map(|row| (row.id, row)).collect();
        let mut lists = SegmentLists::default();
        for row in all.values().copied() {
            let is_selected = partitions.is_empty() || row.partition_id < 0 || partitions.contains(&row.partition_id);
            let has_position = row.start_position.is_some() || row.dml_position.is_some();
            if !is_selected || !has_position || row.importing || (row.invisible && row.created_by_compaction) {
                continue;
            }
            match (row.state(), row.level()) {
                (SegmentState::Dropped, _) => lists.dropped.push(row),
                (SegmentState::Flushed | SegmentState::Flushing, _) if row.invisible => {
                    lists.growing.push(row);
                }
                (SegmentState::Flushed | SegmentState::Flushing, SegmentLevel::L0) => lists.l0.push(row),
                (SegmentState::Flushed | SegmentState::Flushing, _) => lists.flushed.push(row),
                _ => lists.growing.push(row),
            }
        }
        if lists.flushed.iter().any(|row| has_inputs(&all, row)) {
            let by_id = |rows: &[&'s store::Segment]| rows.iter().map(|row| (row.id, *row)).collect();
            let mut flushed: SegmentMap<'s> = by_id(&lists.flushed);
            let mut dropped: SegmentMap<'s> = by_id(&lists.dropped);
            restore_inputs(&all, &mut flushed, &mut dropped, is_handed_off)?;
            lists.flushed = flushed.into_values().collect();
            lists.dropped = dropped.into_values().collect();
        }
        Ok(lists)
    }
}

type SegmentMap<'s> = BTreeMap<i64, &'s store::Segment>;
type AllSegments<'s> = LiteMap<i64, &'s store::Segment>;

/// Whether any compaction input of the segment still exists.
fn has_inputs(all: &AllSegments<'_>, row: &store::Segment) -> bool {
    row.compaction_from.iter().any(|id| all.contains_key(id))
}

/// Replaces compaction outputs that are not ready to serve with their inputs.
fn restore_inputs<'s>(
    all: &AllSegments<'s>,
    flushed: &mut SegmentMap<'s>,
    dropped: &mut SegmentMap<'s>,
    is_handed_off: impl Fn(&store::Segment) -> io::Result<bool>,
) -> io::Result<()> {
    let excluded = unrestorable(all);
    loop {
        let mut changed = false;
        let outputs: Vec<_> = flushed.values().copied().filter(|row| has_inputs(all, row)).collect();
        for row in outputs {
            let parents: Vec<_> = row.compaction_from.iter().map(|id| all.get(id).copied()).collect();
            // Inputs that have been deleted, or were never visible, cannot stand in for the output.
            let is_unusable = |parent: &store::Segment| parent.invisible || excluded.contains(&parent.id);
            let no_fallback = parents.iter().any(|parent| parent.is_none_or(is_unusable));
            if !has_ancestor(all, row, flushed) && (no_fallback || is_handed_off(row)?) {
                continue;
            }
            changed = true;
            flushed.remove(&row.id);
            for parent in parents.into_iter().flatten() {
                dropped.remove(&parent.id);
                flushed.insert(parent.id, parent);
            }
        }
        // The outputs of one compaction share their inputs, so restoring them for one output also replaces the others.
        if !changed {
            return Ok(());
        }
    }
}

/// Returns the ancestors of each output that cannot fall back to its inputs. Either an input has since been deleted, or
/// it has Storage V3 and the output has not: a node would not read the output's deltalogs for it.
fn unrestorable(all: &AllSegments<'_>) -> BTreeSet<i64> {
    let has_no_fallback = |row: &&&store::Segment| {
        row.compaction_from.iter().any(|id| all.get(id).is_none_or(|input| input.is_v3() && !row.is_v3()))
    };
    let inputs = all.values().filter(has_no_fallback).flat_map(|row| &row.compaction_from);
    let mut stack: Vec<i64> = inputs.copied().collect();
    let mut excluded = BTreeSet::new();
    while let Some(id) = stack.pop() {
        if let Some(row) = all.get(&id).filter(|_| excluded.insert(id)) {
            stack.extend(&row.compaction_from);
        }
    }
    excluded
}

/// Whether `candidates` contains a direct or indirect input of the segment, which would duplicate its rows.
fn has_ancestor(all: &AllSegments<'_>, row: &store::Segment, candidates: &SegmentMap<'_>) -> bool {
    let mut stack: Vec<i64> = row.compaction_from.clone();
    let mut seen = BTreeSet::new();
    while let Some(id) = stack.pop() {
        if !seen.insert(id) {
            continue;
        }
        if candidates.contains_key(&id) {
            return true;
        }
        stack.extend(all.get(&id).into_iter().flat_map(|row| &row.compaction_from));
    }
    false
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::msg::MsgPosition;

    use super::*;

    /// Segment 1 has become 3 and 4, and 3 was merged with 2 into 5. Returns what queries read while 4 and 5 have no
    /// index.
    fn select_without(deleted: &[i64]) -> Vec<i64> {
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
        SegmentLists::select(&segments, &[], |_| Ok(false)).unwrap().flushed.iter().map(|row| row.id).collect()
    }

    #[test]
    fn an_input_does_not_return_if_its_rows_were_merged_with_those_of_a_deleted_segment() {
        assert_eq!(select_without(&[]), [1, 2]);
        assert_eq!(select_without(&[1]), [2, 3, 4]);
        assert_eq!(select_without(&[2]), [4, 5], "segment 1 lacks the rows of segment 2");
    }
}
