//! Tests the supported schema file formats, and the error messages for invalid files.

use prost::Message;
use roost_milvus::schema::{self, RequestOrigin};
use roost_state_machine::limits::Limits;
use roost_state_machine::pb::milvus::CreateCollectionRequest;
use roost_state_machine::pb::schema::value_field::Data;
use roost_state_machine::pb::schema::{DataType, FunctionType, ValueField};
use serde_json::Value;

use super::*;

const ROOST_FORMAT: &str = r#"{
    "description": "all books", "dynamic_field": true,
    "fields": [
        {"name": "id", "type": "Int64", "attributes": ["primary key", "auto id"]},
        {"name": "title", "type": "VarChar", "params": {"max_length": 64, "enable_analyzer": true}},
        {"name": "year", "type": "Int16", "attributes": ["nullable"], "default": 1900},
        {"name": "sparse", "type": "SparseFloatVector", "attributes": ["function output"]},
        {"name": "pages.v", "type": "ArrayOfVector", "element_type": "FloatVector",
            "params": {"dim": "8", "max_capacity": "4"}}
    ],
    "functions": [{"name": "bm25", "id": 100, "type": "BM25", "inputs": ["title"], "outputs": ["sparse"]}]
}"#;

/// `json.dumps(schema.to_dict(), default=str)`
const PYMILVUS_SCHEMA: &str = r#"{"auto_id": true, "description": "all books", "fields": [
    {"name": "id", "description": "", "type": 5, "is_primary": true, "auto_id": true},
    {"name": "title", "description": "", "type": 21, "params": {"max_length": 64, "enable_analyzer": true}},
    {"name": "year", "description": "", "type": 3, "default_value": "int_data: 1900\n", "nullable": true},
    {"name": "sparse", "description": "", "type": 104, "is_function_output": true}],
    "enable_dynamic_field": true, "enable_namespace": false,
    "functions": [{"name": "bm25", "description": "", "type": 1,
        "input_field_names": ["title"], "output_field_names": ["sparse"], "params": {}}],
    "struct_fields": [{"name": "pages", "description": "", "max_capacity": 4, "fields": [
        {"name": "v", "description": "", "type": 101, "params": {"dim": 8}}]}]}"#;

/// `json.dumps(client.describe_collection(name), default=str)`
const PYMILVUS_DESCRIPTION: &str = r#"{
    "collection_name": "old", "auto_id": true, "num_shards": 2, "description": "all books",
    "fields": [
        {"field_id": 100, "name": "id", "description": "", "type": 5, "params": {}, "auto_id": true,
            "is_primary": true},
        {"field_id": 101, "name": "title", "type": 21, "params": {"max_length": 64, "enable_analyzer": "true"}},
        {"field_id": 102, "name": "year", "type": 3, "default_value": "int_data: 1900\n", "nullable": true},
        {"field_id": 103, "name": "sparse", "type": 104, "params": {}, "is_function_output": true},
        {"field_id": 105, "name": "pages", "type": 22, "element_type": 201, "params": {"max_capacity": 4},
            "struct_fields": [{"field_id": 106, "name": "v", "type": 101, "params": {"dim": 8}}]}
    ],
    "functions": [{"name": "bm25", "id": 100, "description": "", "type": 1, "params": {},
        "input_field_names": "['title']", "input_field_ids": "[101]",
        "output_field_names": "['sparse']", "output_field_ids": "[103]"}],
    "aliases": [], "collection_id": 7, "consistency_level": 0, "consistency_level_name": "Strong",
    "properties": {"collection.ttl.seconds": "60", "collection.on.truncating": "true"}, "num_partitions": 1,
    "enable_dynamic_field": true, "enable_namespace": false, "created_timestamp": 1, "update_timestamp": 2
}"#;

