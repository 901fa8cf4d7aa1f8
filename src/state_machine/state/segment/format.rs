//! Tracks segments in Milvus' storage format V3, whose files are listed only in a manifest. Roost cannot compact
//! deletes into them. Rejecting one would crash the node, so it is accepted and listed for operators.

use std::io;

use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::context::CommandContext;
use crate::state::tables::V3_SEGMENTS;
use crate::state::worker::{self, Feature};

/// The first apply version that tracks V3 segments.
pub(super) const SINCE: u32 = 10;
pub const V3: i64 = 3;

/// The JSON object that nodes send as a "manifest path".
#[derive(Serialize, Deserialize)]
struct ManifestPath {
    /// The manifest version; 0 if nothing has been written yet.
    ver: i64,
    base_path: String,
}

/// Returns the manifest path of a segment that has no files yet. A node that takes over the segment needs it.
pub fn initial_manifest(base_path: String) -> String {
    // Serializing this struct cannot fail.
    serde_json::to_string(&ManifestPath { ver: 0, base_path }).unwrap_or_default()
}

/// Whether the manifest may list files. An unparsable manifest path is assumed to.
pub(super) fn may_list_files(manifest_path: &str) -> bool {
    let is_initial = serde_json::from_str::<ManifestPath>(manifest_path).is_ok_and(|manifest| manifest.ver == 0);
    !manifest_path.is_empty() && !is_initial
}

impl store::Segment {
    /// Whether the files have the storage format V3, or a later one.
    pub fn is_v3(&self) -> bool {
        self.storage_version >= V3
    }
}

/// Records a reported segment if it is in format V3. Using that format rules out a rollback to Milvus 2.6.
pub(super) fn track_v3(ctx: &mut CommandContext<'_, '_>, row: &store::Segment) -> io::Result<()> {
    if ctx.apply_version < SINCE || !row.is_v3() || row.state() == SegmentState::Dropped {
        return Ok(());
    }
    V3_SEGMENTS.put(ctx.txn, &row.id, &store::Present {});
    // Recording the use stops all work for 2.6 nodes, so one node's setting must not trigger it during an upgrade.
    if worker::blocker(ctx.txn, Feature::StorageV3)?.is_none() {
        worker::record_use(ctx, Feature::StorageV3)?;
    }
    Ok(())
}

pub(super) fn untrack_v3(txn: &mut Txn<'_>, row: &store::Segment) -> io::Result<()> {
    V3_SEGMENTS.delete_if_exists(txn, &row.id)
}
