//! Tests of the files that describe a snapshot.

use object_store::memory::InMemory;
use roost_state_machine::pb::common::IndexState;
use roost_state_machine::pb::data::{Binlog, FieldBinlog};
use serde_json::{Value, json};

use super::*;
use crate::objects::StorageClient;
use crate::objects::copier::CopyError;

const FILES: SnapshotFiles = SnapshotFiles { collection_id: 1, id: 5 };

fn member() -> store::SnapshotSegment {
    let segment = store::Segment { id: 3, collection_id: 1, partition_id: 2, rows: 4, ..Default::default() };
    let binlogs = vec![Binlog { log_id: 7, entries_num: 4, timestamp_to: u64::MAX, ..Default::default() }];
    let json = JsonKeyStats {
        field_id: 102,
        json_key_stats_data_format: 3,
        files: vec!["shredding_data/0/0".into()],
        ..Default::default()
    };
    let files = store::SegmentFiles {
        binlogs: vec![FieldBinlog { binlogs, child_fields: vec![100], ..Default::default() }],
        json_stats: [(102, json)].into(),
        ..Default::default()
    };
    let index = store::SegmentIndex {
        segment_id: 3,
        partition_id: 2,
        index_id: 6,
        build_id: 9,
        version: 1,
        state: IndexState::Finished.into(),
        files: vec!["HNSW".into()],
        ..Default::default()
    };
    store::SnapshotSegment { segment: Some(segment), files: Some(files), indexes: vec![index], ..Default::default() }
}

fn encoded() -> Vec<u8> {
    encode_segment(&member(), "old/files", &[store::Index { id: 6, ..Default::default() }]).unwrap()
}

fn changed(pointer: &str, value: Value) -> Vec<u8> {
    let mut record = avro::decode(&encoded(), FORMAT_VERSION).unwrap();
    *record.pointer_mut(pointer).unwrap() = value;
    avro::encode(record).unwrap()
}

/// Reads the segment of a bundle that has moved from `old` to `new`.
async fn read(segment: Vec<u8>) -> Result<store::SnapshotSegment, CopyError> {
    let metadata = json!({
        "format_version": 4, "layout": "SnapshotLayoutSelfContained", "a_later_field": 1,
        "snapshot_info": {"id": "5", "collection_id": "1"}, "collection": {"schema": {}}, "indexes": [{"indexID": "6"}],
        "manifest_list": ["old/snapshots/1/manifests/5/3.avro"],
    });
    let metadata = encode_metadata(metadata::decode(metadata.to_string().as_bytes()).unwrap()).unwrap();
    let store = StorageClient::new(Box::new(InMemory::new()), "new").unwrap();
    store.write(&FILES.metadata(), metadata).await.unwrap();
    store.write("snapshots/1/manifests/5/3.avro", segment).await.unwrap();
    let reader = SnapshotReader::open(store, FILES).await?;
    reader.segment(&reader.segments[0], "own").await
}

#[tokio::test]
async fn a_segment_is_read_with_and_without_a_header() {
    let schema = avro::schema(FORMAT_VERSION).unwrap();
    let record = apache_avro::types::Value::try_from(avro::decode(&encoded(), FORMAT_VERSION).unwrap()).unwrap();
    let mut writer = apache_avro::Writer::new(&schema, Vec::new()).unwrap();
    writer.append_value(record.resolve(&schema).unwrap()).unwrap();
    for bytes in [encoded(), writer.into_inner().unwrap()] {
        let found = read(bytes).await.unwrap();
        assert!(found.moved_files.is_empty());
        assert_eq!((recorded_files(&found), found.files), (recorded_files(&member()), member().files));
    }
}

#[tokio::test]
async fn an_index_is_found_below_index_v1() {
    let bytes = changed("/index_files/0/index_file_paths/0", json!("old/files/index_v1/1/2/3/9/1/HNSW"));
    assert_eq!(recorded_files(&read(bytes).await.unwrap())[0], "index_v1/1/2/3/9/1/HNSW");
}

#[tokio::test]
async fn damage_and_paths_that_leave_the_bundle_are_refused() {
    for bytes in [
        changed("/binlog_files/0/binlogs/0/log_path", json!("old/files/../../7")),
        changed("/index_files/0/index_file_paths/0", json!("elsewhere/HNSW")),
        changed("/json_key_index_files/0/stats/files/0", json!("../meta.json")),
        changed("/binlog_files", json!([])),
        changed("/num_of_rows", json!(-1)),
        changed("/storage_version", json!(3)),
        encoded()[..40].to_vec(),
        encoded().repeat(2),
    ] {
        assert!(matches!(read(bytes).await, Err(CopyError::Permanent(_))));
    }
    let external = br#"{"collection": {"schema": {"external_source": "s3://a/b"}}}"#;
    assert!(metadata::decode(external).unwrap_err().contains("external_source"));
}
