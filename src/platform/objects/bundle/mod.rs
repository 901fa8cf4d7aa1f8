//! The files in which Milvus describes a collection snapshot, in its own root path or in an exported *bundle*:
//!
//! - `snapshots/<collection>/metadata/<snapshot>.json`: the collection, and the list of the following files;
//! - `snapshots/<collection>/manifests/<snapshot>/<segment>.avro`: the description of a segment;
//! - in a bundle, `files/`: the segments' files, as below a root path.
//!
//! `metadata` and `avro` are the encodings, `read` and `write` convert segments, and `sizes` checks their files.

mod avro;
mod metadata;
mod read;
mod sizes;
#[cfg(test)]
mod tests;
mod write;

use roost_state_machine::pb::data::{JsonKeyStats, TextIndexStats};
use roost_state_machine::pb::store;

use super::files::{SegmentPath, TEXT_LOG_PREFIX, segment_file_paths};

pub use avro::FORMAT_VERSION;
pub use metadata::encode_metadata;
pub use read::SnapshotReader;
pub use sizes::FileSizes;
pub use write::encode_segment;

pub const FILES_DIR: &str = "files";

/// The ids by which the files of a snapshot are named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFiles {
    pub collection_id: i64,
    pub id: i64,
}

impl SnapshotFiles {
    /// Splits the URI of a metadata file into the root and the ids.
    pub fn parse(uri: &str) -> Option<(&str, Self)> {
        let (root, name) = uri.rsplit_once("/snapshots/")?;
        let (collection_id, id) = name.strip_suffix(".json")?.split_once("/metadata/")?;
        Some((root, SnapshotFiles { collection_id: collection_id.parse().ok()?, id: id.parse().ok()? }))
    }

    pub fn metadata(self) -> String {
        format!("snapshots/{}/metadata/{}.json", self.collection_id, self.id)
    }

    /// Returns a name that nobody can guess from the ids, which are consecutive.
    pub fn secret_name(self, cluster_id: &str) -> String {
        let material = format!("{cluster_id}/{}", self.metadata());
        let hash = blake3::Hash::from(blake3::derive_key("roost 2027 snapshot location v1", material.as_bytes()));
        hash.to_hex().chars().take(32).collect()
    }

    /// Ends with a slash.
    pub fn segments_dir(self) -> String {
        format!("snapshots/{}/manifests/{}/", self.collection_id, self.id)
    }
}

pub fn text_dir(segment: SegmentPath, field_id: i64, text: &TextIndexStats) -> String {
    format!("{TEXT_LOG_PREFIX}/{}/{}/{segment}/{field_id}", text.build_id, text.version)
}

pub fn json_dir(segment: SegmentPath, field_id: i64, json: &JsonKeyStats) -> String {
    format!("json_stats/{}/{}/{}/{segment}/{field_id}", json.json_key_stats_data_format, json.build_id, json.version)
}

/// Returns the files that a segment's records name, in an order that does not depend on ids. Of a V3 segment these are
/// its index files, and last its manifest.
pub fn recorded_files(member: &store::SnapshotSegment) -> Vec<String> {
    let (Some(segment), Some(files)) = (&member.segment, &member.files) else { return Vec::new() };
    let mut names = segment_file_paths(segment, files, &member.indexes);
    let location = SegmentPath::of(segment);
    let texts = files.text_stats.iter().map(|(id, text)| (text_dir(location, *id, text), &text.files));
    let json = files.json_stats.iter().map(|(id, json)| (json_dir(location, *id, json), &json.files));
    for (dir, files) in texts.chain(json).filter(|_| !segment.has_manifest()) {
        names.extend(files.iter().map(|file| format!("{dir}/{file}")));
    }
    names.into_iter().map(|name| member.moved_files.get(&name).cloned().unwrap_or(name)).collect()
}
