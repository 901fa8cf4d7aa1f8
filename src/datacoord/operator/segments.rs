//! Lists and describes segments.

use std::io;

use roost_core::client::data::{Cause, DescribeSegmentResponse, Filter, ListSegmentsResponse, Segment, SegmentIndex};
use roost_core::cluster::call_error::CallError;
use roost_core::config::Config;
use roost_core::error::Rejection;
use roost_core::pb::common::{IndexState, SegmentState};
use roost_core::pb::data::FieldBinlog;
use roost_core::pb::store;
use roost_core::state::View;
use roost_core::state::backup::Pins;
use roost_core::state::garbage::GarbageView;
use roost_core::state::tables::{CHANNEL_SEGMENTS, COLLECTION_SEGMENTS, SEGMENTS};
use roost_raft::kv::Read;

use super::causes::{DELETED, Explainer};
use super::page::{self, Cursor};
use super::tasks;

/// The states of segments, by the names that operators use.
const STATES: [(&str, SegmentState); 6] = [
    ("growing", SegmentState::Growing),
    ("sealed", SegmentState::Sealed),
    ("flushing", SegmentState::Flushing),
    ("flushed", SegmentState::Flushed),
    ("dropped", SegmentState::Dropped),
    ("importing", SegmentState::Importing),
];

/// Returns one page: by partition and id for a collection, or else by id.
pub(super) fn list(read: &dyn Read, filter: &Filter) -> Result<ListSegmentsResponse, CallError> {
    let view = View::new(read);
    page::check_state(&filter.state, &STATES.map(|(name, _)| name), "a segment")?;
    let state = STATES.iter().find(|(name, _)| *name == filter.state).map(|(_, state)| *state);
    let show = |(_, id): Cursor| {
        let row = SEGMENTS.get(read, &id)?.ok_or_else(|| SEGMENTS.missing(&id))?;
        Ok(state.is_none_or(|state| row.state() == state).then(|| line(row)))
    };
    let (Some(collection_id), partition) = page::scope(&view, filter)? else {
        return answer(page::read(filter, |after, most| by_id(read, after, most), show));
    };
    // Segments in a rare state are found without reading the others. A dropped collection has no list of vchannels.
    if let (Some(state), None, Some(row)) = (state, partition, view.collection_in_any_state(collection_id)?) {
        return answer(page::read(filter, |after, most| in_state(read, &row.vchannels, state, after, most), show));
    }
    answer(page::read(filter, |after, most| of_collection(read, collection_id, partition, after, most), show))
}

fn answer(page: Result<page::Page<Segment>, CallError>) -> Result<ListSegmentsResponse, CallError> {
    let page = page?;
    Ok(ListSegmentsResponse { next: page.next(), segments: page.rows })
}

/// Returns one segment with its indexes and tasks, and why it is in its state.
pub(super) fn describe(read: &dyn Read, config: &Config, id: i64) -> Result<DescribeSegmentResponse, CallError> {
    let view = View::new(read);
    let Some(row) = view.segments().get(id)? else { return discarded(read, id) };
    let (files, known) = (view.segments().files(id)?, view.indexes(row.collection_id)?);
    let logs = |groups: &[FieldBinlog]| {
        u32::try_from(groups.iter().map(|group| group.binlogs.len()).sum::<usize>()).unwrap_or(u32::MAX)
    };
    let index = |built: store::SegmentIndex| {
        let name = known.iter().find(|index| index.id == built.index_id).map(|index| index.name.clone());
        SegmentIndex {
            index_id: built.index_id,
            name: name.unwrap_or_default(),
            state: match built.state() {
                IndexState::Finished => "finished",
                IndexState::Failed => "failed",
                IndexState::InProgress => "building",
                _ => "waiting",
            }
            .to_owned(),
            r#type: built.index_type,
            reason: built.fail_reason,
            files: u32::try_from(built.files.len()).unwrap_or(u32::MAX),
            disk_bytes: built.disk_bytes,
        }
    };
    Ok(DescribeSegmentResponse {
        indexes: view.tasks().indexes(id)?.into_iter().map(index).collect(),
        tasks: tasks::of_segment(read, id)?.iter().map(tasks::line).collect(),
        causes: Explainer::new(read)?.causes(&row, config)?,
        row_files: logs(&files.binlogs),
        delete_files: logs(&files.deltalogs),
        segment: Some(line(row)),
    })
}

