//! Tests of whole CreateCollection requests, which check the resulting collection or the error message.

mod features;
mod random;

use prost::Message;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits::{Limits, MAX_SCHEMA_BYTES, MilvusDialect};
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::CreateCollectionRequest;
use roost_state_machine::pb::schema::value_field::Data;
use roost_state_machine::pb::schema::{
    CollectionSchema, DataType, FieldSchema, FunctionSchema, FunctionType, StructArrayFieldSchema, ValueField,
};

use super::{NewCollection, RequestOrigin, build_collection, client_schema, decode_schema, validate_create};

fn create_collection(req: &CreateCollectionRequest, limits: &Limits) -> Result<NewCollection, Rejection> {
    build_collection(
        req,
        validate_create(req, decode_schema(&req.schema, limits.dialect)?, limits, RequestOrigin::Client)?,
        limits,
        "_default",
    )
}

fn pairs(entries: &[(&str, &str)]) -> Vec<KeyValuePair> {
    entries.iter().map(|(key, value)| KeyValuePair { key: (*key).into(), value: (*value).into() }).collect()
}

fn field(name: &str, data_type: DataType, params: &[(&str, &str)]) -> FieldSchema {
    FieldSchema { name: name.into(), data_type: data_type.into(), type_params: pairs(params), ..FieldSchema::default() }
}

fn id() -> FieldSchema {
    FieldSchema { is_primary_key: true, ..field("id", DataType::Int64, &[]) }
}

fn vector() -> FieldSchema {
    field("v", DataType::FloatVector, &[("dim", "8")])
}

fn text() -> FieldSchema {
    field("text", DataType::VarChar, &[("max_length", "100"), ("enable_analyzer", "true")])
}

fn schema(fields: Vec<FieldSchema>) -> CollectionSchema {
    CollectionSchema { name: "c".into(), fields, ..CollectionSchema::default() }
}

fn request(schema: &CollectionSchema) -> CreateCollectionRequest {
    CreateCollectionRequest {
        collection_name: schema.name.clone(),
        schema: schema.encode_to_vec(),
        ..CreateCollectionRequest::default()
    }
}

fn create_ok(schema: &CollectionSchema) -> NewCollection {
    create_collection(&request(schema), &Limits::default()).unwrap()
}

fn create_err(schema: &CollectionSchema) -> String {
    create_collection(&request(schema), &Limits::default()).unwrap_err().reason()
}

/// A schema with an id, a vector and the given fields.
fn schema_with(extra: Vec<FieldSchema>) -> CollectionSchema {
    schema([vec![id(), vector()], extra].concat())
}

#[test]
fn the_smallest_collection_gets_its_defaults_ids_and_system_fields() {
    let new = create_ok(&schema_with(vec![]));
    assert_eq!((new.name.as_str(), new.shards, new.consistency), ("c", 1, 0));
    assert_eq!(new.partition_names, ["_default"]);
    let fields: Vec<_> = new.schema.fields.iter().map(|field| (field.name.as_str(), field.field_id)).collect();
    assert_eq!(fields, [("id", 100), ("v", 101), ("RowID", 0), ("Timestamp", 1)]);
    let shown: Vec<_> = client_schema(&new.schema).fields.into_iter().map(|field| field.name).collect();
    assert_eq!(shown, ["id", "v"]);
}

/// A schema that uses almost every feature.
fn large_schema() -> CollectionSchema {
    let member = |name: &str, data_type, element: DataType, params: &[(&str, &str)]| FieldSchema {
        element_type: element.into(),
        ..field(name, data_type, params)
    };
    let mut declared = schema_with(vec![
        text(),
        field("sparse", DataType::SparseFloatVector, &[]),
        FieldSchema { is_partition_key: true, ..field("tenant", DataType::VarChar, &[("max_length", "9")]) },
        FieldSchema { is_clustering_key: true, ..field("at", DataType::Int64, &[]) },
    ]);
    declared.enable_dynamic_field = true;
    declared.auto_id = true;
    declared.functions.push(FunctionSchema {
        name: "bm25".into(),
        r#type: FunctionType::Bm25.into(),
        input_field_names: vec!["text".into()],
        output_field_names: vec!["sparse".into()],
        ..FunctionSchema::default()
    });
    declared.struct_array_fields.push(StructArrayFieldSchema {
        name: "clips".into(),
        fields: vec![
            member("start", DataType::Array, DataType::Int64, &[("max_capacity", "5")]),
            member("vec", DataType::ArrayOfVector, DataType::FloatVector, &[("max_capacity", "5"), ("dim", "4")]),
        ],
        ..StructArrayFieldSchema::default()
    });
    declared
}

