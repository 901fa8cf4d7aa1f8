//! Advances undrops and expires dropped collections in bounded batches. Progress is stored, so a new leader resumes.

use std::{fmt, io};

use prost::Message;
use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use super::retain::data_rows;
use super::{
    DEFINITIONS, DROPPED, KEPT_INDEXES, KEPT_PARTITIONS, KEPT_SEGMENTS, publish, remove, schedule, transition,
    unschedule,
};
use crate::error::Rejection;
use crate::pb::store::{self, DroppedState};
use crate::state::data::history;
use crate::state::data::{segment, task};
use crate::state::engine::limits::{DdlLimits, ERASE_BATCH, MAX_INDEXES, test_scaled};
use crate::state::engine::reply::CollectionErased;
use crate::state::engine::table::Table;
use crate::state::engine::tables::{COLLECTION_SEGMENTS, INDEX_TOTALS, SEGMENTS};
use crate::state::engine::wording;
use crate::state::{Apply, ApplyError, CommandContext, Flags, closing};

/// Proposed by the leader: runs the next step for a dropped collection in any state. Succeeds if there is none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceDropped {
    pub collection_id: i64,
    /// How long a dropped collection without segments is retained, unless its database has a longer window.
    pub drop_tolerance_ms: u64,
    pub limits: DdlLimits,
}

impl Apply for AdvanceDropped {
    const NAME: &'static str = "tend_dropped_collection";
    type Reply = CollectionErased;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionErased, ApplyError> {
        if let Some(row) = DROPPED.get(ctx.txn, &self.collection_id)? {
            match row.state() {
                DroppedState::Kept => self.expire(ctx, row)?,
                DroppedState::Expired => purge(ctx.txn, row)?,
                DroppedState::Returning => restore_batch(ctx, row, &self.limits)?,
                DroppedState::Leaving => roll_back(ctx, row.id)?,
                DroppedState::Returned => enqueue_tasks(ctx, row)?,
            }
        }
        let row = DROPPED.get(ctx.txn, &self.collection_id)?;
        Ok(CollectionErased { more: row.is_some_and(|row| row.state() != DroppedState::Kept) })
    }
}

fn purge(txn: &mut Txn<'_>, mut row: store::DroppedCollection) -> io::Result<()> {
    let segments_left = delete_batch(txn, &KEPT_SEGMENTS, row.id)?;
    let partitions_left = delete_batch(txn, &KEPT_PARTITIONS, row.id)?;
    let indexes_left = delete_batch(txn, &KEPT_INDEXES, row.id)?;
    let history_left = history::purge_batch(txn, row.id)?;
    if !segments_left && !partitions_left && !indexes_left && !history_left {
        DEFINITIONS.delete(txn, &row.id);
        remove(txn, &mut row)?;
    }
    Ok(())
}

/// Deletes one batch of the collection's rows. Returns true if more may remain.
fn delete_batch<V: Message + Default>(txn: &mut Txn<'_>, table: &Table<(i64, i64), V>, id: i64) -> io::Result<bool> {
    let page = table.page(txn, &id, None, test_scaled(ERASE_BATCH))?;
    for (key, _) in &page {
        table.delete(txn, key);
    }
    Ok(page.len() == test_scaled(ERASE_BATCH))
}

/// Moves a batch of segments to the new vchannels, and publishes the collection after the last batch.
pub(super) fn restore_batch(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::DroppedCollection,
    limits: &DdlLimits,
) -> Result<(), ApplyError> {
    let collection = DEFINITIONS.require(ctx.txn, &row.id)?;
    let page = KEPT_SEGMENTS.page(ctx.txn, &row.id, None, test_scaled(ERASE_BATCH))?;
    for (key, _) in &page {
        let segment = SEGMENTS.require(ctx.txn, &key.1)?;
        KEPT_SEGMENTS.delete(ctx.txn, key);
        row.segments = row.segments.saturating_sub(1);
        row.rows = row.rows.saturating_sub(data_rows(&segment));
        restore_segment(ctx, &collection, segment)?;
    }
    if page.len() == test_scaled(ERASE_BATCH) {
        DROPPED.put(ctx.txn, &row.id, &row);
        return Ok(());
    }
    let savepoint = ctx.txn.savepoint();
    match publish::reserve(ctx, &row, &collection, limits) {
        Ok(database_id) => {
            publish::publish(ctx, &row, collection, database_id)?;
            row.after_partition = i64::MIN;
            row.after_segment = i64::MIN;
            transition(ctx.txn, &mut row, DroppedState::Returned);
            enqueue_tasks(ctx, row)
        }
        // Another command has taken the name or used up the quota since the undrop started.
        Err(ApplyError::Rejected(rejection)) => {
            ctx.txn.rollback(savepoint);
            record_failure(ctx, &mut row, &rejection);
            transition(ctx.txn, &mut row, DroppedState::Leaving);
            Ok(())
        }
        Err(other) => Err(other),
    }
}

