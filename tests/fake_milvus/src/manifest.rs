//! Segment manifests of storage format V3. The manifest files exist but are empty; the rows stay in binlogs.

use serde_json::{Value, json};

use super::store::SimStore;
use roost_core::objects::files::SegmentPath;

pub const V3: i64 = 3;
/// The file format of column groups.
pub const FORMAT: &str = "parquet";

/// Writes the next version of a segment's manifest, and returns the manifest path to report to the coordinator.
pub fn commit(store: &SimStore, location: SegmentPath, previous: &str) -> String {
    let version =
        serde_json::from_str::<Value>(previous).ok().and_then(|previous| previous["ver"].as_i64()).unwrap_or(0) + 1;
    let prefix = format!("insert_log/{location}");
    store.put_text(&format!("{prefix}/_metadata/manifest-{version}.avro"), "");
    json!({ "ver": version, "base_path": prefix }).to_string()
}

/// Whether the manifest file exists. Also true for a segment without a manifest.
pub fn exists(store: &SimStore, manifest: &str) -> bool {
    let Ok(manifest) = serde_json::from_str::<Value>(manifest) else { return manifest.is_empty() };
    let prefix = manifest["base_path"].as_str().unwrap_or_default();
    store.exists(&format!("{prefix}/_metadata/manifest-{}.avro", manifest["ver"]))
}
