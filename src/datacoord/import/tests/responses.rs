//! Tests the parsing of responses from Milvus 2.6.20 data nodes.

use prost::Message;
use roost_state_machine::pb::data::{ImportFileStats, PartitionImportStats, QueryPreImportResponse};
use roost_state_machine::pb::index::{JobState, QueryTaskResponse};
use roost_state_machine::pb::schema::{CollectionSchema, FieldSchema};
use roost_state_machine::pb::store;

use super::super::response::{TaskStatus, parse_status};
use super::requests::import_spec;

/// Returns a file's number of placements if the node reports `rows` for two partitions in each of two shards.
fn placement_count(auto_id: bool, total_rows: i64, rows: [i64; 2]) -> usize {
    let mut subject = import_spec(false);
    let key = FieldSchema { is_primary_key: true, auto_id, ..FieldSchema::default() };
    subject.input.schema = CollectionSchema { fields: vec![key], ..CollectionSchema::default() }.encode_to_vec();
    let shares = PartitionImportStats { partition_rows: [(88, rows[0]), (89, rows[1])].into(), ..Default::default() };
    let stats = ImportFileStats {
        import_file: subject.input.files.first().cloned(),
        total_rows,
        hashed_stats: subject.job.vchannels.iter().map(|vchannel| (vchannel.clone(), shares.clone())).collect(),
        ..ImportFileStats::default()
    };
    let response = QueryTaskResponse {
        payload: QueryPreImportResponse { file_stats: vec![stats], ..Default::default() }.encode_to_vec(),
        properties: [("task_state".to_owned(), JobState::Finished.as_str_name().to_owned())].into(),
        ..QueryTaskResponse::default()
    };
    match parse_status(&subject, response) {
        TaskStatus::Scanned(files) => store::ImportedFiles::decode(files.as_slice()).unwrap().files[0].places.len(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn rows_with_generated_keys_may_arrive_where_none_were_counted() {
    assert_eq!(placement_count(true, 1, [0, 0]), 4);
    assert_eq!(placement_count(true, 11, [5, 0]), 4);
    assert_eq!(placement_count(true, 0, [0, 0]), 0);
    assert_eq!(placement_count(false, 10, [5, 0]), 2);
}
