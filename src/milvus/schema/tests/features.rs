//! Tests of unsupported features, analyzers and embedding functions, through every request that can declare them.

use prost::encoding::{bool as flag, bytes, string};
use roost_state_machine::pb::milvus::AlterCollectionRequest;
use roost_state_machine::pb::store;

use super::*;
use crate::schema::{Alteration, check_function_change, collect_analyzers, prepare_new_field};

fn alteration(request: &AlterCollectionRequest) -> Result<Alteration, Rejection> {
    crate::schema::parse_alteration(request, MilvusDialect::Milvus2)
}

fn new_database_properties(pairs: &[KeyValuePair]) -> Result<Vec<(String, String)>, Rejection> {
    crate::schema::new_database_properties(pairs, MilvusDialect::Milvus2)
}

fn create(request: &CreateCollectionRequest) -> Result<NewCollection, Rejection> {
    create_collection(request, &Limits::default())
}

fn add(field: &[u8]) -> Result<FieldSchema, Rejection> {
    prepare_new_field(field, &store::Collection::default(), &create_ok(&schema_with(vec![])).schema, &Limits::default())
}

fn assert_unsupported<T: std::fmt::Debug>(result: Result<T, Rejection>, name: &str) {
    let refusal = result.unwrap_err();
    assert_eq!(refusal.code(), 3000, "{refusal}");
    assert!(refusal.reason().contains(name), "{name}: {refusal}");
}

/// Encodes `message` with an additional protobuf string field.
fn with_extra_field(message: &impl Message, number: u32, value: &str) -> Vec<u8> {
    let mut encoded = message.encode_to_vec();
    string::encode(number, &value.to_owned(), &mut encoded);
    encoded
}

#[test]
fn unknown_protobuf_fields_are_not_silently_dropped() {
    let valid = schema_with(vec![]);
    let create_raw = |schema| create(&CreateCollectionRequest { schema, ..request(&valid) });
    let around = |number, inner: Vec<u8>| {
        let mut encoded = valid.encode_to_vec();
        bytes::encode(number, &inner, &mut encoded);
        encoded
    };
    // An external collection has no primary key.
    assert_unsupported(
        create_raw(with_extra_field(&schema(vec![vector()]), 11, "s3://rows")),
        "external_source of CollectionSchema",
    );
    assert_unsupported(create_raw(with_extra_field(&valid, 99, "x")), "field 99 of CollectionSchema");
    let year = FieldSchema { nullable: true, ..field("year", DataType::Int64, &[]) };
    assert_unsupported(create_raw(around(4, with_extra_field(&year, 17, "column"))), "external_field of FieldSchema");
    assert_unsupported(add(&with_extra_field(&year, 17, "column")), "external_field of FieldSchema");
    let mut nullable_struct = Vec::new();
    flag::encode(6, &true, &mut nullable_struct);
    assert_unsupported(create_raw(around(9, nullable_struct)), "nullable of StructArrayFieldSchema");
    assert_unsupported(
        create(&request(&CollectionSchema { enable_namespace: true, ..valid.clone() })),
        "enable_namespace",
    );

    let mut not_set = with_extra_field(&valid, 11, "");
    flag::encode(13, &false, &mut not_set);
    assert_eq!(create_raw(not_set).unwrap(), create_ok(&valid));
}

#[test]
fn properties_of_missing_features_can_only_be_off_or_deleted() {
    let valid = schema_with(vec![]);
    for (key, on, off) in [
        ("rls.enabled", "true", "False"),
        ("rls.enabled", "yes", "0"),
        ("ttl_field", "id", ""),
        ("namespace.enabled", "true", "false"),
        ("namespace.mode", "partition", "partition_key"),
        ("collection.external_source", "s3://rows", ""),
    ] {
        let properties = pairs(&[(key, on)]);
        assert_unsupported(create(&CreateCollectionRequest { properties: properties.clone(), ..request(&valid) }), key);
        assert_unsupported(
            create(&request(&CollectionSchema { properties: properties.clone(), ..valid.clone() })),
            key,
        );
        assert_unsupported(new_database_properties(&properties), key);
        assert_unsupported(alteration(&AlterCollectionRequest { properties, ..Default::default() }), key);
        create(&CreateCollectionRequest { properties: pairs(&[(key, off)]), ..request(&valid) }).unwrap();
        alteration(&AlterCollectionRequest { delete_keys: vec![key.into()], ..Default::default() }).unwrap();
    }
}

#[test]
fn encryption_properties_are_rejected_or_dropped() {
    let with_property = |key, value| {
        create(&CreateCollectionRequest { properties: pairs(&[(key, value)]), ..request(&schema_with(vec![])) })
    };
    assert_unsupported(with_property("cipher.enabled", "true"), "encryption");
    // A restored backup carries the encryption zone of its original database.
    assert_eq!(with_property("cipher.ezID", "7").unwrap().properties, []);
    assert_eq!(new_database_properties(&pairs(&[("cipher.enabled", "False"), ("cipher.ezID", "7")])).unwrap(), []);
    assert_eq!(new_database_properties(&pairs(&[("cipher.enabled", "no")])).unwrap_err().code(), 1100);
}

