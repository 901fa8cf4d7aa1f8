//! Takes the hidden snapshot of a moment. Unlike `capture` it needs no copy-on-write, because later changes of a
//! segment do not change what it was then. Only garbage collection can overtake it, which fails the restore.

use std::io;

use roost_machine::kv::Read;

use super::rows::{save, save_job};
use super::{BATCH_SIZE, DEFINITIONS, FLUSHING, JOBS, SnapshotOutcome, capture, restore_job};
use crate::pb::common::SegmentState;
use crate::pb::schema::CollectionSchema;
use crate::pb::store::{self, CollectionSnapshotState, RestoreStage};
use crate::state::catalog::find_field;
use crate::state::data::history::{HistoryView, Moment};
use crate::state::data::segment::{saved_until_ts, shard_of};
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::{COLLECTION_SEGMENTS, SEGMENTS};
use crate::state::{CommandContext, View, closing};

const LEFT_WINDOW: &str = "the moment has left the window, and garbage collection has begun to delete it";

impl store::SnapshotMoment {
    fn moment(self) -> Moment {
        Moment { at_ms: self.at_ms, end_ts: self.end_ts }
    }
}

/// Begins to take the snapshot once the files have all writes of its moment. Replies `Gone` while they may not.
pub(super) fn cut(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::CollectionSnapshot,
    progress: store::SnapshotMoment,
) -> io::Result<SnapshotOutcome> {
    let Some(past) = HistoryView::new(ctx.txn).collection(row.collection_id)? else {
        return fail(ctx, progress, LEFT_WINDOW).map(|()| SnapshotOutcome::Done);
    };
    let is_saved = match past.dropped {
        Some(_) => !closing::is_closing(ctx.txn, row.collection_id)?,
        None if !View::new(ctx.txn).streaming()?.ever_enabled => true,
        None => saved_until_ts(ctx.txn, &past.collection)? > Some(progress.end_ts),
    };
    // Further changes may still get the time of the present millisecond.
    if !is_saved || ctx.now_ms <= progress.at_ms {
        return Ok(SnapshotOutcome::Gone);
    }
    if past.lost_after_ts(progress.moment()).is_some() {
        fail(ctx, progress, "a drop has not saved the last writes of that moment")?;
    } else {
        FLUSHING.delete(ctx.txn, &(row.collection_id, row.id));
        row.set_state(CollectionSnapshotState::Taking);
        copy_batch(ctx, row, progress)?;
    }
    Ok(SnapshotOutcome::Done)
}

/// Fails the restore, which drops its snapshot.
pub(super) fn fail(ctx: &mut CommandContext<'_, '_>, moment: store::SnapshotMoment, reason: &str) -> io::Result<()> {
    let job = JOBS.require(ctx.txn, &moment.job_id)?;
    restore_job::fail(ctx, job, reason)
}

/// Copies the records of the next batch of segments, and lets the job go on after the last batch.
pub(super) fn copy_batch(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::CollectionSnapshot,
    mut progress: store::SnapshotMoment,
) -> io::Result<()> {
    let collection_id = row.collection_id;
    let history = HistoryView::new(ctx.txn);
    if !history.is_known(collection_id)? || history.kept_since_ms(collection_id)? > progress.at_ms {
        return fail(ctx, progress, LEFT_WINDOW);
    }
    let source = MomentSource::new(&DEFINITIONS.require(ctx.txn, &row.id)?, progress.moment())?;
    let after = (collection_id, progress.after_partition, progress.after_segment);
    let page = COLLECTION_SEGMENTS.page(ctx.txn, &collection_id, Some(&after), test_scaled(BATCH_SIZE))?;
    let mut size = row.size.unwrap_or_default();
    for ((_, partition_id, id), _) in &page {
        if let Some(member) = source.member(ctx.txn, SEGMENTS.require(ctx.txn, id)?)? {
            capture::add_member(ctx.txn, &row, &member, &mut size);
        }
        (progress.after_partition, progress.after_segment) = (*partition_id, *id);
    }
    if page.len() < test_scaled(BATCH_SIZE) {
        row.set_state(CollectionSnapshotState::Ready);
        let job = JOBS.require(ctx.txn, &progress.job_id)?;
        save_job(ctx, &store::RestoreJob { stage: RestoreStage::Planning.into(), segments: size.segments, ..job })?;
    }
    save(ctx, &store::CollectionSnapshot { size: Some(size), moment: Some(progress), ..row })
}

/// Finds what a restore of a moment copies.
pub struct MomentSource {
    moment: Moment,
    schema: CollectionSchema,
    vchannels: Vec<String>,
    /// Both ascending.
    partitions: Vec<i64>,
    indexes: Vec<i64>,
}

impl MomentSource {
    pub fn new(definition: &store::SnapshotDefinition, moment: Moment) -> io::Result<Self> {
        let collection = definition.collection.clone().unwrap_or_default();
        Ok(MomentSource {
            moment,
            schema: collection.decoded_schema()?,
            vchannels: collection.vchannels,
            partitions: definition.partitions.iter().map(|partition| partition.id).collect(),
            indexes: definition.indexes.iter().map(|index| index.id).collect(),
        })
    }

    /// Returns what the moment has of one of the collection's segments.
    pub fn member(&self, read: &dyn Read, row: store::Segment) -> io::Result<Option<store::SnapshotSegment>> {
        if row.partition_id >= 0 && self.partitions.binary_search(&row.partition_id).is_err() {
            return Ok(None);
        }
        let Some(past) = HistoryView::new(read).segment_at(row, self.moment)? else { return Ok(None) };
        let mut files = past.files.unwrap_or_default();
        files.text_stats.retain(|id, _| find_field(&self.schema, *id).is_some());
        files.json_stats.retain(|id, _| find_field(&self.schema, *id).is_some());
        let segment = past.segment.unwrap_or_default();
        let segment = store::Segment {
            vchannel: self.vchannel_of(&segment).to_owned(),
            state: SegmentState::Flushed.into(),
            ..segment
        };
        let member = capture::to_member(read, segment, files, &self.indexes)?;
        Ok(member.map(|member| store::SnapshotSegment { needs_trim: past.needs_trim, ..member }))
    }

    /// An undrop gives the same shards other vchannels.
    fn vchannel_of<'s>(&'s self, segment: &'s store::Segment) -> &'s str {
        let shard = shard_of(&segment.vchannel).and_then(|number| (number as usize).checked_rem(self.vchannels.len()));
        let renamed = shard.and_then(|shard| self.vchannels.get(shard));
        renamed.filter(|_| !self.vchannels.contains(&segment.vchannel)).unwrap_or(&segment.vchannel)
    }
}