#[test]
fn a_large_declaration_is_completed() {
    let new = create_ok(&large_schema());
    assert_eq!(new.partition_names.len(), 16);
    assert_eq!(new.partition_names.last().unwrap(), "_default_15");
    let ids: Vec<_> = new.schema.fields.iter().map(|field| (field.name.as_str(), field.field_id)).collect();
    assert_eq!(
        ids[2..],
        [("text", 102), ("sparse", 103), ("tenant", 104), ("at", 105), ("$meta", 106), ("RowID", 0), ("Timestamp", 1)]
    );
    let clips = &new.schema.struct_array_fields[0];
    assert_eq!((clips.field_id, clips.fields[0].field_id, clips.fields[1].field_id), (107, 108, 109));
    assert_eq!(clips.fields[0].name, "clips[start]");
    let function = &new.schema.functions[0];
    assert_eq!((function.id, &function.input_field_ids, &function.output_field_ids), (100, &vec![102], &vec![103]));
    assert!(new.schema.fields[3].is_function_output && !new.schema.auto_id);
    // A client can create a collection from the schema that it received, and the result is the same.
    assert_eq!(create_ok(&client_schema(&new.schema)), new);
}

#[test]
fn invalid_fields_get_milvus_error_texts() {
    let key = |name: &str, data_type| FieldSchema { is_partition_key: true, ..field(name, data_type, &[]) };
    let array = |element: DataType, params: &[(&str, &str)]| FieldSchema {
        element_type: element.into(),
        ..field("a", DataType::Array, params)
    };
    for (fields, reason) in [
        (vec![id()], "schema does not contain vector field: invalid parameter"),
        (vec![vector()], "primary key is not specified: missing parameter"),
        (
            vec![id(), vector(), FieldSchema { name: "id2".into(), ..id() }],
            "there are more than one primary key, field name = id, id2: invalid parameter",
        ),
        (
            vec![vector(), FieldSchema { is_primary_key: true, ..field("id", DataType::Int32, &[]) }],
            "the data type of primary key should be Int64 or VarChar: invalid parameter",
        ),
        (vec![id(), vector(), vector()], "duplicated field name v found: invalid parameter"),
        (
            vec![id(), vector(), FieldSchema { auto_id: true, ..field("a", DataType::Int64, &[]) }],
            "only primary field can speficy AutoID with true, field name = a: invalid parameter",
        ),
        (
            vec![id(), vector(), FieldSchema { is_dynamic: true, ..field("d", DataType::Json, &[]) }],
            "cannot explicitly set a field as a dynamic field: invalid parameter",
        ),
        (vec![id(), vector(), field("n", DataType::None, &[])], "data type None is not valid: invalid parameter"),
        (
            vec![id(), vector(), field("s", DataType::String, &[])],
            "string data type not supported yet, please use VarChar type instead: invalid parameter",
        ),
        (
            vec![id(), vector(), FieldSchema { data_type: 77, ..field("u", DataType::Int8, &[]) }],
            "invalid parameter[expected=Invalid field][actual=field data type: 77 is not supported]",
        ),
        (
            vec![id(), vector(), array(DataType::Json, &[("max_capacity", "5")])],
            "element type JSON is not supported: invalid parameter",
        ),
        (
            vec![id(), vector(), array(DataType::Int64, &[])],
            "type param(max_capacity) should be specified for array field a of collection c: missing parameter",
        ),
        (
            vec![id(), vector(), array(DataType::Int64, &[("max_capacity", "5000")])],
            "the maximum capacity specified for a Array should be in (0, 4096]: invalid parameter",
        ),
        (
            vec![id(), vector(), field("t", DataType::VarChar, &[])],
            "type param(max_length) should be specified for the field(t) of collection c: missing parameter",
        ),
        (
            vec![id(), vector(), field("t", DataType::VarChar, &[("max_length", "70000")])],
            "the maximum length specified for the field(t) should be in (0, 65535], but got 70000 instead: \
             invalid parameter",
        ),
        (
            vec![id(), vector(), field("t", DataType::VarChar, &[("max_length", "x")])],
            "strconv.ParseInt: parsing \"x\": invalid syntax",
        ),
        (
            vec![id(), vector(), key("k", DataType::Int32)],
            "the data type of partition key should be Int64 or VarChar: invalid parameter",
        ),
        (
            vec![id(), vector(), key("k", DataType::Int64), key("l", DataType::Int64)],
            "there are more than one partition key, field name = k, l: invalid parameter",
        ),
        (
            vec![vector(), FieldSchema { is_partition_key: true, ..id() }],
            "the partition key field must not be primary field: invalid parameter",
        ),
        (
            vec![vector(), FieldSchema { nullable: true, ..id() }],
            "primary field not support null, type:Int64, name:id: invalid parameter",
        ),
        (
            vec![id(), vector(), field("t", DataType::Text, &[])],
            "invalid parameter[expected=Invalid field][actual=field data type: Text is not supported]",
        ),
        (
            vec![id(), vector(), field("n", DataType::Int64, &[("warmup", "eager")])],
            "invalid warmup policy for field n: invalid warmup policy: eager, must be 'disable' or 'sync': invalid \
             parameter: invalid parameter",
        ),
        (
            vec![id(), FieldSchema { is_clustering_key: true, ..vector() }],
            "vector clustering key not allowed[collection=c]",
        ),
        (
            vec![id(), vector(), FieldSchema { is_clustering_key: true, ..field("j", DataType::Json, &[]) }],
            "clustering key field j has unsupported data type JSON: illegal collection schema[collection=c]",
        ),
        (
            vec![id(), vector(), field("RowID", DataType::Int64, &[])],
            "schema contains system field: RowID, Timestamp, $meta, $namespace_id: \
             invalid parameter[expected=schema don't contains system field][actual=contains]",
        ),
    ] {
        assert_eq!(create_err(&schema(fields)), reason);
    }
}

