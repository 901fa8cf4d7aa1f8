//! Lists and describes segments.

use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::client::data::{
    Cause, DescribeSegmentResponse, Filter, ListSegmentsResponse, Segment, SegmentIndex,
};
use roost_config::Config;
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{IndexState, SegmentState};
use roost_state_machine::pb::data::FieldBinlog;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::backup::BackupPins;
use roost_state_machine::state::data::garbage::GarbageView;
use roost_state_machine::state::engine::tables::{CHANNEL_SEGMENTS, COLLECTION_SEGMENTS, SEGMENTS};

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

/// Returns one page of segments, ordered by partition and id within a collection, or else by id.
pub(super) fn list(read: &dyn Read, filter: &Filter) -> Result<ListSegmentsResponse, CallError> {
    let view = View::new(read);
    page::check_state(&filter.state, &STATES.map(|(name, _)| name), "a segment")?;
    let state = STATES.iter().find(|(name, _)| *name == filter.state).map(|(_, state)| *state);
    let load = |(_, id): Cursor| {
        let row = SEGMENTS.get(read, &id)?.ok_or_else(|| SEGMENTS.missing(&id))?;
        Ok(state.is_none_or(|state| row.state() == state).then(|| to_proto(row)))
    };
    let (Some(collection_id), partition) = page::scope(&view, filter)? else {
        return respond(page::read(filter, |after, limit| all_cursors(read, after, limit), load));
    };
    // The state index avoids a full scan. It is keyed by vchannel, so it cannot be used for a dropped collection.
    if let (Some(state), None, Some(row)) = (state, partition, view.collection_in_any_state(collection_id)?) {
        return respond(page::read(
            filter,
            |after, limit| state_cursors(read, &row.vchannels, state, after, limit),
            load,
        ));
    }
    respond(page::read(filter, |after, limit| collection_cursors(read, collection_id, partition, after, limit), load))
}

fn respond(page: Result<page::Page<Segment>, CallError>) -> Result<ListSegmentsResponse, CallError> {
    let page = page?;
    Ok(ListSegmentsResponse { next: page.next_token(), segments: page.rows })
}

/// Returns one segment with its indexes and tasks, and why it is in its state.
pub(super) fn describe(read: &dyn Read, config: &Config, id: i64) -> Result<DescribeSegmentResponse, CallError> {
    let view = View::new(read);
    let Some(row) = view.segments().get(id)? else { return describe_discarded(read, id) };
    let files = view.segments().files(id)?;
    let indexes = view.indexes_with_successors(row.collection_id)?;
    let count_binlogs = |groups: &[FieldBinlog]| {
        u32::try_from(groups.iter().map(|group| group.binlogs.len()).sum::<usize>()).unwrap_or(u32::MAX)
    };
    let index = |build: store::SegmentIndex| {
        let name = indexes.iter().find(|index| index.id == build.index_id).map(|index| index.name.clone());
        SegmentIndex {
            index_id: build.index_id,
            name: name.unwrap_or_default(),
            state: match build.state() {
                IndexState::Finished => "finished",
                IndexState::Failed => "failed",
                IndexState::InProgress => "building",
                _ => "waiting",
            }
            .to_owned(),
            r#type: build.index_type,
            reason: build.fail_reason,
            files: u32::try_from(build.files.len()).unwrap_or(u32::MAX),
            disk_bytes: build.disk_bytes,
        }
    };
    Ok(DescribeSegmentResponse {
        indexes: view.tasks().indexes(id)?.into_iter().map(index).collect(),
        tasks: tasks::by_segment(read, id)?.iter().map(tasks::to_proto).collect(),
        causes: Explainer::new(read)?.causes(&row, config)?,
        row_files: count_binlogs(&files.binlogs),
        delete_files: count_binlogs(&files.deltalogs),
        segment: Some(to_proto(row)),
    })
}

/// Describes a discarded segment: garbage collection has taken over its record, but not yet deleted its files.
fn describe_discarded(read: &dyn Read, id: i64) -> Result<DescribeSegmentResponse, CallError> {
    let record = GarbageView::new(read).discarded_segment(id)?;
    let record = record.ok_or(Rejection::SegmentNotFound { segment: id })?;
    let text = if BackupPins::read(read)?.pins_record(id, record.at_ms) {
        "a retained backup references its files (see `roostctl backup list`)".to_owned()
    } else {
        "its files are being deleted (see `roostctl gc list` for errors)".to_owned()
    };
    Ok(DescribeSegmentResponse {
        segment: record.segment.map(to_proto),
        causes: vec![Cause { lacks: DELETED.to_owned(), text }],
        ..DescribeSegmentResponse::default()
    })
}

fn to_proto(row: store::Segment) -> Segment {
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

/// Returns the cursors of all segments in id order.
fn all_cursors(read: &dyn Read, after: Option<Cursor>, limit: usize) -> io::Result<Vec<Cursor>> {
    let from = after.map_or(i64::MIN, |(_, id)| id.saturating_add(1));
    Ok(SEGMENTS.keys(read, &from, &i64::MAX, limit)?.into_iter().map(|id| (0, id)).collect())
}

/// Returns the cursors of a collection's segments, grouped by partition.
fn collection_cursors(
    read: &dyn Read,
    collection_id: i64,
    partition: Option<i64>,
    after: Option<Cursor>,
    limit: usize,
) -> io::Result<Vec<Cursor>> {
    let first = (partition.unwrap_or(i64::MIN), i64::MIN);
    let (group, id) = after.map_or(first, |(group, id)| (group, id.saturating_add(1)));
    let from = (collection_id, group, id);
    let to = (collection_id, partition.unwrap_or(i64::MAX), i64::MAX);
    let keys = COLLECTION_SEGMENTS.keys(read, &from, &to, limit)?;
    Ok(keys.into_iter().map(|(_, partition, id)| (partition, id)).collect())
}

/// Returns the cursors of the segments in `state`, grouped by vchannel index.
pub(super) fn state_cursors(
    read: &dyn Read,
    vchannels: &[String],
    state: SegmentState,
    after: Option<Cursor>,
    limit: usize,
) -> io::Result<Vec<Cursor>> {
    let state = u8::try_from(i32::from(state)).unwrap_or(u8::MAX);
    let (first, mut from) = after.map_or((0, i64::MIN), |(group, id)| (group, id.saturating_add(1)));
    let mut cursors = Vec::new();
    for (group, vchannel) in (0_i64..).zip(vchannels).skip_while(|(group, _)| *group < first) {
        let key = |id: i64| (vchannel.clone().into(), (state, id));
        let keys = CHANNEL_SEGMENTS.keys(read, &key(from), &key(i64::MAX), limit.saturating_sub(cursors.len()))?;
        cursors.extend(keys.into_iter().map(|(_, (_, id))| (group, id)));
        if cursors.len() >= limit {
            break;
        }
        from = i64::MIN;
    }
    Ok(cursors)
}
