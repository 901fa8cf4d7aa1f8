//! The leader's steps, each for a bounded number of rows. The tables hold the rest, so a new leader continues.

use std::fmt;
use std::io;

use prost::Message;
use roost_raft::kv::Txn;
use serde::{Deserialize, Serialize};

use super::keep::rows_of;
use super::{DEFINITIONS, DROPPED, KEPT_INDEXES, KEPT_PARTITIONS, KEPT_SEGMENTS, enter, publish, remove, unschedule};
use crate::error::Rejection;
use crate::pb::store::{self, DroppedState};
use crate::state::context::{CommandContext, Outcome, Refusal};
use crate::state::limits::{ERASED_ROWS, Limits, MAX_INDEXES, scaled};
use crate::state::reply::Reply;
use crate::state::table::Table;
use crate::state::tables::{COLLECTION_SEGMENTS, INDEX_TOTALS, SEGMENTS};
use crate::state::{segment, task, wording};

/// The next step of a dropped collection, whatever its state. Succeeds if there is none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TendDropped {
    pub collection_id: i64,
    /// A collection without segments is kept for this time.
    pub drop_tolerance_ms: u64,
    pub limits: Limits,
}

impl TendDropped {
    pub(in crate::state) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        if let Some(row) = DROPPED.get(ctx.txn, &self.collection_id)? {
            match row.state() {
                DroppedState::Kept => self.expire(ctx, row)?,
                DroppedState::Expired => forget(ctx.txn, row)?,
                DroppedState::Returning => bring_back(ctx, row, &self.limits)?,
                DroppedState::Leaving => drop_again(ctx, row.id)?,
                DroppedState::Returned => queue_task(ctx, row)?,
            }
        }
        let row = DROPPED.get(ctx.txn, &self.collection_id)?;
        Ok(Reply::CollectionErased { more: row.is_some_and(|row| row.state() != DroppedState::Kept) })
    }

    fn expire(&self, ctx: &mut CommandContext<'_, '_>, mut row: store::DroppedCollection) -> io::Result<()> {
        if ctx.now_ms.saturating_sub(row.dropped_ms) < self.drop_tolerance_ms {
            return Ok(());
        }
        if row.segments == 0 {
            enter(ctx.txn, &mut row, DroppedState::Expired);
            return forget(ctx.txn, row);
        }
        // It stays as long as its files. Garbage collection schedules it again.
        unschedule(ctx.txn, &mut row);
        DROPPED.put(ctx.txn, &row.id, &row);
        Ok(())
    }
}

fn forget(txn: &mut Txn<'_>, mut row: store::DroppedCollection) -> io::Result<()> {
    let segments_left = delete_some(txn, &KEPT_SEGMENTS, row.id)?;
    let partitions_left = delete_some(txn, &KEPT_PARTITIONS, row.id)?;
    let indexes_left = delete_some(txn, &KEPT_INDEXES, row.id)?;
    if !segments_left && !partitions_left && !indexes_left {
        DEFINITIONS.delete(txn, &row.id);
        remove(txn, &mut row)?;
    }
    Ok(())
}

/// Returns true if some rows of the collection may be left.
fn delete_some<V: Message + Default>(txn: &mut Txn<'_>, table: &Table<(i64, i64), V>, id: i64) -> io::Result<bool> {
    let page = table.page(txn, &id, None, scaled(ERASED_ROWS))?;
    page.iter().for_each(|(key, _)| table.delete(txn, key));
    Ok(page.len() == scaled(ERASED_ROWS))
}

