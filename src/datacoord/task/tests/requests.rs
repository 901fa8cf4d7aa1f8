//! Compares task requests with those that a Milvus 2.6.20 coordinator sent for the same segments.

use std::collections::BTreeMap;

use roost_cluster::raft_node::RaftNode;
use roost_state_machine::pb::common::{KeyValuePair, SegmentLevel, SegmentState};
use roost_state_machine::pb::data::{Binlog, CompactionType, FieldBinlog};
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionSchema, FunctionType};
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::testing;

use super::super::input::TaskInput;
use super::super::sort;
use super::super::versions::IndexVersions;
use super::storage;
use crate::task::build;

const TIME: u64 = 471220452957618195;

fn group(field_id: i64, child_fields: &[i64], rows: i64, log_id: i64) -> FieldBinlog {
    let log = Binlog { entries_num: rows, timestamp_from: TIME, timestamp_to: TIME, log_id, ..Binlog::default() };
    FieldBinlog { field_id, binlogs: vec![log], child_fields: child_fields.to_vec(), format: String::new() }
}

fn pair(key: &str, value: &str) -> KeyValuePair {
    KeyValuePair { key: key.into(), value: value.into() }
}

fn task_input(rows: i64) -> TaskInput {
    let vector = FieldSchema {
        field_id: 101,
        name: "v".into(),
        data_type: DataType::FloatVector.into(),
        type_params: vec![pair("dim", "8")],
        ..FieldSchema::default()
    };
    let property = |key: &str, value: &str| store::Property { key: key.into(), value: value.into() };
    let index = store::Index {
        id: 6,
        field_id: 101,
        type_params: vec![property("dim", "8")],
        index_params: vec![property("index_type", "HNSW"), property("metric_type", "L2")],
        ..store::Index::default()
    };
    TaskInput {
        storage_version: 2,
        resources: Vec::new(),
        ttl_ms: None,
        segment: store::Segment {
            id: 471220446053994943,
            collection_id: 471220446053794926,
            partition_id: 471220446053794927,
            vchannel: "by-dev-rootcoord-dml_0_471220446053794926v0".into(),
            state: SegmentState::Flushed.into(),
            level: SegmentLevel::L1.into(),
            rows,
            storage_version: 2,
            ..store::Segment::default()
        },
        files: store::SegmentFiles {
            binlogs: vec![group(0, &[100, 0, 1], rows, 955), group(101, &[101], rows, 957)],
            statslogs: vec![FieldBinlog {
                field_id: 100,
                binlogs: [969, 1].map(|log_id| group(100, &[], rows, log_id).binlogs.remove(0)).to_vec(),
                child_fields: vec![],
                format: String::new(),
            }],
            ..store::SegmentFiles::default()
        },
        others: Vec::new(),
        targets: Vec::new(),
        schema: CollectionSchema { name: "c1".into(), fields: vec![vector], ..CollectionSchema::default() },
        properties: vec![property("timezone", "UTC")],
        index: Some(index),
        versions: IndexVersions { vector: 8, scalar: 3, non_encoding: true },
        node_is_v3: false,
        now_ms: 1_797_563_374_500,
        max_bytes: 1 << 30,
        config: Default::default(),
    }
}

