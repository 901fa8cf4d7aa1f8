//! Queues the next tasks of a segment: first a sort, then a build for each index of its collection, and the text and
//! JSON statistics.

use super::queue::enqueue;
use super::rules::TaskRules;
use super::threshold::IndexCandidate;
use super::totals;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema};
use crate::pb::store::{self, TaskKind};
use crate::state::catalog::index;
use crate::state::catalog::param_key::{ENABLE_MATCH, INDEX_TYPE};
use crate::state::cluster::id;
use crate::state::engine::tables::{COLLECTIONS, INDEXES, SEGMENT_FILES, SEGMENT_INDEXES};
use crate::state::upgrade::{OLDEST_SERVED_VERSION, Rules};
use crate::state::{ApplyError, CommandContext, Event, parse_bool};

/// The reason that Milvus reports for a skipped index build.
const SKIP_REASON: &str = "fake finished index success";

/// Queues the next task of a segment. Must be called whenever a segment is written as flushed, or a flushed one as
/// sorted. Extra calls do no harm.
pub(crate) fn enqueue_next(ctx: &mut CommandContext<'_, '_>, segment: &store::Segment) -> Result<(), ApplyError> {
    if !has_flushed_rows(segment) {
        return Ok(());
    }
    if !segment.sorted {
        enqueue(ctx, TaskKind::Sort, segment, 0)?;
        return Ok(());
    }
    let Some(collection) = COLLECTIONS.get(ctx.txn, &segment.collection_id)? else { return Ok(()) };
    let files = SEGMENT_FILES.get_or_default(ctx.txn, &segment.id)?;
    let schema = collection.decoded_schema()?;
    for index in index::list_with_successors(ctx.txn, segment.collection_id)? {
        ensure_index(ctx, &IndexCandidate { segment, files: &files, schema: &schema, index: &index })?;
    }
    for kind in missing_statistics_at(ctx.rules, &schema, &files) {
        enqueue(ctx, kind, segment, 0)?;
    }
    Ok(())
}

/// Returns the kinds of tasks that build the statistics that a segment lacks.
pub fn missing_statistics(schema: &CollectionSchema, files: &store::SegmentFiles) -> Vec<TaskKind> {
    missing_statistics_at(Rules::at(OLDEST_SERVED_VERSION), schema, files)
}

fn missing_statistics_at(rules: Rules, schema: &CollectionSchema, files: &store::SegmentFiles) -> Vec<TaskKind> {
    let mut text_fields = schema.fields.iter().filter(|field| is_match_enabled(field, rules));
    let mut json_fields = schema.fields.iter().filter(|field| field.data_type() == DataType::Json);
    let mut kinds = Vec::new();
    if text_fields.any(|field| !files.text_stats.contains_key(&field.field_id)) {
        kinds.push(TaskKind::Text);
    }
    if json_fields.any(|field| !files.json_stats.contains_key(&field.field_id)) {
        kinds.push(TaskKind::Json);
    }
    kinds
}

/// Whether tasks apply to the segment. L0 segments contain only deletes.
pub(super) fn has_flushed_rows(segment: &store::Segment) -> bool {
    segment.state() == SegmentState::Flushed && segment.level() != SegmentLevel::L0 && segment.rows > 0
}

/// Creates the row of a segment's index, and queues its build if the segment is large enough.
pub(super) fn ensure_index(ctx: &mut CommandContext<'_, '_>, candidate: &IndexCandidate<'_>) -> Result<(), ApplyError> {
    let IndexCandidate { segment, index, .. } = *candidate;
    let key = (segment.id, index.id);
    if SEGMENT_INDEXES.get(ctx.txn, &key)?.is_some() {
        return Ok(());
    }
    let index_type = index.param(INDEX_TYPE).unwrap_or_default().to_owned();
    let min_rows = TaskRules::read(ctx.txn)?.min_indexed_rows;
    let (build_id, state, fail_reason) = if candidate.is_worth_building(ctx.rules, min_rows) {
        (enqueue(ctx, TaskKind::Index, segment, index.id)?, IndexState::Unissued, String::new())
    } else {
        (id::alloc(ctx, 1)?, IndexState::Finished, SKIP_REASON.to_owned())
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
    let event = Event::TasksChanged { collection_id: segment.collection_id };
    if ctx.events.last() != Some(&event) {
        ctx.events.push(event);
    }
    Ok(())
}

/// Marks a segment index as finished if there are too few values to build it, and returns whether it did. An older
/// apply version may have queued the build, which no node can finish.
pub(super) fn skip_index(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::Task,
    segments: &[store::Segment],
) -> Result<bool, ApplyError> {
    if task.kind() != TaskKind::Index || !ctx.rules.counts_vectors() {
        return Ok(false);
    }
    let Some(segment) = segments.first() else { return Ok(false) };
    let Some(row) = SEGMENT_INDEXES.get(ctx.txn, &(segment.id, task.index_id))? else { return Ok(false) };
    let index = INDEXES.get_or_default(ctx.txn, &(task.collection_id, task.index_id))?;
    let schema = COLLECTIONS.get_or_default(ctx.txn, &task.collection_id)?.decoded_schema()?;
    let files = SEGMENT_FILES.get_or_default(ctx.txn, &segment.id)?;
    let candidate = IndexCandidate { segment, files: &files, schema: &schema, index: &index };
    if candidate.is_worth_building(ctx.rules, TaskRules::read(ctx.txn)?.min_indexed_rows) {
        return Ok(false);
    }
    let row = store::SegmentIndex { state: IndexState::Finished.into(), fail_reason: SKIP_REASON.to_owned(), ..row };
    totals::put(ctx.txn, &row)?;
    ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
    Ok(true)
}

fn is_match_enabled(field: &FieldSchema, rules: Rules) -> bool {
    let mut values = field.type_params.iter().filter(|param| param.key == ENABLE_MATCH).map(|param| &param.value);
    if !rules.parses_enable_match_as_nodes() {
        return values.any(|value| value.eq_ignore_ascii_case("true"));
    }
    let is_text = matches!(field.data_type(), DataType::String | DataType::VarChar | DataType::Text);
    is_text && values.any(|value| parse_bool(value) == Some(true))
}