/// Moves some segments to the new vchannels, and publishes the collection after the last one.
pub(super) fn bring_back(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::DroppedCollection,
    limits: &Limits,
) -> Result<(), Refusal> {
    let collection = DEFINITIONS.get(ctx.txn, &row.id)?.ok_or_else(|| DEFINITIONS.missing(&row.id))?;
    let page = KEPT_SEGMENTS.page(ctx.txn, &row.id, None, scaled(ERASED_ROWS))?;
    for (key, _) in &page {
        let kept = SEGMENTS.get(ctx.txn, &key.1)?.ok_or_else(|| SEGMENTS.missing(&key.1))?;
        KEPT_SEGMENTS.delete(ctx.txn, key);
        row.segments = row.segments.saturating_sub(1);
        row.rows = row.rows.saturating_sub(rows_of(&kept));
        revive(ctx, &collection, kept)?;
    }
    if page.len() == scaled(ERASED_ROWS) {
        DROPPED.put(ctx.txn, &row.id, &row);
        return Ok(());
    }
    let before = ctx.txn.mark();
    match publish::claim(ctx, &row, &collection, limits) {
        Ok(database_id) => {
            publish::publish(ctx, &row, collection, database_id)?;
            (row.after_partition, row.after_segment) = (i64::MIN, i64::MIN);
            enter(ctx.txn, &mut row, DroppedState::Returned);
            queue_task(ctx, row)
        }
        // Another command has taken the name or the room since the first step.
        Err(Refusal::Rejected(rejection)) => {
            ctx.txn.rollback(before);
            record_failure(ctx, &mut row, &rejection);
            enter(ctx.txn, &mut row, DroppedState::Leaving);
            Ok(())
        }
        Err(other) => Err(other),
    }
}

/// The row itself holds only the code. [`super::UndropView`] fills the wording in.
fn record_failure(ctx: &mut CommandContext<'_, '_>, row: &mut store::DroppedCollection, why: &Rejection) {
    if ctx.apply_version < wording::SINCE {
        row.failure = why.to_string();
        return;
    }
    row.failure = why.code().to_string();
    wording::put(ctx.txn, &DROPPED.key(&row.id), why.to_string());
}

fn revive(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    kept: store::Segment,
) -> Result<(), Refusal> {
    let shard = segment::shard_of(&kept.vchannel).and_then(|number| number.checked_rem(collection.shards));
    let vchannel = shard.and_then(|shard| collection.vchannels.get(shard as usize));
    let vchannel = vchannel.ok_or_else(|| SEGMENTS.corrupt(&SEGMENTS.key(&kept.id), "its vchannel has no shard"))?;
    let id = kept.id;
    task::end_tasks(ctx, id)?;
    segment::revive(ctx, kept, vchannel)?;
    Ok(task::revive_indexes(ctx.txn, id)?)
}

/// Undoes [`bring_back`]. The segments are remembered as at the first drop, so that another attempt can follow.
fn drop_again(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    let collection = DEFINITIONS.get(ctx.txn, &id)?.ok_or_else(|| DEFINITIONS.missing(&id))?;
    for vchannel in &collection.vchannels {
        if segment::drop_some(ctx, vchannel, scaled(ERASED_ROWS))? {
            return Ok(());
        }
    }
    for (key, _) in KEPT_INDEXES.page(ctx.txn, &id, None, scaled(MAX_INDEXES))? {
        INDEX_TOTALS.delete_if_there(ctx.txn, &key)?;
    }
    let mut row = DROPPED.get(ctx.txn, &id)?.ok_or_else(|| DROPPED.missing(&id))?;
    enter(ctx.txn, &mut row, DroppedState::Kept);
    Ok(())
}

/// Queues the sorts, indexes and statistics that some segments lack. Tasks need their collection, so this comes last.
fn queue_task(ctx: &mut CommandContext<'_, '_>, mut row: store::DroppedCollection) -> Result<(), Refusal> {
    let after = (row.id, row.after_partition, row.after_segment);
    let page = COLLECTION_SEGMENTS.page(ctx.txn, &row.id, Some(&after), scaled(ERASED_ROWS))?;
    for ((_, partition_id, id), _) in &page {
        let segment = SEGMENTS.get(ctx.txn, id)?.ok_or_else(|| SEGMENTS.missing(id))?;
        task::follow(ctx, &segment)?;
        (row.after_partition, row.after_segment) = (*partition_id, *id);
    }
    match page.len() == scaled(ERASED_ROWS) {
        true => DROPPED.put(ctx.txn, &row.id, &row),
        false => remove(ctx.txn, &mut row)?,
    }
    Ok(())
}

impl fmt::Display for TendDropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "tend dropped collection id={}", self.collection_id)
    }
}