/// Returns a segment whose record is being deleted with its files.
fn discarded(read: &dyn Read, id: i64) -> Result<DescribeSegmentResponse, CallError> {
    let found = GarbageView::new(read).discarded_segment(id)?;
    let found = found.ok_or(Rejection::SegmentNotFound { segment: id })?;
    let text = match Pins::read(read)?.keeps_record(id, found.at_ms) {
        true => "a kept backup names its files (see `roostctl backup list`)".to_owned(),
        false => "its files are being deleted (see `roostctl gc list` for errors)".to_owned(),
    };
    Ok(DescribeSegmentResponse {
        segment: found.segment.map(line),
        causes: vec![Cause { lacks: DELETED.to_owned(), text }],
        ..DescribeSegmentResponse::default()
    })
}

fn line(row: store::Segment) -> Segment {
    let name = STATES.iter().find(|(_, state)| *state == row.state()).map_or("unknown", |(name, _)| name);
    Segment {
        state: name.to_owned(),
        level: row.level().as_str_name().to_owned(),
        visible: row.state() == SegmentState::Flushed && !row.invisible && !row.importing,
        id: row.id,
        collection_id: row.collection_id,
        partition_id: row.partition_id,
        vchannel: row.vchannel,
        rows: row.rows,
        deleted_rows: row.deleted_rows,
        disk_bytes: row.disk_bytes,
        memory_bytes: row.memory_bytes,
        sorted: row.sorted,
        compaction_from: row.compaction_from,
        dropped_ms: row.dropped_at_ms,
    }
}

/// Returns the places of all segments by id.
fn by_id(read: &dyn Read, after: Option<Cursor>, most: usize) -> io::Result<Vec<Cursor>> {
    let from = after.map_or(i64::MIN, |(_, id)| id.saturating_add(1));
    Ok(SEGMENTS.keys(read, &from, &i64::MAX, most)?.into_iter().map(|id| (0, id)).collect())
}

/// Returns the places of a collection's segments, grouped by partition.
fn of_collection(
    read: &dyn Read,
    collection_id: i64,
    partition: Option<i64>,
    after: Option<Cursor>,
    most: usize,
) -> io::Result<Vec<Cursor>> {
    let first = (partition.unwrap_or(i64::MIN), i64::MIN);
    let (group, id) = after.map_or(first, |(group, id)| (group, id.saturating_add(1)));
    let (from, to) = ((collection_id, group, id), (collection_id, partition.unwrap_or(i64::MAX), i64::MAX));
    let keys = COLLECTION_SEGMENTS.keys(read, &from, &to, most)?;
    Ok(keys.into_iter().map(|(_, partition, id)| (partition, id)).collect())
}

/// Returns the places of the segments in one state, grouped by the number of their vchannel.
pub(super) fn in_state(
    read: &dyn Read,
    vchannels: &[String],
    state: SegmentState,
    after: Option<Cursor>,
    most: usize,
) -> io::Result<Vec<Cursor>> {
    let state = u8::try_from(i32::from(state)).unwrap_or(u8::MAX);
    let (first, mut from) = after.map_or((0, i64::MIN), |(group, id)| (group, id.saturating_add(1)));
    let mut places = Vec::new();
    for (group, vchannel) in (0_i64..).zip(vchannels).skip_while(|(group, _)| *group < first) {
        let key = |id: i64| (vchannel.clone().into(), (state, id));
        let keys = CHANNEL_SEGMENTS.keys(read, &key(from), &key(i64::MAX), most.saturating_sub(places.len()))?;
        places.extend(keys.into_iter().map(|(_, (_, id))| (group, id)));
        if places.len() >= most {
            break;
        }
        from = i64::MIN;
    }
    Ok(places)
}
