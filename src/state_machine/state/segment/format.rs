//! Segments in Milvus' storage format V3, whose files only a manifest names. Roost cannot write deletes into them. A
//! node would end if such a segment were refused, so it is accepted and listed for operators.

use std::io;

use roost_raft::kv::Txn;
use serde::{Deserialize, Serialize};

use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::context::CommandContext;
use crate::state::tables::V3_SEGMENTS;
use crate::state::worker::{self, Feature};

/// The first apply version that tells these segments from others.
pub(super) const SINCE: u32 = 10;
pub const V3: i64 = 3;

/// What nodes call the path of a manifest.
#[derive(Serialize, Deserialize)]
struct Manifest {
    /// 0: nothing is written yet.
    ver: i64,
    base_path: String,
}

/// Returns the manifest of a segment in this folder that has no files yet. A node that takes the segment over needs it.
pub fn first_manifest(folder: String) -> String {
    // Plain data always has a JSON form.
    serde_json::to_string(&Manifest { ver: 0, base_path: folder }).unwrap_or_default()
}

/// Whether the manifest may name files. An unreadable one may.
pub(super) fn names_files(manifest_path: &str) -> bool {
    let is_first = serde_json::from_str::<Manifest>(manifest_path).is_ok_and(|manifest| manifest.ver == 0);
    !manifest_path.is_empty() && !is_first
}

impl store::Segment {
    /// Whether the files have the storage format V3, or a later one.
    pub fn is_v3(&self) -> bool {
        self.storage_version >= V3
    }
}

/// Lists a segment that a node has reported, if it has this format. That ends the way back to Milvus 2.6.
pub(super) fn reported(ctx: &mut CommandContext<'_, '_>, row: &store::Segment) -> io::Result<()> {
    if ctx.apply_version < SINCE || !row.is_v3() || row.state() == SegmentState::Dropped {
        return Ok(());
    }
    V3_SEGMENTS.put(ctx.txn, &row.id, &store::Present {});
    // During an upgrade, the setting of one node would take the work from all older ones.
    if worker::obstacle(ctx.txn, Feature::StorageV3)?.is_none() {
        worker::record_use(ctx, Feature::StorageV3)?;
    }
    Ok(())
}

pub(super) fn dropped(txn: &mut Txn<'_>, row: &store::Segment) -> io::Result<()> {
    V3_SEGMENTS.delete_if_there(txn, &row.id)
}