const REST_REQUEST: &str = r#"{
    "dbName": "shelf", "collectionName": "books", "description": "all books",
    "schema": {
        "autoId": true, "enableDynamicField": true,
        "fields": [
            {"fieldName": "id", "dataType": "Int64", "isPrimary": true},
            {"fieldName": "title", "dataType": "VarChar",
                "elementTypeParams": {"max_length": "64", "enable_analyzer": true}},
            {"fieldName": "year", "dataType": "Int16", "nullable": true, "defaultValue": 1900.0},
            {"fieldName": "sparse", "dataType": "SparseFloatVector", "isFunctionOutput": true}
        ],
        "structFields": [{"fieldName": "pages", "fields": [{"fieldName": "v", "dataType": "ArrayOfVector",
            "elementDataType": "FloatVector", "elementTypeParams": {"dim": 8, "max_capacity": 4}}]}],
        "functions": [{"name": "bm25", "type": "BM25", "inputFieldNames": ["title"], "outputFieldNames": ["sparse"]}]
    },
    "indexParams": [{"fieldName": "sparse", "indexName": "words", "metricType": "BM25",
        "params": {"index_type": "SPARSE_INVERTED_INDEX", "bm25_k1": 1.5}}],
    "params": {"shardsNum": "2", "consistencyLevel": "Strong", "ttlSeconds": 60}
}"#;

const REST_RESPONSE: &str = r#"{"code": 0, "message": "", "data": {
    "collectionName": "old", "collectionID": 7, "description": "all books", "autoId": true, "aliases": [],
    "consistencyLevel": "Strong", "enableDynamicField": true, "indexes": [], "load": "LoadStateLoaded",
    "partitionsNum": 1, "shardsNum": 2, "properties": [{"key": "collection.ttl.seconds", "value": "60"}],
    "fields": [
        {"name": "id", "id": 100, "type": "Int64", "primaryKey": true, "autoId": true, "partitionKey": false,
            "clusteringKey": false, "nullable": false, "description": ""},
        {"name": "title", "id": 101, "type": "VarChar",
            "params": [{"key": "max_length", "value": "64"}, {"key": "enable_analyzer", "value": "true"}]},
        {"name": "year", "id": 102, "type": "Int16", "nullable": true, "defaultValue": {"Data": {"IntData": 1900}}},
        {"name": "sparse", "id": 103, "type": "SparseFloatVector", "isFunctionOutput": true}
    ],
    "structFields": [{"name": "pages", "id": 105, "type": "ArrayOfStruct", "fields": [
        {"name": "v", "id": 106, "type": "ArrayOfVector", "elementType": "FloatVector",
            "params": [{"key": "dim", "value": "8"}, {"key": "max_capacity", "value": "4"}]}]}],
    "functions": [{"name": "bm25", "id": 100, "type": 1, "inputFieldNames": ["title"],
        "outputFieldNames": ["sparse"], "params": null}]
}}"#;

/// Reads a file that must give no warning.
#[track_caller]
fn parse_ok(text: &str) -> CollectionSpec {
    let (declared, warnings) = parse(text, "books").unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
    declared
}

fn with_field(field: &str) -> String {
    format!("{{\"fields\": [{field}]}}")
}

fn parse_err(text: &str) -> String {
    parse(text, "books").unwrap_err()
}