#[test]
fn every_analyzer_that_a_node_would_create_is_listed() {
    let listed = |data_type, params: &[(&str, &str)]| -> Vec<(String, String)> {
        let found = collect_analyzers(&[field("text", data_type, params)]);
        found.into_iter().map(|info| (info.name, info.params)).collect()
    };
    let on = ("enable_analyzer", "true");
    let own = ("analyzer_params", "{}");
    // Delegators instantiate the analyzer even without text match or BM25.
    assert_eq!(listed(DataType::VarChar, &[on, own]), [(String::new(), "{}".to_owned())]);
    let several = ("multi_analyzer_params", r#"{"analyzers": {"default": {}, "en": {"type": "english"}}}"#);
    let expected = [("default".to_owned(), "{}".to_owned()), ("en".to_owned(), r#"{"type":"english"}"#.to_owned())];
    assert_eq!(listed(DataType::VarChar, &[on, several]), expected);
    assert_eq!(listed(DataType::VarChar, &[own]), []);
    assert_eq!(listed(DataType::VarChar, &[on]), []);
    assert_eq!(listed(DataType::Int64, &[on, own]), []);
}

#[test]
fn enable_match_needs_an_analyzer_only_on_string_fields() {
    let matching = [("max_length", "9"), ("enable_match", "true")];
    let text = FieldSchema { nullable: true, ..field("body", DataType::VarChar, &matching) };
    assert!(add(&text.encode_to_vec()).unwrap_err().reason().contains("must also enable_analyzer"));
    create_ok(&schema_with(vec![field("year", DataType::Int64, &matching)]));
}

#[test]
fn embedding_functions_are_checked_without_their_provider() {
    let fields = vec![
        field("body", DataType::VarChar, &[("max_length", "9")]),
        field("floats", DataType::FloatVector, &[("dim", "8")]),
        field("bytes", DataType::Int8Vector, &[("dim", "8")]),
    ];
    let plain = schema_with(fields);
    let function = |output: &str, params: &[(&str, &str)]| FunctionSchema {
        name: "embed".into(),
        r#type: FunctionType::TextEmbedding.into(),
        input_field_names: vec!["body".into()],
        output_field_names: vec![output.into()],
        params: pairs(params),
        ..FunctionSchema::default()
    };
    let asking = |function| request(&CollectionSchema { functions: vec![function], ..plain.clone() });
    for (output, params, reason) in [
        ("floats", &[("provider", "nonsense")][..], "unsupported text embedding service provider: [nonsense]"),
        ("floats", &[("model_name", "m")], "parameter:[provider] was not found"),
        ("floats", &[("provider", "openai"), ("dim", "16")], "dimension [8] does not match the dimension [16]"),
        ("floats", &[("provider", "openai"), ("dim", "x")], "is not a valid int"),
        ("floats", &[("provider", "cohere"), ("truncate", "end")], "only supports [NONE, START, END]"),
        ("floats", &[("provider", "tei"), ("endpoint", "tei:80")], "is not a valid http/https link"),
        ("floats", &[("provider", "bedrock")], "missing AWS Service region"),
        ("floats", &[("provider", "gemini")], "model_name is required"),
        ("bytes", &[("provider", "openai")], "field type is Int8Vector"),
    ] {
        let function = function(output, params);
        let refusal = create(&asking(function.clone())).unwrap_err();
        assert!(refusal.reason().contains(reason), "{refusal}");
        assert_eq!(
            check_function_change(&plain, None, &function, RequestOrigin::Client, MilvusDialect::Milvus2),
            Err(refusal)
        );
        check_function_change(&plain, None, &function, RequestOrigin::Proxy, MilvusDialect::Milvus2).unwrap();
        let of_proxy = asking(function.clone());
        validate_create(
            &of_proxy,
            decode_schema(&of_proxy.schema, MilvusDialect::Milvus2).unwrap(),
            &Limits::default(),
            RequestOrigin::Proxy,
        )
        .unwrap();
        let properties = pairs(&[("disable_func_runtime_check", "true")]);
        create(&CreateCollectionRequest { properties, ..asking(function) }).unwrap();
    }
    create(&asking(function("floats", &[("Provider", "OpenAI"), ("dim", "8")]))).unwrap();
    create(&asking(function("floats", &[("provider", "tei"), ("endpoint", "http://tei"), ("dim", "4")]))).unwrap();
    create(&asking(function("bytes", &[("provider", "voyageai"), ("dim", "0")]))).unwrap();
}
