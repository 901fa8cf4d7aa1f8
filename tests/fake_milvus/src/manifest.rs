//! The manifests of segments in the storage format V3. Their files exist, but are empty: rows are in logs as usual.

use serde_json::{Value, json};

use super::store::Store;
use roost_core::objects::files::Place;

pub const V3: i64 = 3;
/// The format of the groups of columns.
pub const FORMAT: &str = "parquet";

/// Writes the next version of a segment's manifest, and returns what the coordinator is told.
pub fn commit(store: &Store, place: Place, last: &str) -> String {
    let version = serde_json::from_str::<Value>(last).ok().and_then(|last| last["ver"].as_i64()).unwrap_or(0) + 1;
    let folder = format!("insert_log/{place}");
    store.put_text(&format!("{folder}/_metadata/manifest-{version}.avro"), "");
    json!({ "ver": version, "base_path": folder }).to_string()
}

/// Whether the file of this manifest is there. A segment without one needs none.
pub fn exists(store: &Store, manifest: &str) -> bool {
    let Ok(manifest) = serde_json::from_str::<Value>(manifest) else { return manifest.is_empty() };
    let folder = manifest["base_path"].as_str().unwrap_or_default();
    store.has(&format!("{folder}/_metadata/manifest-{}.avro", manifest["ver"]))
}