#[test]
fn the_roost_format_gives_a_valid_schema() {
    let own = parse_ok(ROOST_FORMAT).schema;
    assert_eq!((own.name.as_str(), own.description.as_str(), own.enable_dynamic_field), ("books", "all books", true));
    let names: Vec<_> = own.fields.iter().map(|field| field.name.as_str()).collect();
    assert_eq!(names, ["id", "title", "year", "sparse"]);
    assert!(own.fields[0].is_primary_key && own.fields[0].auto_id && !own.fields[0].nullable);
    let params: Vec<_> = own.fields[1].type_params.iter().map(|pair| pair.value.as_str()).collect();
    assert_eq!(params, ["true", "64"]);
    assert_eq!(own.fields[2].default_value, Some(ValueField { data: Some(Data::IntData(1900)) }));
    assert_eq!(own.struct_array_fields[0].fields[0].element_type(), DataType::FloatVector);
    assert_eq!(own.functions[0].r#type(), FunctionType::Bm25);

    let request =
        CreateCollectionRequest { collection_name: "books".into(), schema: own.encode_to_vec(), ..Default::default() };
    let declared = schema::validate_create(&request, own, &Limits::default(), RequestOrigin::Client).unwrap();
    schema::build_collection(&request, declared, &Limits::default(), "_default").unwrap();
}

#[test]
fn the_forms_of_pymilvus_and_rest_give_the_same_schema() {
    for text in [PYMILVUS_SCHEMA, PYMILVUS_DESCRIPTION, REST_REQUEST, REST_RESPONSE] {
        assert_eq!(parse_ok(text).schema, parse_ok(ROOST_FORMAT).schema, "{text}");
    }
}

#[test]
fn shards_consistency_and_properties_are_taken() {
    for text in [PYMILVUS_DESCRIPTION, REST_REQUEST, REST_RESPONSE] {
        let file = parse_ok(text);
        assert_eq!((file.shards, file.consistency, file.partitions), (Some(2), Some(ConsistencyLevel::Strong), None));
        assert_eq!(crate::property::to_line(&file.properties), "collection.ttl.seconds=60");
    }
    let keyed = r#"{"partitions": 8, "fields": [{"name": "k", "type": "Int64", "is_partition_key": true}]}"#;
    assert_eq!(parse_ok(keyed).partitions, Some(8));
}

#[test]
fn a_request_of_rest_names_its_database_and_indexes() {
    let file = parse_ok(REST_REQUEST);
    assert_eq!(file.database.as_deref(), Some("shelf"));
    let index = &file.indexes[0];
    assert_eq!((index.field_name.as_str(), index.index_name.as_str()), ("sparse", "words"));
    assert_eq!(
        crate::property::to_line(&index.params),
        "bm25_k1=1.5 index_type=SPARSE_INVERTED_INDEX metric_type=BM25"
    );

    let quick = parse_ok(r#"{"dimension": 8, "idType": "VarChar", "autoID": true, "params": {"max_length": 32}}"#);
    let spelt_out = r#"{"dynamic_field": true, "indexParams": [
        {"fieldName": "vector", "indexName": "vector", "metricType": "COSINE"}], "fields": [
        {"name": "id", "type": "VarChar", "attributes": ["primary key", "auto id"], "params": {"max_length": 32}},
        {"name": "vector", "type": "FloatVector", "params": {"dim": 8}}]}"#;
    assert_eq!(quick, parse_ok(spelt_out));
}

#[test]
fn pymilvus_keys_work_in_the_roost_format() {
    let text = r#"{"enable_dynamic_field": true, "auto_id": true,
        "fields": [{"name": "id", "type": "int64", "attributes": ["primary_key"]}]}"#;
    let read = parse_ok(text).schema;
    assert!(read.enable_dynamic_field && read.fields[0].is_primary_key && read.fields[0].auto_id);
}

#[test]
fn only_the_fields_of_the_server_are_left_out() {
    let fields = r#"{"name": "RowID", "id": 0, "type": "Int64"}, {"name": "Timestamp", "id": 1, "type": "Int64"},
        {"name": "$meta", "id": 101, "type": "JSON", "attributes": ["dynamic"], "default": {}},
        {"name": "year", "id": 3, "type": "Int64"}"#;
    let (file, warnings) = parse(&with_field(fields), "books").unwrap();
    assert_eq!((file.schema.fields.len(), file.schema.fields[0].name.as_str()), (1, "year"));
    assert!(file.schema.enable_dynamic_field);
    assert_eq!(warnings, ["field year: its id has no effect: the server assigns ids"]);
}

