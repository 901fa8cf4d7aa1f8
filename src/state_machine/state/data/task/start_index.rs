//! Index backfill: creates the index rows of segments that predate an index, one batch per Raft entry.

use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::Started;
use super::threshold::IndexCandidate;
use super::trigger::{ensure_index, has_flushed_rows};
use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::data::segment::state_key;
use crate::state::engine::limits::{INDEX_SCAN_BATCH, test_scaled};
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{CHANNEL_SEGMENTS, COLLECTIONS, INDEX_BACKFILLS, INDEXES, SEGMENT_FILES, SEGMENTS};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Backfills an index: queues builds for the next batch of segments that predate it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartIndex {
    pub collection_id: i64,
    pub index_id: i64,
}

impl Apply for StartIndex {
    const NAME: &'static str = "start_index";
    type Reply = Started;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Started, ApplyError> {
        let key = (self.collection_id, self.index_id);
        let Some(mut cursor) = INDEX_BACKFILLS.get(ctx.txn, &key)? else { return Ok(Started { more: false }) };
        let collection = COLLECTIONS.get(ctx.txn, &self.collection_id)?;
        let index = INDEXES.get(ctx.txn, &key)?;
        let vchannel = collection.as_ref().and_then(|row| row.vchannels.get(cursor.vchannel as usize));
        let (Some(vchannel), Some(index)) = (vchannel, index) else {
            INDEX_BACKFILLS.delete(ctx.txn, &key);
            return Ok(Started { more: false });
        };
        let schema = collection.as_ref().map(store::Collection::decoded_schema).transpose()?.unwrap_or_default();
        let page = flushed_ids(ctx.txn, vchannel, cursor.after, test_scaled(INDEX_SCAN_BATCH))?;
        for id in &page {
            let segment = SEGMENTS.require(ctx.txn, id)?;
            // An unsorted segment gets all its indexes once it is sorted.
            if segment.sorted && has_flushed_rows(&segment) {
                let files = SEGMENT_FILES.get_or_default(ctx.txn, id)?;
                ensure_index(
                    ctx,
                    &IndexCandidate { segment: &segment, files: &files, schema: &schema, index: &index },
                )?;
            }
        }
        match page.last() {
            Some(last) if page.len() == test_scaled(INDEX_SCAN_BATCH) => cursor.after = *last,
            _ => cursor = store::IndexStart { vchannel: cursor.vchannel.saturating_add(1), after: 0 },
        }
        INDEX_BACKFILLS.put(ctx.txn, &key, &cursor);
        Ok(Started { more: true })
    }
}

impl fmt::Display for StartIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "start index {} collection={}", self.index_id, self.collection_id)
    }
}

/// Schedules the backfill of a new index. Does nothing if the collection has no flushed segments.
pub(crate) fn on_index_created(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    index_id: i64,
) -> io::Result<()> {
    for vchannel in &collection.vchannels {
        if !flushed_ids(ctx.txn, vchannel, 0, 1)?.is_empty() {
            INDEX_BACKFILLS.put(ctx.txn, &(collection.id, index_id), &store::IndexStart::default());
            ctx.events.push(Event::TasksChanged { collection_id: collection.id });
            return Ok(());
        }
    }
    Ok(())
}

/// Returns up to `limit` flushed segments of a vchannel, after the id `after`.
pub(super) fn flushed_ids(read: &dyn Read, vchannel: &str, after: i64, limit: usize) -> io::Result<Vec<i64>> {
    let name = KeyName::from(vchannel.to_owned());
    let state = state_key(SegmentState::Flushed);
    let last = (name.clone(), (state, after));
    let page = CHANNEL_SEGMENTS.page(read, &(name, state), Some(&last), limit)?;
    Ok(page.into_iter().map(|((_, (_, id)), _)| id).collect())
}