#[test]
fn key_fields_and_one_vector_field_cannot_skip_loading() {
    let cold = |field: FieldSchema| {
        let switch = pairs(&[("field.skipLoad", "true")]);
        FieldSchema { type_params: [field.type_params.clone(), switch].concat(), ..field }
    };
    let key = || field("k", DataType::Int64, &[]);
    for (fields, reason) in [
        (vec![cold(id()), vector()], "Primary key field id cannot skip loading"),
        (
            vec![id(), vector(), cold(FieldSchema { is_partition_key: true, ..key() })],
            "Partition Key field k cannot skip loading",
        ),
        (
            vec![id(), vector(), cold(FieldSchema { is_clustering_key: true, ..key() })],
            "Clustering Key field k cannot skip loading",
        ),
        (vec![id(), cold(vector())], "cannot config all vector field(s) skip loading"),
    ] {
        assert_eq!(create_err(&schema(fields)), format!("{reason}: invalid parameter"));
    }
    create_ok(&schema(vec![id(), vector(), cold(FieldSchema { name: "v2".into(), ..vector() }), cold(key())]));
}

#[test]
fn dimensions_fit_the_vector() {
    let verdict = |data_type, params: &[(&str, &str)]| {
        let request = request(&schema(vec![id(), field("v", data_type, params)]));
        create_collection(&request, &Limits::default()).map(|_| ()).map_err(|rejection| rejection.reason())
    };
    let err = |reason: &str| Err(format!("{reason}: invalid parameter"));
    verdict(DataType::FloatVector, &[("dim", "32768")]).unwrap();
    verdict(DataType::BinaryVector, &[("dim", "262144")]).unwrap();
    verdict(DataType::SparseFloatVector, &[]).unwrap();
    assert_eq!(
        verdict(DataType::Int8Vector, &[]),
        err("dimension is not defined in field type params of field v, check type param `dim` for vector field")
    );
    assert_eq!(
        verdict(DataType::FloatVector, &[("dim", "1")]),
        err("invalid dimension: 1. should be in range 2 ~ 32768")
    );
    assert_eq!(
        verdict(DataType::FloatVector, &[("dim", "x")]),
        Err("strconv.ParseInt: parsing \"x\": invalid syntax".into())
    );
    assert_eq!(
        verdict(DataType::FloatVector, &[("dim", "32769")]),
        err("invalid dimension: 32769 of field v. float vector dimension should be in range 2 ~ 32768")
    );
    assert_eq!(
        verdict(DataType::BinaryVector, &[("dim", "9")]),
        err("invalid dimension: 9 of field v. binary vector dimension should be multiple of 8. ")
    );
    assert_eq!(
        verdict(DataType::SparseFloatVector, &[("dim", "9")]),
        err("dim should not be specified for sparse vector field v(0)")
    );
}