#[test]
fn types_and_numbers_have_several_spellings() {
    for (written, meant) in [
        ("\"BFLOAT16_VECTOR\"", DataType::BFloat16Vector),
        ("\"int64\"", DataType::Int64),
        ("\"varchar\"", DataType::VarChar),
        ("\"json\"", DataType::Json),
        ("\"DataType.FLOAT_VECTOR\"", DataType::FloatVector),
        ("5", DataType::Int64),
    ] {
        let params = r#"{"dim": 8.0, "maxLength": "6.4e1", "mmap_enabled": "yes", "warmup": null}"#;
        let field = format!(r#"{{"name": "a", "type": {written}, "description": null, "params": {params}}}"#);
        let read = parse_ok(&with_field(&field)).schema.fields.remove(0);
        assert_eq!(read.data_type(), meant, "{written}");
        let params = crate::property::to_map(read.type_params);
        assert_eq!(crate::property::to_line(&params), "dim=8 max_length=64 mmap.enabled=true");
    }
}

#[test]
fn files_are_read_as_people_save_them() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let with_mark = format!("\u{feff}{ROOST_FORMAT}");
    for bytes in [
        with_mark.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        with_mark.into_bytes(),
        format!("// the books\n/* all\nof them */{ROOST_FORMAT} // end").into_bytes(),
        ROOST_FORMAT.replace("\": ", "\":\u{a0}").replace('\n', "\r\n").into_bytes(),
        ROOST_FORMAT.replace("]}]\n}", "],},],\n}").into_bytes(),
    ] {
        assert_ne!(bytes, ROOST_FORMAT.as_bytes());
        std::fs::write(&file, bytes).unwrap();
        assert_eq!(read(file.path(), "books").unwrap(), parse_ok(ROOST_FORMAT));
    }
}

#[test]
fn a_default_that_python_has_turned_into_a_string_is_unwrapped() {
    for (data_type, text, expected) in [
        (DataType::Bool, "bool_data: true\n", Data::BoolData(true)),
        (DataType::Double, "double_data: -1e-05\n", Data::DoubleData(-1e-5)),
        (DataType::VarChar, "string_data: \"it\\'s // b\"\n", Data::StringData("it's // b".into())),
        (DataType::VarChar, "my_data: none\n", Data::StringData("my_data: none\n".into())),
    ] {
        let entry = SchemaEntry { path: String::new(), value: text.into() };
        assert_eq!(field::default_value(data_type, &entry), Ok(expected), "{text}");
    }
}

#[test]
fn a_syntax_error_has_a_position_and_advice_and_quotes_no_value() {
    for (text, reason) in [
        ("{'auto_id': True}", "Single-quoted strings are not allowed on line 1 column 2"),
        ("{\"type\": <DataType.INT64: 5>}", "on line 1 column 10"),
        ("```json\n{}\n```", "on line 1 column 1"),
        ("{\n  “fields”: []}", "on line 2 column 3"),
        ("{\"a\": 1 \"b\": 2}", "Expected comma on line 1 column 8"),
        ("{\"a\": 1,\n\"a\": 2}", "duplicate entry with key \"a\" on line 2 column 1"),
        ("{\"api_key\": sk-123}", "on line 1 column 13"),
        ("{\"api_key\": \"sk-123}", "Unterminated string"),
        ("{} {}", "more than one JSON value on line 1 column 4"),
        ("{} /* a", "Unterminated comment"),
    ] {
        let error = parse_err(text);
        assert!(error.contains(reason) && error.contains("json.dump(") && !error.contains("sk-"), "{error}");
    }
    assert!(parse_err(&"[".repeat(100_000)).contains("nesting depth"));
    assert_eq!(parse_err(""), "expected an object in { }");
}

