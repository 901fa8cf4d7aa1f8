//! Records that a streaming node has written files of a segment.

use serde::{Deserialize, Serialize};

use super::alloc::check_name;
use super::channel::{check_owner, has_place};
use super::{FilesChange, Position, SegmentReply, format, returned, rows};
use crate::error::Rejection;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store;
use crate::state::collection::undrop;
use crate::state::collection_snapshot::SnapshotView;
use crate::state::context::{CommandContext, Refusal};
use crate::state::tables::SEGMENTS;
use crate::state::task;

/// Idempotent. An outdated command never reverts a segment: it changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveSegment {
    pub segment_id: i64,
    pub collection_id: i64,
    pub partition_id: i64,
    pub vchannel: String,
    /// Server id of the streaming node that sends this. It must own the vchannel's log.
    pub node: i64,
    /// A `common.SegmentLevel`. Segments of deletes (level 0) are created by this command.
    pub level: i32,
    pub storage_version: i64,
    /// Whether streaming nodes will add no more data.
    pub flushed: bool,
    pub dropped: bool,
    /// Whether the rows must be sorted before query nodes read them from files.
    pub unsorted: bool,
    pub files: FilesChange,
    /// Everything written up to this position is in the files.
    pub saved: Option<Position>,
    /// The positions where segments of the vchannel begin, including this one.
    pub begins: Vec<(i64, Position)>,
    /// Empty if the segment has no manifest.
    pub manifest_path: String,
}

impl SaveSegment {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SegmentReply, Refusal> {
        check_name(&self.vchannel)?;
        check_owner(ctx, &self.vchannel, self.node)?;
        let is_l0 = self.level == i32::from(SegmentLevel::L0);
        let row = match SEGMENTS.get(ctx.txn, &self.segment_id)? {
            Some(row) => row,
            None if is_l0 => self.begun(ctx)?,
            None => return Err(Rejection::SegmentNotFound { segment: self.segment_id }.into()),
        };
        // The segment has moved to a new vchannel since, with its collection.
        let has_moved = ctx.apply_version >= undrop::SINCE && returned::precedes(&self.vchannel, &row.vchannel);
        if !has_moved && !self.is_late(&row, is_l0) && !SnapshotView::new(ctx.txn).hides(&row)? {
            if row.files_revision != self.files.base {
                return Ok(SegmentReply::Conflict);
            }
            self.save(ctx, row, is_l0)?;
        }
        self.begin(ctx)?;
        Ok(SegmentReply::Done)
    }

    /// Returns a new segment of deletes.
    fn begun(&self, ctx: &CommandContext<'_, '_>) -> Result<store::Segment, Refusal> {
        let mut row = store::Segment {
            id: self.segment_id,
            collection_id: self.collection_id,
            partition_id: self.partition_id,
            vchannel: self.vchannel.clone(),
            state: SegmentState::Flushed.into(),
            level: self.level,
            created_by_streaming: true,
            ..store::Segment::default()
        };
        if !has_place(ctx.txn, &row)? {
            rows::mark_dropped(&mut row, ctx.now_ms);
        }
        Ok(row)
    }

    /// Whether the segment is already newer than this command.
    fn is_late(&self, row: &store::Segment, is_l0: bool) -> bool {
        let saved_ts = row.dml_position.as_ref().map_or(0, |position| position.timestamp);
        let is_older = self.saved.as_ref().is_some_and(|saved| saved.timestamp < saved_ts);
        match row.state() {
            // The first files of a dropped segment are still recorded, so that they can be found and deleted.
            SegmentState::Dropped => row.files_revision != 0,
            SegmentState::Flushed if !is_l0 => !self.dropped,
            _ => !is_l0 && is_older,
        }
    }

    fn save(&self, ctx: &mut CommandContext<'_, '_>, row: store::Segment, is_l0: bool) -> Result<(), Refusal> {
        let mut files = self.files.applied(rows::encoded_files(ctx.txn, row.id)?)?;
        if ctx.apply_version < format::SINCE {
            files.forget_newer_fields();
        }
        let mut row = rows::with_totals(row, &files)?;
        let state = row.state;
        row.storage_version = self.storage_version;
        if let Some(saved) = &self.saved {
            row.dml_position = Some(saved.on(&row.vchannel));
        }
        if !self.manifest_path.is_empty() {
            row.manifest_path.clone_from(&self.manifest_path);
        }
        // A manifest may name rows that no log counts.
        let may_have_rows =
            ctx.apply_version >= format::SINCE && row.is_v3() && format::names_files(&row.manifest_path);
        if self.dropped || (self.flushed && !is_l0 && row.rows == 0 && !may_have_rows) {
            rows::mark_dropped(&mut row, ctx.now_ms);
        } else if self.flushed && row.state() != SegmentState::Dropped {
            row.set_state(SegmentState::Flushed);
            row.invisible = self.unsorted && !is_l0;
        }
        let row = rows::save_encoded(ctx, row, &files)?;
        if row.state != state || (is_l0 && self.files.base == 0) {
            rows::announce(ctx, &row)?;
        }
        task::follow(ctx, &row)
    }

    /// Records where segments begin. The earliest position counts, because later deletes may concern the segment.
    fn begin(&self, ctx: &mut CommandContext<'_, '_>) -> Result<(), Refusal> {
        for (segment_id, position) in &self.begins {
            if !super::is_start(&position.message_id, position.wal, ctx.apply_version) {
                continue;
            }
            let Some(mut row) = SEGMENTS.get(ctx.txn, segment_id)? else { continue };
            let is_not_later = |known: &crate::pb::msg::MsgPosition| known.timestamp <= position.timestamp;
            if row.vchannel != self.vchannel || row.start_position.as_ref().is_some_and(is_not_later) {
                continue;
            }
            row.start_position = Some(position.on(&row.vchannel));
            rows::write(ctx.txn, &row)?;
            rows::changed(ctx, &row);
        }
        Ok(())
    }
}