#[test]
fn counts_are_limited() {
    let many = (0..70).map(|index| field(&format!("f{index}"), DataType::Int32, &[])).collect();
    assert_eq!(create_err(&schema_with(many)), "maximum field's number should be limited to 64: invalid parameter");
    let vectors = (0..10).map(|index| FieldSchema { name: format!("v{index}"), ..vector() }).collect();
    assert_eq!(
        create_err(&schema_with(vectors)),
        "maximum vector field's number should be limited to 10: invalid parameter"
    );
    let long = CollectionSchema { description: "x".repeat(1025), ..schema_with(vec![]) };
    assert_eq!(
        create_err(&long),
        "the length of a collection description must not exceed 1024 bytes: invalid parameter"
    );
}

#[test]
fn the_request_around_the_schema_is_checked_too() {
    let limits = Limits::default();
    let good = request(&schema_with(vec![]));
    let verdict = |request: CreateCollectionRequest| create_collection(&request, &limits).map(|new| new.shards);
    let reason = |request| verdict(request).unwrap_err().reason();
    assert_eq!(verdict(CreateCollectionRequest { shards_num: 16, ..good.clone() }), Ok(16));
    assert_eq!(verdict(CreateCollectionRequest { shards_num: -1, ..good.clone() }), Ok(1));
    assert_eq!(
        reason(CreateCollectionRequest { shards_num: 17, ..good.clone() }),
        "maximum shards's number should be limited to 16: invalid parameter"
    );
    assert_eq!(
        reason(CreateCollectionRequest { num_partitions: 3, ..good.clone() }),
        "num_partitions should only be specified with partition key field enabled: invalid parameter"
    );
    assert_eq!(
        reason(CreateCollectionRequest { collection_name: "other".into(), ..good.clone() }),
        "collection name = other, schema.Name=c: invalid parameter[expected=collection name matches schema name]\
         [actual=don't match]"
    );
    assert!(verdict(CreateCollectionRequest { consistency_level: 9, ..good.clone() }).is_err());
    assert!(
        reason(CreateCollectionRequest { schema: vec![0xff; 9], ..good.clone() }).contains("not a CollectionSchema")
    );
    let hollow = CollectionSchema { properties: vec![Default::default(); 100_000], ..Default::default() };
    assert!(reason(CreateCollectionRequest { schema: hollow.encode_to_vec(), ..good.clone() }).contains("of memory"));
    let large = verdict(CreateCollectionRequest { schema: vec![0; MAX_SCHEMA_BYTES + 1], ..good }).unwrap_err();
    assert_eq!(large.code(), 1102);
}