#[test]
fn errors_name_the_field_the_key_and_the_cause() {
    for (field, reason) in [
        (r#""type": "Int63""#, "field a: type: Int63 is unknown; known are Bool, Int8, "),
        (r#""type": "Bool", "attributes": ["prime"]"#, "field a: attributes: prime is unknown; known are primary key"),
        (r#""type": "Int8", "default": "x""#, "field a: default: \"x\" is not a whole number"),
        (r#""type": "Int8", "tipe": 1"#, "field a: unknown key tipe; known are name, type, "),
        (r#""type": "Int8", "dataType": "Bool""#, "field a: type: contradicts field a: dataType"),
        (r#""type": "VarChar", "params": {"max_length": null}"#, "field a: its type needs a value for max_length"),
        (r#""type": "FloatVector", "params": {"dim": 8.5}"#, "field a: dim: 8.5 is not a whole number"),
        (r#""type": "Int8", "nullable": "maybe""#, "field a: nullable: \"maybe\" is not true or false"),
        (r#""type": "Int8", "fields": []"#, "field a: only an Array of Struct has fields"),
        (r#""type": null"#, "field a: the key type is missing"),
        (r#""type": "Int8", "element_type": "Bool""#, "field a: element_type has no effect"),
    ] {
        let refused = parse_err(&with_field(&format!("{{\"name\": \"a\", {field}}}")));
        assert!(refused.starts_with(reason), "{refused}");
    }
    assert_eq!(parse_err("{}"), "the key fields is missing");
    assert!(parse_err(r#"{"code": 100, "message": "not found"}"#).contains("Milvus answered with an error"));
}

#[test]
fn a_key_that_cannot_take_effect_is_refused() {
    for (key, reason) in [
        (r#""dynamic": true"#, "unknown key dynamic; known are fields, "),
        (r#""shards": "many""#, "shards: \"many\" is not a whole number"),
        (r#""replicas": 2"#, "replicas: has no effect on a new collection"),
        (r#""partitions": 2"#, "partitions: has no effect without a partition key"),
        (r#""dimension": 8"#, "dimension: has no effect beside fields"),
        (r#""enable_namespace": true"#, "enable_namespace: Roost does not support namespaces"),
        (r#""params": {"ttl": 1}"#, "params: unknown key ttl"),
    ] {
        let refused = parse_err(&format!(r#"{{{key}, "fields": [{{"name": "a", "type": "Int64"}}]}}"#));
        assert!(refused.starts_with(reason), "{refused}");
    }
}

#[test]
fn ignored_input_is_reported() {
    let text = r#"{"id": 7, "name": "old", "database": "shelf", "revision": 3, "partitions": 2, "aliases": ["tomes"],
        "fields": [{"name": "a", "type": "Int64", "params": {"colour": "red"}}]}"#;
    let (file, warnings) = parse(text, "books").unwrap();
    assert_eq!((file.database, file.partitions, warnings.len()), (None, None, 2), "{warnings:?}");
    assert!(warnings[0].starts_with("field a: the parameter colour is only stored"), "{warnings:?}");
    assert_eq!(warnings[1], "aliases: they are not created with the collection");
}

#[test]
fn a_default_is_shown_as_it_is_given() {
    for (data_type, value) in [
        (DataType::Bool, "true"),
        (DataType::Int8, "-3"),
        (DataType::Int64, "9007199254740993"),
        (DataType::Float, "0.5"),
        (DataType::Double, "0.1"),
        (DataType::VarChar, "\"?\""),
        (DataType::Timestamptz, "1700000000000000"),
        (DataType::Timestamptz, "\"2025-01-01T00:00:00Z\""),
        (DataType::Json, "{\"a\":[1,null]}"),
    ] {
        let value: Value = serde_json::from_str(value).unwrap();
        let data = field::default_value(data_type, &SchemaEntry { path: String::new(), value: value.clone() }).unwrap();
        assert_eq!(default_to_json(&ValueField { data: Some(data) }), Some(value), "{data_type:?}");
    }
    assert_eq!(default_to_json(&ValueField::default()), None);
}
