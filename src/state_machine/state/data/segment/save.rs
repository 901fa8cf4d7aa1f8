//! Records the binlogs that a streaming node has written for a segment (Milvus' SaveBinlogPaths).

use std::fmt;

use serde::{Deserialize, Serialize};

use super::channel::{check_owner, check_vchannel_name, has_live_parents};
use super::files::FilesChange;
use super::position::{WalPosition, is_valid_start};
use super::{SegmentReply, format, revival, rows};
use crate::error::Rejection;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store;
use crate::state::catalog::collection::{closing, undrop};
use crate::state::data::collection_snapshot::SnapshotView;
use crate::state::data::task;
use crate::state::engine::registry::outcomes;
use crate::state::engine::tables::SEGMENTS;
use crate::state::{Apply, ApplyError, CommandContext, Flags, upgrade};

/// Idempotent. A stale command changes nothing, so it never reverts a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveSegment {
    pub segment_id: i64,
    pub collection_id: i64,
    pub partition_id: i64,
    pub vchannel: String,
    /// Server id of the reporting streaming node. It must own the vchannel's WAL.
    pub node: i64,
    /// A `common.SegmentLevel`. L0 (delete-only) segments are created by this command.
    pub level: i32,
    pub storage_version: i64,
    /// Whether streaming nodes will add no more data.
    pub flushed: bool,
    pub dropped: bool,
    /// Whether the rows must be sorted before query nodes read them from files.
    pub unsorted: bool,
    pub files: FilesChange,
    /// The segment's checkpoint: everything up to this position is in the files.
    pub checkpoint: Option<WalPosition>,
    /// The start positions of the vchannel's segments, including this one, by segment id.
    pub start_positions: Vec<(i64, WalPosition)>,
    /// Empty if the segment has no manifest.
    pub manifest_path: String,
}

outcomes! {
    pub enum SaveOutcome of SegmentReply {
        Done,
        Conflict,
    }
}

impl Apply for SaveSegment {
    const NAME: &'static str = "save_segment";
    type Reply = SaveOutcome;

    fn flags(&self) -> Flags {
        // A streaming node exits if it cannot save its segments, and its WAL keeps growing.
        Flags::IDEMPOTENT | Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SaveOutcome, ApplyError> {
        check_vchannel_name(&self.vchannel)?;
        check_owner(ctx, &self.vchannel, self.node)?;
        // A node that reads a drop saves its buffers as dropped. An undrop needs them.
        if self.dropped && closing::is_closing(ctx.txn, self.collection_id)? {
            return SaveSegment { dropped: false, flushed: true, ..self.clone() }.apply(ctx);
        }
        let is_l0 = self.level == i32::from(SegmentLevel::L0);
        let row = match SEGMENTS.get(ctx.txn, &self.segment_id)? {
            Some(row) => row,
            None if is_l0 => self.new_l0_segment(ctx)?,
            None => return Err(Rejection::SegmentNotFound { segment: self.segment_id }.into()),
        };
        // An undrop of the collection may have moved the segment to a new vchannel since the report was sent.
        let has_moved = ctx.rules.retains_dropped_collections() && revival::precedes(&self.vchannel, &row.vchannel);
        if row.state() == SegmentState::Dropped && !self.dropped && self.is_newer(&row) {
            undrop::on_late_save(ctx.txn, &row)?;
        }
        if !has_moved && !self.is_stale(&row, is_l0) && !SnapshotView::new(ctx.txn).is_hidden(&row)? {
            if row.files_revision != self.files.base {
                return Ok(SaveOutcome::Conflict);
            }
            self.save(ctx, row, is_l0)?;
        }
        self.save_start_positions(ctx)?;
        Ok(SaveOutcome::Done)
    }
}

impl fmt::Display for SaveSegment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SaveSegment { segment_id, node, flushed, dropped, .. } = self;
        write!(f, "save segment id={segment_id} node={node} flushed={flushed} dropped={dropped}")
    }
}

impl SaveSegment {
    fn new_l0_segment(&self, ctx: &CommandContext<'_, '_>) -> Result<store::Segment, ApplyError> {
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
        if !has_live_parents(ctx.txn, &row)? {
            rows::mark_dropped(&mut row, ctx.now_ms);
        }
        Ok(row)
    }

    fn is_newer(&self, row: &store::Segment) -> bool {
        self.checkpoint.as_ref().map(|checkpoint| checkpoint.timestamp) > row.end_ts()
    }

    /// Whether the segment is already newer than this command.
    fn is_stale(&self, row: &store::Segment, is_l0: bool) -> bool {
        let saved_ts = row.dml_position.as_ref().map_or(0, |position| position.timestamp);
        let is_older = self.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.timestamp < saved_ts);
        match row.state() {
            // The first files of a dropped segment are still recorded, so that they can be found and deleted.
            SegmentState::Dropped => row.files_revision != 0,
            SegmentState::Flushed if !is_l0 => !self.dropped,
            _ => !is_l0 && is_older,
        }
    }

    fn save(&self, ctx: &mut CommandContext<'_, '_>, row: store::Segment, is_l0: bool) -> Result<(), ApplyError> {
        let mut files = self.files.apply_to(rows::encoded_files(ctx.txn, row.id)?)?;
        if !ctx.rules.stores_formats_and_quantiles() {
            upgrade::segment::clear_newer_fields(&mut files);
        }
        let mut row = rows::with_totals(row, &files)?;
        let old_state = row.state;
        row.storage_version = self.storage_version;
        if let Some(checkpoint) = &self.checkpoint {
            row.dml_position = Some(checkpoint.to_proto(&row.vchannel));
        }
        if !self.manifest_path.is_empty() {
            row.manifest_path.clone_from(&self.manifest_path);
        }
        // A manifest may reference rows that no binlog accounts for.
        let may_have_rows = ctx.rules.tracks_v3_segments() && row.is_v3() && format::may_list_files(&row.manifest_path);
        if self.dropped || (self.flushed && !is_l0 && row.rows == 0 && !may_have_rows) {
            rows::mark_dropped(&mut row, ctx.now_ms);
        } else if self.flushed && row.state() != SegmentState::Dropped {
            row.set_state(SegmentState::Flushed);
            row.invisible = self.unsorted && !is_l0;
        }
        let row = rows::save_encoded(ctx, row, &files)?;
        if row.state != old_state || (is_l0 && self.files.base == 0) {
            rows::journal_state(ctx, &row)?;
        }
        task::enqueue_next(ctx, &row)
    }

    /// Records segment start positions. The earliest one wins, because any later delete may apply to the segment.
    fn save_start_positions(&self, ctx: &mut CommandContext<'_, '_>) -> Result<(), ApplyError> {
        for (segment_id, position) in &self.start_positions {
            if !is_valid_start(&position.message_id, position.wal, ctx.rules) {
                continue;
            }
            let Some(mut row) = SEGMENTS.get(ctx.txn, segment_id)? else { continue };
            let is_not_later = |stored: &crate::pb::msg::MsgPosition| stored.timestamp <= position.timestamp;
            if row.vchannel != self.vchannel || row.start_position.as_ref().is_some_and(is_not_later) {
                continue;
            }
            row.start_position = Some(position.to_proto(&row.vchannel));
            rows::write(ctx.txn, &row)?;
            rows::emit_changed(ctx, &row);
        }
        Ok(())
    }
}
