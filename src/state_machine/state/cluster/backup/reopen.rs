//! Makes a restored collection writable again, after its WALs have replayed changes that the backup lacks. It keeps
//! its name, aliases, grants, snapshots and load.
//!
//! - A streaming node accepts the creation of a partition that it has dropped, and any schema with a higher version. So
//!   these are announced again, and the collection serves meanwhile.
//! - It never reads a dropped vchannel again. So the segments move to new vchannels, as in an undrop.

use std::fmt;
use std::io;

use prost::Message;
use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::rows::{registry, save_registry};
use super::{Done, cuts};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::messages::MessageType;
use crate::pb::store;
use crate::state::catalog::channel;
use crate::state::catalog::collection::{edit, find_by_id, revision};
use crate::state::data::collection_snapshot::SnapshotView;
use crate::state::data::{segment, task};
use crate::state::engine::tables::{LOADS, PARTITIONS, SEGMENTS};
use crate::state::serving::load;
use crate::state::streaming::broadcast::outbox;
use crate::state::streaming::orphan;
use crate::state::streaming::replayed_drop::{self, DropScope};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags, View};

/// Proposed by the leader, when the collection's open vchannels are flushed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReopenCollection {
    pub collection_id: i64,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    Announce,
    NewChannels,
    /// Says what must end first.
    Wait(&'static str),
    /// Says why a repair would lose writes that queries still see.
    Manual(&'static str),
}

/// Decides how to reopen one of [`replayed_drop::closed_collections`].
pub fn plan(read: &dyn Read, row: &store::Collection) -> io::Result<Repair> {
    if orphan::may_have_unknown(read)? {
        return Ok(Repair::Wait("the streaming nodes have not replayed all WALs"));
    }
    let mut dropped = 0;
    let mut has_cuts = true;
    for vchannel in &row.vchannels {
        dropped += usize::from(replayed_drop::drop_scope(read, vchannel)? == Some(DropScope::Collection));
        has_cuts &= cuts::after_restored(read, vchannel)?.is_some();
    }
    let can_announce = !replayed_drop::undone_partitions(read, row.id)?.is_empty()
        || replayed_drop::undone_schema_version(read, row.id)?.is_some();
    Ok(match dropped {
        0 if can_announce => Repair::Announce,
        0 => Repair::Manual("an older version of Roost has replayed the drop of a partition"),
        _ if dropped < row.vchannels.len() => Repair::Manual("the drop has reached only some of its shards"),
        _ if !has_cuts => Repair::Manual("the backup has not flushed it"),
        _ => why_segments_must_stay(&View::new(read), row)?.unwrap_or(Repair::NewChannels),
    })
}

/// These jobs name the old vchannels.
fn why_segments_must_stay(view: &View<'_>, row: &store::Collection) -> io::Result<Option<Repair>> {
    let undelivered = view.broadcasts().undelivered(row.id)?;
    let mut is_truncating = undelivered.iter().any(|task| task.kind() == MessageType::TruncateCollection);
    for vchannel in &row.vchannels {
        is_truncating |= view.segments().is_truncating(vchannel)?;
    }
    if is_truncating {
        return Ok(Some(Repair::Manual("it was being truncated during the backup")));
    }
    for id in view.imports().open_job_ids()? {
        if view.imports().job(id)?.is_some_and(|job| job.collection_id == row.id) {
            return Ok(Some(Repair::Wait("a bulk import of it has not ended")));
        }
    }
    let snapshots = SnapshotView::new(view.as_ref());
    let is_copying = snapshots.is_creating(row.id)? || snapshots.is_restoring(row.id)?;
    Ok(is_copying.then_some(Repair::Wait("a snapshot of it is being created or restored")))
}

impl Apply for ReopenCollection {
    const NAME: &'static str = "reopen_collection";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let registry = registry(ctx.txn)?;
        let row = find_by_id(ctx.txn, self.collection_id)?;
        match plan(ctx.txn, &row)? {
            Repair::Announce => self.announce(ctx, row)?,
            Repair::NewChannels => self.renew_channels(ctx, row)?,
            Repair::Wait(reason) | Repair::Manual(reason) => return Err(Rejection::invalid(reason).into()),
        }
        save_registry(ctx.txn, registry);
        Ok(Done)
    }
}

impl fmt::Display for ReopenCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "reopen collection id={}", self.collection_id)
    }
}

