//! Milvus' Storage V3. A manifest in the object store lists the files of such a segment. The segment's record points to
//! one version of that manifest, and its binlog lists only summarize rows and sizes.

use std::io;

use roost_machine::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::cluster::worker::{self, Feature};
use crate::state::engine::tables::V3_SEGMENTS;
use crate::state::{CommandContext, View};

pub const V2: i64 = 2;
pub const V3: i64 = 3;

/// The JSON object that nodes send as a "manifest path".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestPath {
    /// Version 0 has no file: nothing has been written yet.
    #[serde(rename = "ver")]
    pub version: i64,
    /// The segment's directory, with the root path.
    pub base_path: String,
}

impl ManifestPath {
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    pub fn to_json(&self) -> String {
        // Serializing this struct cannot fail.
        serde_json::to_string(self).unwrap_or_default()
    }
}

/// Whether the manifest may list files. An unparsable manifest path is assumed to.
pub fn may_list_files(manifest_path: &str) -> bool {
    let is_initial = ManifestPath::parse(manifest_path).is_some_and(|manifest| manifest.version == 0);
    !manifest_path.is_empty() && !is_initial
}

/// Whether all of Milvus' nodes can work with V3 segments.
pub fn is_v3_available(read: &dyn Read) -> io::Result<bool> {
    Ok(worker::was_used(read, Feature::StorageV3)? || worker::blocker(read, Feature::StorageV3)?.is_none())
}

impl store::Segment {
    /// Whether the files have the storage format V3, or a later one.
    pub fn is_v3(&self) -> bool {
        self.storage_version >= V3
    }

    /// Whether a V3 manifest lists the files. A segment of deletes may have the storage version, but never a manifest.
    pub fn has_manifest(&self) -> bool {
        self.is_v3() && !self.manifest_path.is_empty()
    }
}

/// Records a reported segment if it is in format V3. Using that format rules out a rollback to Milvus 2.6.
pub(super) fn track_v3(ctx: &mut CommandContext<'_, '_>, row: &store::Segment) -> io::Result<()> {
    if !ctx.rules.tracks_v3_segments() || !row.is_v3() || row.state() == SegmentState::Dropped {
        return Ok(());
    }
    V3_SEGMENTS.put(ctx.txn, &row.id, &store::Present {});
    // Recording the use stops all work for 2.6 nodes, so one node's setting must not trigger it during an upgrade.
    // This reads the stored version, as the releases did: their recorded logs are replayed without one.
    let is_gated = View::new(ctx.txn).rules()?.gates_milvus3_features();
    if is_gated && worker::blocker(ctx.txn, Feature::StorageV3)?.is_none() {
        worker::record_use(ctx, Feature::StorageV3)?;
    }
    Ok(())
}

pub(super) fn untrack_v3(txn: &mut Txn<'_>, row: &store::Segment) -> io::Result<()> {
    V3_SEGMENTS.delete_if_exists(txn, &row.id)
}
