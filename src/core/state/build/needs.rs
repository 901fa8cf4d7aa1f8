//! Queues the next work of a segment. It is sorted first. Then it gets each index of its collection, and the statistics
//! of texts and JSON.

use super::queue::order;
use super::totals;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::schema::{DataType, FieldSchema};
use crate::pb::store::{self, WorkKind};
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::MIN_INDEXED_ROWS;
use crate::state::param_key::{ENABLE_MATCH, INDEX_TYPE, METRIC_TYPE};
use crate::state::tables::{COLLECTIONS, SEGMENT_FILES, SEGMENT_INDEXES};
use crate::state::{id, index};

/// Milvus' text for indexes that are not built.
const NOT_BUILT: &str = "fake finished index success";
/// The index types without files: searches read every row.
const WITHOUT_FILES: [&str; 2] = ["FLAT", "BIN_FLAT"];

/// Queues the next work of a segment. Must be called whenever a segment is written as flushed, or a flushed one as
/// sorted. Extra calls do no harm.
pub(in crate::state) fn follow(ctx: &mut CommandContext<'_, '_>, segment: &store::Segment) -> Result<(), Refusal> {
    if !has_rows_to_keep(segment) {
        return Ok(());
    }
    if !segment.sorted {
        order(ctx, WorkKind::Sort, segment, 0)?;
        return Ok(());
    }
    let Some(collection) = COLLECTIONS.get(ctx.txn, &segment.collection_id)? else { return Ok(()) };
    let files = SEGMENT_FILES.get_or_default(ctx.txn, &segment.id)?;
    for index in index::of_collection(ctx.txn, segment.collection_id)? {
        want_index(ctx, segment, &files, &index)?;
    }
    let schema = collection.decoded_schema()?;
    let lacks = |wanted: fn(&FieldSchema) -> bool, has: &dyn Fn(&i64) -> bool| {
        schema.fields.iter().any(|field| wanted(field) && !has(&field.field_id))
    };
    if lacks(finds_words, &|field| files.text_stats.contains_key(field)) {
        order(ctx, WorkKind::Text, segment, 0)?;
    }
    if lacks(is_json, &|field| files.json_stats.contains_key(field)) {
        order(ctx, WorkKind::Json, segment, 0)?;
    }
    Ok(())
}

/// Whether works apply to the segment. Level 0 has only deletes.
pub(super) fn has_rows_to_keep(segment: &store::Segment) -> bool {
    segment.state() == SegmentState::Flushed && segment.level() != SegmentLevel::L0 && segment.rows > 0
}

/// Creates the row of a segment's index, and queues its build if the segment is large enough.
pub(super) fn want_index(
    ctx: &mut CommandContext<'_, '_>,
    segment: &store::Segment,
    files: &store::SegmentFiles,
    index: &store::Index,
) -> Result<(), Refusal> {
    let key = (segment.id, index.id);
    if SEGMENT_INDEXES.get(ctx.txn, &key)?.is_some() {
        return Ok(());
    }
    let index_type = index.param(INDEX_TYPE).unwrap_or_default().to_owned();
    let worth_it = indexed_rows(segment, files, index) >= MIN_INDEXED_ROWS
        && !WITHOUT_FILES.iter().any(|known| *known == index_type);
    let (build_id, state, fail_reason) = match worth_it {
        true => (order(ctx, WorkKind::Index, segment, index.id)?, IndexState::Unissued, String::new()),
        false => (id::take(ctx, 1)?, IndexState::Finished, NOT_BUILT.to_owned()),
    };
    let row = store::SegmentIndex {
        segment_id: segment.id,
        index_id: index.id,
        collection_id: segment.collection_id,
        partition_id: segment.partition_id,
        build_id,
        rows: segment.rows,
        state: state.into(),
        fail_reason,
        index_type,
        ..store::SegmentIndex::default()
    };
    totals::put(ctx.txn, &row)?;
    let event = Event::BuildsChanged { collection_id: segment.collection_id };
    if ctx.events.last() != Some(&event) {
        ctx.events.push(event);
    }
    Ok(())
}

/// Returns the number of rows with a vector, or of all rows for other fields.
fn indexed_rows(segment: &store::Segment, files: &store::SegmentFiles, index: &store::Index) -> i64 {
    if index.param(METRIC_TYPE).is_none() {
        return segment.rows;
    }
    let logs = files.binlogs.iter().flat_map(|group| &group.binlogs);
    let nulls = logs.filter_map(|log| log.field_null_counts.get(&index.field_id).copied()).fold(0, i64::saturating_add);
    segment.rows.saturating_sub(nulls)
}

fn finds_words(field: &FieldSchema) -> bool {
    field.type_params.iter().any(|param| param.key == ENABLE_MATCH && param.value.eq_ignore_ascii_case("true"))
}

fn is_json(field: &FieldSchema) -> bool {
    field.data_type == i32::from(DataType::Json)
}