/// Stores the error code in the row, and the message outside the state hash. [`super::UndropView`] joins them.
fn record_failure(ctx: &mut CommandContext<'_, '_>, row: &mut store::DroppedCollection, reason: &Rejection) {
    if !ctx.rules.stores_wording_apart() {
        row.failure = reason.to_string();
        return;
    }
    row.failure = reason.code().to_string();
    wording::put(ctx.txn, &DROPPED.key(&row.id), reason.to_string());
}

fn restore_segment(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    segment: store::Segment,
) -> Result<(), ApplyError> {
    let shard = segment::shard_of(&segment.vchannel).and_then(|number| number.checked_rem(collection.shards));
    let vchannel = shard.and_then(|shard| collection.vchannels.get(shard as usize));
    let vchannel = vchannel.ok_or_else(|| SEGMENTS.corrupt(&SEGMENTS.key(&segment.id), "its vchannel has no shard"))?;
    let id = segment.id;
    task::end_tasks(ctx, id)?;
    segment::revive(ctx, segment, vchannel)?;
    Ok(task::revive_indexes(ctx.txn, id)?)
}

/// Undoes [`restore_batch`]. The segments are retained as in the original drop, so that the undrop can be retried.
fn roll_back(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    let collection = DEFINITIONS.require(ctx.txn, &id)?;
    for vchannel in &collection.vchannels {
        if segment::drop_batch(ctx, vchannel, test_scaled(ERASE_BATCH))? {
            return Ok(());
        }
    }
    for (key, _) in KEPT_INDEXES.page(ctx.txn, &id, None, test_scaled(MAX_INDEXES))? {
        INDEX_TOTALS.delete_if_exists(ctx.txn, &key)?;
    }
    let mut row = DROPPED.require(ctx.txn, &id)?;
    transition(ctx.txn, &mut row, DroppedState::Kept);
    Ok(())
}

/// Enqueues missing sort, index and stats tasks for a batch of segments. Runs last, as tasks need their collection.
fn enqueue_tasks(ctx: &mut CommandContext<'_, '_>, mut row: store::DroppedCollection) -> Result<(), ApplyError> {
    let after = (row.id, row.after_partition, row.after_segment);
    let page = COLLECTION_SEGMENTS.page(ctx.txn, &row.id, Some(&after), test_scaled(ERASE_BATCH))?;
    for ((_, partition_id, id), _) in &page {
        let segment = SEGMENTS.require(ctx.txn, id)?;
        task::enqueue_next(ctx, &segment)?;
        row.after_partition = *partition_id;
        row.after_segment = *id;
    }
    if page.len() == test_scaled(ERASE_BATCH) {
        DROPPED.put(ctx.txn, &row.id, &row)
    } else {
        remove(ctx.txn, &mut row)?
    }
    Ok(())
}

impl fmt::Display for AdvanceDropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "tend dropped collection id={}", self.collection_id)
    }
}

impl AdvanceDropped {
    fn expire(&self, ctx: &mut CommandContext<'_, '_>, mut row: store::DroppedCollection) -> io::Result<()> {
        let age_ms = ctx.now_ms.saturating_sub(row.dropped_ms);
        if age_ms < self.drop_tolerance_ms {
            return Ok(());
        }
        let window_ms = history::HistoryView::new(ctx.txn).window_ms(row.id, self.drop_tolerance_ms)?;
        if age_ms < window_ms {
            let since_ms = row.dropped_ms.saturating_add(window_ms - self.drop_tolerance_ms);
            schedule(ctx.txn, &mut row, since_ms);
            return Ok(());
        }
        if row.segments == 0 && !closing::is_closing(ctx.txn, row.id)? {
            transition(ctx.txn, &mut row, DroppedState::Expired);
            return purge(ctx.txn, row);
        }
        // The collection is retained as long as its files exist. Garbage collection reschedules it, and so does the
        // end of its closing.
        unschedule(ctx.txn, &mut row);
        DROPPED.put(ctx.txn, &row.id, &row);
        Ok(())
    }
}
