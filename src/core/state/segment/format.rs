//! Segments in Milvus' storage format V3, whose files only a manifest names. Roost cannot write deletes into them. A
//! node would end if such a segment were refused, so it is accepted and listed for operators.

use std::io;

use roost_raft::kv::Txn;

use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::context::CommandContext;
use crate::state::tables::V3_SEGMENTS;

/// The first apply version that tells these segments from others.
pub(super) const SINCE: u32 = 10;
const V3: i64 = 3;

impl store::Segment {
    /// Whether the files have the storage format V3, or a later one.
    pub fn is_v3(&self) -> bool {
        self.storage_version >= V3
    }
}

/// Lists a segment that a node has reported, if it has this format.
pub(super) fn reported(ctx: &mut CommandContext<'_, '_>, row: &store::Segment) {
    if ctx.apply_version >= SINCE && row.is_v3() && row.state() != SegmentState::Dropped {
        V3_SEGMENTS.put(ctx.txn, &row.id, &store::Present {});
    }
}

pub(super) fn dropped(txn: &mut Txn<'_>, row: &store::Segment) -> io::Result<()> {
    V3_SEGMENTS.delete_if_there(txn, &row.id)
}