impl ReopenCollection {
    fn announce(&self, ctx: &mut CommandContext<'_, '_>, mut row: store::Collection) -> Result<(), ApplyError> {
        let partitions = replayed_drop::undone_partitions(ctx.txn, row.id)?;
        let undone_version = replayed_drop::undone_schema_version(ctx.txn, row.id)?;
        replayed_drop::forget(ctx, &row)?;
        for id in partitions {
            if let Some(partition) = PARTITIONS.get(ctx.txn, &(row.id, id))? {
                outbox::partition_reopened(ctx, &partition)?;
            }
        }
        let Some(undone_version) = undone_version else { return Ok(()) };
        let mut schema = row.decoded_schema()?;
        row.schema_version = row.schema_version.max(undone_version).saturating_add(1);
        schema.version = row.schema_version;
        row.schema = schema.encode_to_vec();
        edit::write(ctx, row, self.ts).map(drop)
    }

    /// Moves all segments in one entry, so that no reader finds a part of them. That happens only once after a restore.
    fn renew_channels(&self, ctx: &mut CommandContext<'_, '_>, old: store::Collection) -> Result<(), ApplyError> {
        let channel::Allocation { pchannels, vchannels } = channel::choose_for_undrop(ctx, &old)?;
        if vchannels.len() < old.vchannels.len() {
            let reason = "too many WALs have it from an undrop after the restored backup; release garbage collection";
            return Err(Rejection::invalid(reason).into());
        }
        replayed_drop::forget(ctx, &old)?;
        outbox::cancel_shard_messages(ctx, old.id)?;
        channel::release(ctx.txn, &old.pchannels)?;
        channel::acquire(ctx.txn, &pchannels)?;
        let updated_ts = old.updated_ts.max(self.ts);
        let mut row =
            store::Collection { pchannels, vchannels, start_positions: Vec::new(), updated_ts, ..old.clone() };
        revision::save(ctx, &mut row);
        for (from, to) in old.vchannels.iter().zip(&row.vchannels) {
            move_segments(ctx, from, to)?;
        }
        let store::Collection { id: collection_id, database_id, name, .. } = row;
        ctx.events.push(Event::CollectionCreated { database_id, collection_id, name: name.clone() });
        ctx.events.push(Event::SegmentsChanged { collection_id });
        ctx.events.push(Event::CollectionUndropped { database_id, collection_id, name, old_name: old.name });
        // To a new load, what query nodes hold for the old vchannels is a leftover, which is never reused.
        if let Some(load) = LOADS.get(ctx.txn, &collection_id)? {
            load::remove(ctx.txn, collection_id)?;
            let load = store::Load { created_ts: self.ts, updated_ts: self.ts, is_adopted: false, ..load };
            LOADS.put(ctx.txn, &collection_id, &load);
            ctx.events.push(Event::LoadChanged { collection_id });
        }
        Ok(())
    }
}

/// Keeps the writes up to the backup's cut. The later ones that it has may lack their deletes, or their inserts.
fn move_segments(ctx: &mut CommandContext<'_, '_>, from: &String, to: &str) -> Result<(), ApplyError> {
    let after_cut = cuts::after_restored(ctx.txn, from)?.ok_or_else(|| cuts::CUTS.missing(from))?;
    let segments = View::new(ctx.txn).segments().by_channel(from)?;
    segments.iter().try_for_each(|row| task::end_tasks(ctx, row.id))?;
    let mut moved: Vec<store::Segment> = Vec::new();
    for store::Segment { id, .. } in segments {
        // The end of a task drops its unfinished outputs, so read the row again.
        let row = SEGMENTS.get(ctx.txn, &id)?;
        let Some(row) = row.filter(|row| row.state() != SegmentState::Dropped) else { continue };
        if row.state() == SegmentState::Flushed && !after_cut.contains(&row.begin_ts()) {
            segment::revive(ctx, row, to)?;
            moved.extend(SEGMENTS.get(ctx.txn, &id)?);
        } else {
            segment::drop_segment(ctx, row)?;
        }
    }
    segment::delete_channel(ctx.txn, from)?;
    moved.iter().try_for_each(|row| task::enqueue_next(ctx, row))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = ReopenCollection { collection_id: 1, ts: 5 };
        assert_stored_as(command, Done, ["011a080205", "011d00"]);
    }
}
