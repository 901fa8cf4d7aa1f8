//! Compares import requests with those that a Milvus 2.6.20 coordinator sent for the same files.

use prost::Message;
use roost_config::{Config, TasksConfig};
use roost_state_machine::pb::data::ImportRequest;
use roost_state_machine::pb::internal::ImportFile;
use roost_state_machine::pb::schema::{CollectionSchema, FieldSchema};
use roost_state_machine::pb::store;

use super::super::request;
use super::super::task::ImportSpec;
use super::storage;

pub(super) fn import_spec(writes: bool) -> ImportSpec {
    let field = |field_id| FieldSchema { field_id, ..FieldSchema::default() };
    let schema = CollectionSchema { name: "c3".into(), fields: vec![field(100), field(101)], ..Default::default() };
    let place = |vchannel, partition| store::ImportPlace { vchannel, partition, bytes: 0 };
    ImportSpec {
        job: store::ImportJob {
            id: 206,
            collection_id: 87,
            partitions: vec![88, 89, 90, 91],
            vchannels: vec!["v0".into(), "v1".into()],
            data_ts: 471220699877081106,
            ..store::ImportJob::default()
        },
        input: store::ImportInput {
            schema: schema.encode_to_vec(),
            files: vec![ImportFile { id: 210, paths: vec!["/storage/imp/rows.json".into()] }],
            options: vec![store::Property { key: "sep".into(), value: ",".into() }],
        },
        task: store::ImportTask {
            id: 242,
            job_id: 206,
            writes,
            files: vec![store::ImportedFile { position: 0, rows: 500, ..store::ImportedFile::default() }],
            first_id: 269,
            ids: 35_070,
            places: vec![place(0, 2), place(1, 0)],
            first_segment: 243,
            ..store::ImportTask::default()
        },
    }
}

#[test]
fn the_request_to_count_rows() {
    let spec = import_spec(false);
    let request = request::build_pre_import(&spec, request::slots(&spec, &TasksConfig::default()), &storage());
    assert_eq!((request.job_id, request.task_id, request.collection_id, request.task_slot), (206, 242, 87, 1));
    assert_eq!((request.partition_i_ds, request.vchannels), (vec![88, 89, 90, 91], vec!["v0".into(), "v1".into()]));
    assert_eq!(
        (request.import_files[0].id, request.import_files[0].paths[0].as_str()),
        (210, "/storage/imp/rows.json")
    );
    assert_eq!((request.schema.unwrap().name.as_str(), request.options[0].key.as_str()), ("c3", "sep"));
    let storage = request.storage_config.unwrap();
    assert_eq!((storage.root_path.as_str(), storage.storage_type.as_str()), ("/storage", "local"));
}

#[test]
fn the_request_to_write_rows() {
    let spec = import_spec(true);
    let request =
        request::build_import(&spec, request::slots(&spec, &TasksConfig::default()), "by-dev", &storage(), 0, false);
    assert_eq!((request.cluster_id.as_str(), request.task_slot, request.storage_version), ("by-dev", 1, 2));
    assert_eq!((request.ts, request.files.len()), (471220699877081106, 1));
    let ids = request.id_range.unwrap();
    assert_eq!((ids.begin, ids.end), (269, 35_339));
    let segments: Vec<_> = request
        .request_segments
        .iter()
        .map(|segment| (segment.segment_id, segment.partition_id, segment.vchannel.as_str()))
        .collect();
    assert_eq!(segments, [(243, 90, "v0"), (244, 88, "v1")]);
}

#[test]
fn generated_keys_begin_with_the_id_of_the_cluster() {
    for (cluster_id, prefix) in [(0, 0), (1, 0b100 << 60), (6, 0b011 << 60), (7, 0b111 << 60)] {
        let mut config = Config::default();
        config.milvus.cluster_id = cluster_id;
        let order = request::build(&import_spec(true), 1, "by-dev", &config, false);
        let ids = ImportRequest::decode(order.payload.as_slice()).unwrap().id_range.unwrap();
        assert_eq!((ids.begin, ids.end), (prefix + 269, prefix + 35_339));
    }
}

#[test]
fn a_task_needs_slots_for_its_buffers_and_files() {
    let mut spec = import_spec(true);
    assert_eq!(request::slots(&spec, &TasksConfig::default()), 1);
    spec.job.partitions = (0..64).collect();
    assert_eq!(request::slots(&spec, &TasksConfig::default()), 12);
    assert_eq!(request::slots(&spec, &TasksConfig { import_slot_bytes: 1 << 40, ..TasksConfig::default() }), 1);
    spec.task.writes = false;
    spec.task.files = vec![store::ImportedFile::default(); 40];
    assert_eq!(request::slots(&spec, &TasksConfig::default()), 10);
}
