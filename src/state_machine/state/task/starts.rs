//! Creates the index rows of segments that are older than an index, a few with each entry that the leader proposes.

use std::io;

use roost_raft::kv::Read;

use super::command::TaskReply;
use super::needs::{has_rows_to_keep, want_index};
use super::worth::Candidate;
use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::{STARTED_SEGMENTS, scaled};
use crate::state::segment::state_key;
use crate::state::table::Name;
use crate::state::tables::{CHANNEL_SEGMENTS, COLLECTIONS, INDEX_STARTS, INDEXES, SEGMENT_FILES, SEGMENTS};

/// Schedules the check of existing segments for a new index. Does nothing if the collection has no flushed segments.
pub(in crate::state) fn index_created(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    index_id: i64,
) -> io::Result<()> {
    for vchannel in &collection.vchannels {
        if !flushed(ctx.txn, vchannel, 0, 1)?.is_empty() {
            INDEX_STARTS.put(ctx.txn, &(collection.id, index_id), &store::IndexStart::default());
            ctx.events.push(Event::TasksChanged { collection_id: collection.id });
            return Ok(());
        }
    }
    Ok(())
}

/// Returns up to `limit` flushed segments of a vchannel, after the id `after`.
pub(super) fn flushed(read: &dyn Read, vchannel: &str, after: i64, limit: usize) -> io::Result<Vec<i64>> {
    let (name, state) = (Name::from(vchannel.to_owned()), state_key(SegmentState::Flushed));
    let last = (name.clone(), (state, after));
    let page = CHANNEL_SEGMENTS.page(read, &(name, state), Some(&last), limit)?;
    Ok(page.into_iter().map(|((_, (_, id)), _)| id).collect())
}

pub(super) fn go_on(ctx: &mut CommandContext<'_, '_>, collection_id: i64, index_id: i64) -> Result<TaskReply, Refusal> {
    let key = (collection_id, index_id);
    let Some(mut start) = INDEX_STARTS.get(ctx.txn, &key)? else { return Ok(TaskReply::Started { more: false }) };
    let (collection, index) = (COLLECTIONS.get(ctx.txn, &collection_id)?, INDEXES.get(ctx.txn, &key)?);
    let vchannel = collection.as_ref().and_then(|row| row.vchannels.get(start.vchannel as usize));
    let (Some(vchannel), Some(index)) = (vchannel, index) else {
        INDEX_STARTS.delete(ctx.txn, &key);
        return Ok(TaskReply::Started { more: false });
    };
    let schema = collection.as_ref().map(store::Collection::decoded_schema).transpose()?.unwrap_or_default();
    let page = flushed(ctx.txn, vchannel, start.after, scaled(STARTED_SEGMENTS))?;
    for id in &page {
        let Some(segment) = SEGMENTS.get(ctx.txn, id)? else { return Err(SEGMENTS.missing(id).into()) };
        // An unsorted segment gets all its indexes once it is sorted.
        if segment.sorted && has_rows_to_keep(&segment) {
            let files = SEGMENT_FILES.get_or_default(ctx.txn, id)?;
            want_index(ctx, &Candidate { segment: &segment, files: &files, schema: &schema, index: &index })?;
        }
    }
    match page.last() {
        Some(last) if page.len() == scaled(STARTED_SEGMENTS) => start.after = *last,
        _ => start = store::IndexStart { vchannel: start.vchannel.saturating_add(1), after: 0 },
    }
    INDEX_STARTS.put(ctx.txn, &key, &start);
    Ok(TaskReply::Started { more: true })
}
