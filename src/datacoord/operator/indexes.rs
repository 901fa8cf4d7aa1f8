//! Lists and describes indexes, and explains why segments lack them.

use std::collections::BTreeMap;
use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::client::data::{
    DescribeIndexRequest, DescribeIndexResponse, Filter, Index, IndexCause, ListIndexesResponse,
};
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::name::truncate;
use roost_state_machine::state::catalog::param_key::INDEX_TYPE;
use roost_state_machine::state::engine::tables::{INDEXES, SEGMENTS};

use super::causes::Explainer;
use super::page::{self, Cursor};
use super::segments;
use crate::collection_snapshot::current_names;
use crate::index::progress::IndexProgress;

const STATES: [&str; 4] = ["building", "switching", "finished", "failed"];
/// Maximum number of segments that are checked to explain one index.
const SEGMENT_SCAN_LIMIT: usize = 10_000;
/// Maximum number of distinct causes in one response.
const CAUSES_MAX: usize = 20;

/// Returns one page of indexes, ordered by collection and id.
pub(super) fn list(read: &dyn Read, filter: &Filter) -> Result<ListIndexesResponse, CallError> {
    let view = View::new(read);
    if !filter.partition.is_empty() {
        return Err(Rejection::invalid("an index belongs to a whole collection, not to a partition").into());
    }
    page::check_state(&filter.state, &STATES, "an index")?;
    let (collection, _) = page::scope(&view, filter)?;
    let keys = |after: Option<Cursor>, limit| {
        let first = (collection.unwrap_or(i64::MIN), i64::MIN);
        let from = after.map_or(first, |(collection, id)| (collection, id.saturating_add(1)));
        INDEXES.keys(read, &from, &(collection.unwrap_or(i64::MAX), i64::MAX), limit)
    };
    let load = |key: Cursor| {
        let row = INDEXES.get(read, &key)?.ok_or_else(|| INDEXES.missing(&key))?;
        let entry = to_proto(read, row)?;
        Ok((filter.state.is_empty() || filter.state == entry.state).then_some(entry))
    };
    let page = page::read(filter, keys, load)?;
    Ok(ListIndexesResponse { next: page.next_token(), indexes: page.rows })
}

/// Describes an index, including why segments still lack it.
pub(super) fn describe(read: &dyn Read, request: &DescribeIndexRequest) -> Result<DescribeIndexResponse, CallError> {
    let view = View::new(read);
    let collection_id = page::collection_id(&view, &request.db_name, &request.collection)?;
    let indexes = view.indexes_with_successors(collection_id)?;
    let by_name = indexes.iter().find(|index| index.name == request.index);
    let by_id = || indexes.iter().find(|index| request.index.parse() == Ok(index.id));
    let not_found = || Rejection::IndexNotFound { index: truncate(&request.index).to_owned() };
    let index = by_name.or_else(by_id).ok_or_else(not_found)?;
    let (causes, partial) = why_missing(read, index)?;
    let params = index.index_params.iter().map(|param| (param.key.clone(), param.value.clone())).collect();
    Ok(DescribeIndexResponse { index: Some(to_proto(read, index.clone())?), params, causes, partial })
}

pub(super) fn to_proto(read: &dyn Read, row: store::Index) -> io::Result<Index> {
    let view = View::new(read);
    let progress = IndexProgress::read(&view, &row)?;
    let flushed = view.tasks().flushed_totals(row.collection_id)?;
    let totals = view.tasks().index_totals(row.collection_id, row.id)?;
    let state = match progress.state {
        IndexState::Finished => "finished",
        IndexState::Failed => "failed",
        _ if row.is_switching() => "switching",
        _ => "building",
    };
    let replacement = view.tasks().replacement(row.collection_id, row.id)?;
    let (database, collection) = current_names(&view, row.collection_id, Default::default())?;
    Ok(Index {
        id: row.id,
        collection_id: row.collection_id,
        database,
        collection,
        field_id: row.field_id,
        r#type: row.param(INDEX_TYPE).unwrap_or_default().to_owned(),
        replaced_id: row.replaces().unwrap_or_default(),
        copies: replacement.copies,
        switched_copies: replacement.switched_copies,
        name: row.name,
        state: state.to_owned(),
        rows: progress.total_rows,
        indexed_rows: progress.indexed_rows,
        segments: flushed.segments,
        indexed_segments: totals.finished_segments,
        failed_segments: totals.failed_segments,
        reason: progress.fail_reason,
    })
}

/// Groups the flushed segments that lack the index by cause. The flag is true if the result is partial because there
/// are too many segments or causes.
fn why_missing(read: &dyn Read, index: &store::Index) -> Result<(Vec<IndexCause>, bool), CallError> {
    let view = View::new(read);
    let Some(collection) = view.collection_by_id(index.collection_id)? else { return Ok((Vec::new(), false)) };
    let cursors =
        segments::state_cursors(read, &collection.vchannels, SegmentState::Flushed, None, SEGMENT_SCAN_LIMIT)?;
    let explainer = Explainer::new(read)?;
    let mut partial = cursors.len() == SEGMENT_SCAN_LIMIT;
    let mut by_reason = BTreeMap::<String, IndexCause>::new();
    for (_, id) in cursors {
        let segment = SEGMENTS.get(read, &id)?.ok_or_else(|| SEGMENTS.missing(&id))?;
        if segment.level() == SegmentLevel::L0 || segment.rows == 0 {
            continue;
        }
        let reason = match explainer.why_not_indexable(&segment)? {
            Some(reason) => Some(reason),
            None => explainer.why_index_missing(&segment, index)?,
        };
        let Some(text) = reason else { continue };
        if !by_reason.contains_key(&text) && by_reason.len() == CAUSES_MAX {
            partial = true;
            continue;
        }
        let cause = by_reason.entry(text.clone()).or_insert(IndexCause { text, segments: 0, example: id });
        cause.segments = cause.segments.saturating_add(1);
    }
    let mut causes: Vec<IndexCause> = by_reason.into_values().collect();
    causes.sort_by_key(|cause| std::cmp::Reverse(cause.segments));
    Ok((causes, partial))
}