#[test]
fn invalid_functions_get_milvus_error_texts() {
    let base = FunctionSchema {
        name: "f".into(),
        r#type: FunctionType::Bm25.into(),
        input_field_names: vec!["text".into()],
        output_field_names: vec!["sparse".into()],
        ..FunctionSchema::default()
    };
    let names = |entries: &[&str]| entries.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    for (function, reason) in [
        (FunctionSchema { name: String::new(), ..base.clone() }, "function name cannot be empty: missing parameter"),
        (
            FunctionSchema { input_field_names: vec![], ..base.clone() },
            "function input field names cannot be empty, function: f: missing parameter",
        ),
        (
            FunctionSchema { input_field_names: names(&["none"]), ..base.clone() },
            "function input field not found: none: invalid parameter",
        ),
        (
            FunctionSchema { output_field_names: names(&["none"]), ..base.clone() },
            "function output field not found: none: invalid parameter",
        ),
        (
            FunctionSchema { output_field_names: names(&["text"]), ..base.clone() },
            "a single field cannot be both input and output in the same function, function: f, field: text: \
             invalid parameter",
        ),
        (
            FunctionSchema { output_field_names: names(&["id"]), ..base.clone() },
            "function output field cannot be primary key: function f, field id: invalid parameter",
        ),
        (
            FunctionSchema { output_field_names: names(&["v"]), ..base.clone() },
            "BM25 function output field must be a SparseFloatVector field, but got FloatVector: invalid parameter",
        ),
        (
            FunctionSchema { input_field_names: names(&["id"]), ..base.clone() },
            "BM25 function input field must be a VARCHAR/TEXT field, got 1 field with type Int64: invalid parameter",
        ),
        (
            FunctionSchema { params: pairs(&[("k1", "1")]), ..base.clone() },
            "BM25 function accepts no params: invalid parameter",
        ),
        (
            FunctionSchema { r#type: FunctionType::Rerank.into(), ..base.clone() },
            "check function params with unknown function type: invalid parameter",
        ),
    ] {
        let mut declared = schema_with(vec![text(), field("sparse", DataType::SparseFloatVector, &[])]);
        declared.functions = vec![function];
        assert_eq!(create_err(&declared), reason);
    }
    let mut declared = schema_with(vec![text(), field("sparse", DataType::SparseFloatVector, &[])]);
    declared.functions = vec![base.clone(), base];
    assert_eq!(create_err(&declared), "duplicate function name: f: invalid parameter");
}

#[test]
fn milvus_checks_follow_each_other_in_its_order() {
    let key = || FieldSchema { is_primary_key: true, ..field("id", DataType::Int32, &[]) };
    // The first primary key's type is checked first, then whether there is a second key, then duplicate names.
    let several = "there are more than one primary key, field name = id, id: invalid parameter";
    assert_eq!(create_err(&schema(vec![id(), id(), vector()])), several);
    let kind = "the data type of primary key should be Int64 or VarChar: invalid parameter";
    assert_eq!(create_err(&schema(vec![key(), id(), vector()])), kind);
    // A proxy checks everything about the request before RootCoord compares the names.
    let other = |fields| CreateCollectionRequest { collection_name: "other".into(), ..request(&schema(fields)) };
    let reason = |request| create_collection(&request, &Limits::default()).unwrap_err().reason();
    assert!(reason(other(vec![id(), vector(), field("a b", DataType::Int64, &[])])).starts_with("Invalid field name"));
    assert!(reason(other(vec![vector(), FieldSchema { nullable: true, ..id() }])).starts_with("collection name ="));
}

#[test]
fn properties_of_a_request() {
    let with_properties = |entries: &[(&str, &str)]| {
        let request = CreateCollectionRequest { properties: pairs(entries), ..request(&schema_with(vec![])) };
        create_collection(&request, &Limits::default()).map_err(|refusal| refusal.reason())
    };
    let new = with_properties(&[("mmap.enabled", "x"), ("consistency_level", "Strong"), ("a", "b")]).unwrap();
    let kept = [("mmap.enabled", "x"), ("a", "b")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    assert_eq!((new.properties.as_slice(), new.consistency), (&kept[..], 0));
    assert_eq!(with_properties(&[("consistency_level", "2")]).unwrap().consistency, 2);
    let refused = with_properties(&[("partitionkey.isolation", "true")]).unwrap_err();
    assert!(refused.ends_with("illegal collection schema[collection=c]"), "{refused}");
}

#[test]
fn times_are_stored_as_instants_and_shown_in_the_collections_time_zone() {
    let at = |data| FieldSchema {
        default_value: Some(ValueField { data: Some(data) }),
        ..field("at", DataType::Timestamptz, &[])
    };
    let declared = schema(vec![id(), at(Data::StringData("1970-01-01 00:00:01".into())), vector()]);
    let mut new = create_ok(&declared);
    assert_eq!(new.schema.fields[1].default_value, at(Data::TimestamptzData(1_000_000)).default_value);
    // The time zone is eight hours east of UTC.
    new.schema.properties = pairs(&[("timezone", "Asia/Shanghai")]);
    let shown = client_schema(&new.schema).fields[1].default_value.clone();
    assert_eq!(shown, at(Data::StringData("1970-01-01T08:00:01+08:00".into())).default_value);
}
