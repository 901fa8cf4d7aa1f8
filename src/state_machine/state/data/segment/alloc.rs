//! Records a growing segment that a streaming node has created in its WAL.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::channel::{check_vchannel_name, has_live_parents};
use super::{Done, format, rows};
use crate::error::Rejection;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::engine::tables::SEGMENTS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Idempotent: an existing segment stays as it is, whatever its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocSegment {
    pub segment_id: i64,
    pub collection_id: i64,
    pub partition_id: i64,
    pub vchannel: String,
    pub storage_version: i64,
    pub created_by_streaming: bool,
}

/// Extra fields that a Milvus 3.0 node expects to get back with a growing segment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocDetails {
    pub schema_version: i32,
    /// Empty unless the storage format is V3.
    pub manifest_path: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocSegmentWithDetails {
    pub segment: AllocSegment,
    pub details: AllocDetails,
}

impl Apply for AllocSegment {
    const NAME: &'static str = "alloc_segment";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        self.alloc(ctx, &AllocDetails::default())
    }
}

impl fmt::Display for AllocSegment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "alloc segment id={} vchannel={}", self.segment_id, name::escape(&self.vchannel))
    }
}

impl Apply for AllocSegmentWithDetails {
    const NAME: &'static str = AllocSegment::NAME;
    type Reply = Done;

    fn flags(&self) -> Flags {
        self.segment.flags()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        self.segment.alloc(ctx, &self.details)
    }
}

impl fmt::Display for AllocSegmentWithDetails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.segment, f)
    }
}

impl AllocSegment {
    fn alloc(&self, ctx: &mut CommandContext<'_, '_>, details: &AllocDetails) -> Result<Done, ApplyError> {
        self.check()?;
        if SEGMENTS.get(ctx.txn, &self.segment_id)?.is_some() {
            return Ok(Done);
        }
        let mut row = store::Segment {
            id: self.segment_id,
            collection_id: self.collection_id,
            partition_id: self.partition_id,
            vchannel: self.vchannel.clone(),
            state: SegmentState::Growing.into(),
            level: SegmentLevel::L1.into(),
            storage_version: self.storage_version,
            created_by_streaming: self.created_by_streaming,
            schema_version: details.schema_version,
            manifest_path: details.manifest_path.clone(),
            ..store::Segment::default()
        };
        if !has_live_parents(ctx.txn, &row)? {
            rows::mark_dropped(&mut row, ctx.now_ms);
        }
        rows::write(ctx.txn, &row)?;
        format::track_v3(ctx, &row)?;
        rows::emit_changed(ctx, &row);
        rows::journal_state(ctx, &row)?;
        Ok(Done)
    }

    fn check(&self) -> Result<(), Rejection> {
        let AllocSegment { segment_id, collection_id, partition_id, vchannel, .. } = self;
        if *segment_id == 0 || *collection_id == 0 || *partition_id == 0 || vchannel.is_empty() {
            return Err(Rejection::invalid("a segment has an id, a collection, a partition and a vchannel"));
        }
        check_vchannel_name(vchannel)
    }
}