#[test]
fn the_plan_of_a_sort() {
    let task = store::Task {
        id: 471220446054325963,
        kind: TaskKind::Sort.into(),
        first_log: 471220446054675965,
        logs: 40_000,
        ..store::Task::default()
    };
    let input = task_input(500);
    assert_eq!((input.log_id_count(&task), TaskInput { index: None, ..input }.slots(&task)), (40_000, 1));
    let input = self::task_input(500);
    let plan = sort::plan(&input, &task, 1, &storage());
    assert_eq!((plan.plan_id, plan.r#type(), plan.total_rows), (task.id, CompactionType::SortCompaction, 500));
    assert_eq!((plan.start_time, plan.collection_ttl, plan.max_size), (1797563374, -1_000_000_000, 1_073_741_824));
    assert_eq!(plan.pre_allocated_segment_i_ds.unwrap().begin, 471220446054325964);
    let logs = plan.pre_allocated_log_i_ds.unwrap();
    assert_eq!((plan.begin_log_id, logs.begin, logs.end), (task.first_log, task.first_log, task.first_log + 40_000));
    assert_eq!(plan.current_scalar_index_version, 3);
    assert_eq!(
        plan.json_params,
        "{\"storage_version\":2,\"binlog_max_size\":67108864,\"use_merge_sort\":true,\"max_segment_merge_sort\":30,\
         \"prefer_segment_size_ratio\":0.8,\"bloom_filter_apply_batch_size\":1000,\"storage_config\":{\
         \"root_path\":\"/storage\",\"storage_type\":\"local\"}}"
    );
    let entry = &plan.segment_binlogs[0];
    assert_eq!((entry.segment_id, entry.level, entry.is_sorted), (input.segment.id, 2, false));
    assert_eq!(entry.field_binlogs, input.files.binlogs);
}

#[test]
fn the_request_of_an_index_build() {
    let task = store::Task { id: 168, kind: TaskKind::Index.into(), attempt: 1, ..store::Task::default() };
    let job = build::request(&task_input(1350), &task, 1, "by-dev", &storage());
    assert_eq!((job.cluster_id.as_str(), job.index_file_prefix.as_str()), ("by-dev", "/storage/index_files"));
    assert_eq!((job.build_id, job.index_version, job.num_rows, job.dim), (168, 1, 1350, 8));
    assert_eq!((job.current_index_version, job.current_scalar_index_version, job.task_slot), (8, 3, 1));
    assert_eq!((job.field_id, job.field_name.as_str(), job.field_type()), (101, "v", DataType::FloatVector));
    assert_eq!((&job.data_ids[..], job.lack_binlog_rows, job.insert_logs.len()), (&[957][..], 0, 2));
    let params: BTreeMap<_, _> = job.index_params.iter().map(|pair| (pair.key.as_str(), pair.value.as_str())).collect();
    assert_eq!(params, [("index.nonEncoding", "true"), ("index_type", "HNSW"), ("metric_type", "L2")].into());
    assert_eq!(job.type_params, [pair("dim", "8")]);
    assert_eq!(job.storage_config.unwrap().root_path, "/storage");
}

#[test]
fn indexes_on_disk_get_the_defaults_of_milvus() {
    let params = |index_type: &str, own: (&str, &str)| {
        let mut input = task_input(2000);
        input.versions.non_encoding = false;
        let own = [("index_type", index_type), own]
            .map(|(key, value)| store::Property { key: key.into(), value: value.into() });
        input.index.as_mut().unwrap().index_params = own.to_vec();
        let job = build::request(&input, &store::Task::default(), 1, "by-dev", &storage());
        job.index_params.iter().skip(1).map(|pair| format!("{}={}", pair.key, pair.value)).collect::<Vec<_>>().join(" ")
    };
    let common = "pq_code_budget_gb_ratio=0.125 search_list_size=100";
    assert_eq!(params("AISAQ", ("max_degree", "9")), format!("max_degree=9 {common} index.nonEncoding=false"));
    let expected = format!("max_degree=56 {common} search_cache_budget_gb_ratio=0.100000 index.nonEncoding=false");
    assert_eq!(params("DISKANN", ("search_cache_budget_gb_ratio", "0.9")), expected);
}

#[test]
fn only_indexes_that_get_the_partition_key_are_isolated_by_it() {
    for (data_type, expected) in
        [(DataType::FloatVector, true), (DataType::Int8Vector, false), (DataType::Int64, false)]
    {
        let mut input = task_input(2000);
        input.schema.fields[0].set_data_type(data_type);
        input.schema.fields.push(FieldSchema { field_id: 100, is_partition_key: true, ..FieldSchema::default() });
        input.properties.push(store::Property { key: "partitionkey.isolation".into(), value: "True".into() });
        let job = build::request(&input, &store::Task::default(), 1, "by-dev", &storage());
        let found = (job.partition_key_isolation, !job.optional_scalar_fields.is_empty());
        assert_eq!(found, (expected, expected), "{data_type:?}");
    }
}

#[test]
fn access_keys_are_sent_to_nodes_but_never_displayed() {
    let storage = roost_config::ObjectStoreConfig {
        access_key_id: roost_config::Secret::new("AKIDEXAMPLE"),
        secret_access_key: roost_config::Secret::new("wJalrXUtnFEMI"),
        ..Default::default()
    };
    let task = store::Task { id: 5, kind: TaskKind::Sort.into(), ..store::Task::default() };
    let params = sort::plan(&task_input(1), &task, 1, &storage).json_params;
    let params: serde_json::Value = serde_json::from_str(&params).unwrap();
    let config = &params["storage_config"];
    assert_eq!(
        (&config["access_keyID"], &config["secret_access_key"]),
        (&"AKIDEXAMPLE".into(), &"wJalrXUtnFEMI".into())
    );
    assert_eq!((&config["address"], &config["bucket_name"]), (&"localhost:9000".into(), &"a-bucket".into()));
    let shown = format!("{storage:?} {}", serde_json::to_string(&storage).unwrap());
    assert!(!shown.contains("AKID") && !shown.contains("wJalr"), "{shown}");
}

#[test]
fn requests_contain_the_settings() {
    let mut config = super::config();
    config.tasks.merge_sort = false;
    config.tasks.index_slots = 640;
    config.index.engine_params.insert("HNSW.build.override_index_type".into(), "HNSW_SQ".into());
    config.index.engine_params.insert("HNSW_SQ.build.sq_type".into(), "SQ6".into());
    let mut input = TaskInput { config: config.into(), ttl_ms: Some(60_000), ..task_input(2000) };
    let task = store::Task { kind: TaskKind::Index.into(), ..store::Task::default() };
    let plan = sort::plan(&input, &task, 1, &storage());
    assert_eq!(plan.collection_ttl, 60_000_000_000);
    assert!(plan.json_params.contains("\"use_merge_sort\":false"), "{}", plan.json_params);
    assert_eq!(input.slots(&task), 10);
    let params = build::request(&input, &task, 1, "by-dev", &storage()).index_params;
    assert!(params.contains(&pair("index_type", "HNSW_SQ")) && params.contains(&pair("sq_type", "SQ6")), "{params:?}");
    input.segment.awaits_commit = true;
    assert_eq!(sort::plan(&input, &task, 1, &storage()).collection_ttl, -1_000_000_000);
}

#[test]
fn no_node_gets_a_segment_whose_deletes_it_would_skip() {
    let harm = |storage_version, has_deletes: bool, node_is_3, kind| {
        let mut input = TaskInput { node_is_v3: node_is_3, ..task_input(2000) };
        (input.segment.storage_version, input.segment.manifest_path) = (storage_version, "manifest".into());
        input.files.deltalogs = Vec::from_iter(has_deletes.then(|| group(0, &[], 1, 5)));
        crate::task::guard::why_unsafe(&input, kind).is_some()
    };
    assert!(!harm(3, false, true, TaskKind::Sort) && harm(3, false, false, TaskKind::Sort));
    assert!(!harm(3, true, true, TaskKind::Merge) && !harm(3, true, true, TaskKind::L0Compaction));
    assert!(!harm(2, true, false, TaskKind::Sort) && harm(2, true, true, TaskKind::Sort));
    assert!(!harm(2, false, false, TaskKind::L0Compaction) && harm(2, false, true, TaskKind::L0Compaction));
}

#[tokio::test]
async fn a_plan_leaves_out_a_function_whose_analyzer_field_a_segment_lacks() {
    let fixture = super::setup().await;
    fixture.flush(5000, 2000);
    let view = fixture.raft.view().unwrap();
    let task = view.tasks().tasks(0, 1).unwrap().remove(0);
    let mut input = TaskInput::read(view.as_ref(), &task, super::config().into()).unwrap().unwrap();
    let mut text = testing::field(102, "text", DataType::VarChar);
    let value = r#"{"by_field": "language"}"#.into();
    text.type_params.push(KeyValuePair { key: "multi_analyzer_params".into(), value });
    let others = [
        testing::field(103, "language", DataType::VarChar),
        testing::field(104, "scores", DataType::SparseFloatVector),
    ];
    input.schema.fields.extend([text].into_iter().chain(others));
    input.schema.functions.push(FunctionSchema {
        r#type: FunctionType::Bm25.into(),
        input_field_ids: vec![102],
        output_field_ids: vec![104],
        ..FunctionSchema::default()
    });
    for (column, functions, last_field) in [(102, 0, 103), (103, 1, 104)] {
        input.files.binlogs[0].child_fields.push(column);
        let schema = sort::plan(&input, &task, 1, &storage()).schema.unwrap();
        assert_eq!((schema.functions.len(), schema.fields.last().unwrap().field_id), (functions, last_field));
    }
}
