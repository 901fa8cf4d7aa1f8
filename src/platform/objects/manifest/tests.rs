//! Tests of reading, changing and committing manifests.

use apache_avro::Reader;
use object_store::memory::InMemory;
use proptest::prelude::*;
use serde_json::json;

use super::testing::manifest_bytes;
use super::*;

const SEGMENT: SegmentPath = SegmentPath { collection_id: 1, partition_id: 2, segment_id: 3 };
const DIR: &str = "insert_log/1/2/3";

fn version(version: i64) -> ManifestFile {
    ManifestFile::parse(SEGMENT, &ManifestPath { version, base_path: format!("files/{DIR}") }.to_json()).unwrap()
}

fn manifest(sections: serde_json::Value) -> Manifest {
    Manifest::decode(&manifest_bytes(sections)).unwrap()
}

fn delta_log(path: &str, checksum: i64) -> serde_json::Value {
    json!({"path": path, "type": 0, "num_entries": 5, "checksum": checksum})
}

#[tokio::test]
async fn a_commit_builds_on_the_named_version_and_keeps_unknown_fields() {
    let store = StorageClient::new(Box::new(InMemory::new()), "files").unwrap();
    store.write(&version(2).name(), manifest_bytes(json!({"delta_logs": [delta_log("7", 99)]}))).await.unwrap();
    store.write(&version(9000).name(), b"of a failed task".to_vec()).await.unwrap();
    let new = version(2).commit(&store, |manifest| manifest.add_delta_log(8, 5)).await.unwrap();
    assert!(new.path().version > 9001, "a node would take 9001");
    let written = store.read(&new.name()).await.unwrap().unwrap();
    let expected = manifest_bytes(json!({"delta_logs": [delta_log("7", 99), delta_log("8", 0)]}));
    let record = |bytes: &[u8]| Reader::new(bytes).unwrap().next().unwrap().unwrap();
    assert_eq!(record(&written), record(&expected));
    assert_eq!(store.create(&new.name(), Vec::new()).await, Ok(false));
}

#[test]
fn statistics_are_carried_over_without_undoing_later_changes() {
    let base = manifest(json!({"stats": {"text": {"paths": ["old"]}}}));
    let result = manifest(json!({"stats": {"text": {"paths": ["old"]}, "json": {"paths": ["keys"]}}}));
    let mut current = manifest(json!({"stats": {"text": {"paths": ["new"]}}, "delta_logs": [delta_log("7", 0)]}));
    current.add_statistics(&base, &result).unwrap();
    assert_eq!(current.files("p/s").unwrap(), ["p/s/_delta/7", "p/s/_stats/keys", "p/s/_stats/new"]);
}

#[test]
fn a_list_of_files_that_may_be_incomplete_or_foreign_is_refused() {
    let lob = |path: &str| manifest(json!({"lob_files": [{"path": path}]})).files(DIR);
    assert_eq!(lob("101/_data/a.vx").unwrap(), ["insert_log/1/2/lobs/101/_data/a.vx"]);
    for path in ["../4/_data/a", "/etc/passwd", "s3://bucket/a", ""] {
        assert!(lob(path).is_err(), "{path}");
    }
    assert!(manifest(json!({"blobs": [{"path": "a"}]})).files(DIR).unwrap_err().contains("blobs"));
    for base_path in ["files/insert_log/1/2/4", "files/my_insert_log/1/2/3"].map(str::to_owned) {
        assert!(ManifestFile::parse(SEGMENT, &ManifestPath { version: 1, base_path }.to_json()).is_err());
    }
}

proptest! {
    #[test]
    fn a_cut_file_is_refused_and_a_changed_one_causes_no_panic(place: prop::sample::Index, byte: u8) {
        let mut bytes = manifest_bytes(json!({"delta_logs": [delta_log("7", 1)], "lob_files": [{"path": "a"}]}));
        let place = place.index(bytes.len());
        prop_assert!(Manifest::decode(&bytes[..place]).is_err());
        bytes[place] = byte;
        _ = Manifest::decode(&bytes).map(|manifest| (manifest.files(DIR), manifest.encode()));
    }
}
