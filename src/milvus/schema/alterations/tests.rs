//! Tests of each rule for alterations.

use prost::Message;
use roost_state_machine::pb::schema::{DataType, FieldSchema, FunctionSchema, FunctionType};
use roost_state_machine::pb::store;

use super::*;
use crate::schema::RequestOrigin;

fn pair(key: &str, value: &str) -> KeyValuePair {
    KeyValuePair { key: key.into(), value: value.into() }
}

fn request(set: &[(&str, &str)], delete: &[&str]) -> AlterCollectionRequest {
    AlterCollectionRequest {
        collection_name: "c".into(),
        properties: set.iter().map(|(key, value)| pair(key, value)).collect(),
        delete_keys: delete.iter().map(ToString::to_string).collect(),
        ..AlterCollectionRequest::default()
    }
}

fn schema() -> CollectionSchema {
    let field = |field_id, name: &str, data_type: DataType| FieldSchema {
        field_id,
        name: name.into(),
        data_type: data_type.into(),
        ..FieldSchema::default()
    };
    let id = FieldSchema { is_primary_key: true, ..field(100, "id", DataType::Int64) };
    let vector = FieldSchema { type_params: vec![pair("dim", "8")], ..field(101, "vector", DataType::FloatVector) };
    let fields = vec![id, vector, field(102, "title", DataType::VarChar)];
    CollectionSchema { name: "c".into(), fields, ..CollectionSchema::default() }
}

/// Applies the rules of the proxy and of RootCoord to a collection.
fn alter(set: &[(&str, &str)], delete: &[&str], target: &AlterTarget<'_>) -> Result<Alteration, String> {
    let request = request(set, delete);
    let checked = check_set_or_delete(&request).and_then(|()| check_alteration(&request, target, &Limits::default()));
    checked.and_then(|()| parse_alteration(&request, MilvusDialect::Milvus2)).map_err(|refusal| refusal.reason())
}

fn validate(set: &[(&str, &str)], delete: &[&str]) -> Result<Alteration, String> {
    alter(set, delete, &AlterTarget { schema: &schema(), properties: &[], loaded: false, indexed_vector: None })
}

#[test]
fn valid_alterations() {
    let properties = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
    let set = validate(&[("collection.ttl.seconds", "60"), ("mmap.enabled", "x")], &[]).unwrap();
    let expected = properties(&[("collection.ttl.seconds", "60"), ("mmap.enabled", "x")]);
    assert_eq!(set, Alteration::Set { properties: expected, description: None, consistency: None });
    let set = validate(&[("collection.description", "d"), ("consistency_level", "Strong"), ("k", "v")], &[]).unwrap();
    let description = Some("d".to_owned());
    let consistency = Some(0);
    assert_eq!(set, Alteration::Set { properties: properties(&[("k", "v")]), description, consistency });
    assert_eq!(validate(&[], &["a", "b"]).unwrap(), Alteration::Delete(vec!["a".into(), "b".into()]));
    for (value, enable) in [("true", true), ("False", false)] {
        assert_eq!(validate(&[("dynamicfield.enabled", value)], &[]).unwrap(), Alteration::DynamicField { enable });
    }
    assert!(validate(&[("allow_insert_auto_id", "false")], &[]).is_ok());
}

#[test]
fn invalid_alterations() {
    for (set, delete, text) in [
        (&[][..], &[][..], "no properties or delete keys provided"),
        (&[("a", "1")], &["b"], "cannot provide both DeleteKeys and ExtraParams"),
        (&[("cipher.enabled", "true")], &[], "can not alter cipher related properties"),
        (&[], &["cipher.key"], "can not alter cipher related properties"),
        (
            &[],
            &["dynamicfield.enabled"],
            "cannot delete key dynamicfield.enabled, dynamic field schema could support set to true/false",
        ),
        (&[("replicate.id", "x")], &[], "can't set the replicate.id property"),
        (&[("dynamicfield.enabled", "maybe")], &[], "invalid dynamic schema property value: maybe"),
        (
            &[("dynamicfield.enabled", "true"), ("a", "1")],
            &[],
            "cannot alter dynamic schema with other properties at the same time",
        ),
        (
            &[("allow_insert_auto_id", "true")],
            &[],
            "the value for allow_insert_auto_id must be false when autoID is false",
        ),
        (&[("timezone", "Mars")], &[], "unknown or invalid IANA Time Zone ID: Mars"),
        (&[("collection.ttl.seconds", "x")], &[], "collection TTL is not a valid positive integer"),
        (
            &[("collection.description", &"x".repeat(1025))],
            &[],
            "the length of a collection description must not exceed 1024 bytes",
        ),
        (
            &[("partitionkey.isolation", "x")],
            &[],
            "failed to parse partition key isolation: strconv.ParseBool: parsing \"x\": invalid syntax",
        ),
    ] {
        assert_eq!(validate(set, delete).unwrap_err(), format!("{text}: invalid parameter"), "{set:?} {delete:?}");
    }
    let reason = validate(&[("partitionkey.isolation", "true")], &[]).unwrap_err();
    assert!(reason.ends_with("illegal collection schema[collection=c]"), "{reason}");
}

#[test]
fn an_oversized_description_can_be_sent_again() {
    let long = "x".repeat(1025);
    let schema = CollectionSchema { description: long.clone(), ..schema() };
    let target = AlterTarget { schema: &schema, properties: &[], loaded: false, indexed_vector: None };
    assert!(alter(&[("collection.description", &long), ("a", "1")], &[], &target).is_ok());
}

#[test]
fn isolation_and_insert_auto_id_depend_on_the_schema() {
    let mut own = schema();
    own.fields[0].auto_id = true;
    own.fields[2].is_partition_key = true;
    let target = AlterTarget { schema: &own, properties: &[], loaded: false, indexed_vector: None };
    assert!(alter(&[("partitionkey.isolation", "true"), ("allow_insert_auto_id", "true")], &[], &target).is_ok());
}

#[test]
fn mmap_and_warmup_cannot_change_while_loaded() {
    let target = AlterTarget { schema: &schema(), properties: &[], loaded: true, indexed_vector: None };
    for (set, delete, text) in [
        (&[("lazyload.enabled", "true")][..], &[][..], "can not alter mmap properties"),
        (&[("warmup.vectorField", "x")], &[], "can not alter warmup properties"),
        (&[], &["mmap.enabled"], "can not delete mmap properties"),
        (&[], &["warmup.vectorField"], "can not delete warmup.vectorField properties"),
    ] {
        let text = format!("{text} if collection loaded: collection already loaded[collection=c]");
        assert_eq!(alter(set, delete, &target), Err(text));
    }
    assert!(alter(&[("a", "1")], &[], &target).is_ok());
}

#[test]
fn the_layout_of_a_vector_index_is_fixed() {
    let mut own = schema();
    own.fields[2].is_partition_key = true;
    let isolated = [pair("partitionkey.isolation", "true")];
    let target = AlterTarget { schema: &own, properties: &isolated, loaded: false, indexed_vector: Some("vector") };
    let fixed = |what: &str| {
        let reason = "if the collection already has a vector index. Please drop the index first";
        Err(format!("can not alter {what} {reason}: index duplicates[indexName=vector]"))
    };
    let mode = "partition key isolation mode";
    assert_eq!(alter(&[("partitionkey.isolation", "false")], &[], &target), fixed(mode));
    assert_eq!(alter(&[], &["partitionkey.isolation"], &target), fixed(mode));
    assert_eq!(alter(&[("query_mode", "large_topk")], &[], &target), fixed("query_mode"));
    assert!(alter(&[("partitionkey.isolation", "TRUE")], &["x"][1..], &target).is_ok(), "no change");
}

fn add_field_in_zone(zone: &str, field: &FieldSchema) -> Result<FieldSchema, (i32, String)> {
    let zone = store::Property { key: "timezone".into(), value: zone.into() };
    let row = store::Collection { properties: vec![zone], ..store::Collection::default() };
    prepare_new_field(&field.encode_to_vec(), &row, &schema(), &Limits::default())
        .map_err(|rejection| (rejection.code(), rejection.reason()))
}

fn add_field(field: &FieldSchema) -> Result<FieldSchema, (i32, String)> {
    add_field_in_zone("UTC", field)
}

#[test]
fn added_fields_follow_the_rules_of_declared_fields() {
    use roost_state_machine::pb::schema::ValueField;
    use roost_state_machine::pb::schema::value_field::Data;

    let new = |name: &str, data_type: DataType| FieldSchema {
        name: name.into(),
        nullable: true,
        data_type: data_type.into(),
        ..FieldSchema::default()
    };
    let text = |text: &str| Some(ValueField { data: Some(Data::StringData(text.into())) });
    let stray = FieldSchema { field_id: 7, is_function_output: true, ..new("count", DataType::Int64) };
    assert_eq!(add_field(&stray).unwrap(), new("count", DataType::Int64), "the server sets ids and outputs");
    let at = FieldSchema { default_value: text("1970-01-01T00:00:01"), ..new("at", DataType::Timestamptz) };
    let data = add_field(&at).unwrap().default_value.unwrap().data.unwrap();
    assert_eq!(data, Data::TimestamptzData(1_000_000));
    let data = add_field_in_zone("Asia/Shanghai", &at).unwrap().default_value.unwrap().data.unwrap();
    assert_eq!(data, Data::TimestamptzData((1 - 8 * 3600) * 1_000_000));

    let dim = |dim| vec![pair("dim", dim)];
    for (field, code, start) in [
        (new("1st", DataType::Int64), 1701, "Invalid field name: 1st."),
        (new("title", DataType::Int64), 1100, "duplicate field name: title"),
        (new("s", DataType::VarChar), 1101, "type param(max_length) should be specified for the field(s)"),
        (new("s", DataType::String), 1100, "string data type not supported yet"),
        (new("a", DataType::ArrayOfVector), 1100, "vector field must have dimension specified"),
        (FieldSchema { type_params: dim("1"), ..new("v", DataType::FloatVector) }, 1100, "invalid dimension: 1."),
        (
            FieldSchema { default_value: text("x"), ..new("n", DataType::Int64) },
            1100,
            "failed to check field schema: type (Int64) of field (n) is not equal to the type(DataType_VarChar)",
        ),
    ] {
        let (got, reason) = add_field(&field).unwrap_err();
        assert!(got == code && reason.starts_with(start), "{}: {got} {reason}", field.name);
    }
    let soon = FieldSchema { default_value: text("soon"), ..new("at", DataType::Timestamptz) };
    let reason = "invalid default value of field, name: at: invalid timestamp string: 'soon'. Does not match any known \
                  format: invalid parameter";
    assert_eq!(add_field(&soon), Err((1100, reason.into())));
    let row = store::Collection::default();
    assert_eq!(prepare_new_field(&[0xff], &row, &schema(), &Limits::default()).unwrap_err().code(), 1100);
}

#[test]
fn functions_are_checked_against_the_schema() {
    let embed = FunctionSchema {
        name: "embed".into(),
        r#type: FunctionType::TextEmbedding.into(),
        input_field_names: vec!["title".into()],
        output_field_names: vec!["vector".into()],
        params: vec![pair("provider", "openai")],
        ..FunctionSchema::default()
    };
    let judged = |schema: &CollectionSchema, name, function| {
        let judged = check_function_request(name, function).and_then(|function| {
            check_function_change(schema, name, function, RequestOrigin::Client, MilvusDialect::Milvus2)
        });
        judged.map_err(|rejection| rejection.reason())
    };
    assert_eq!(judged(&schema(), None, Some(&embed)), Ok(()));
    let mut with = schema();
    with.functions.push(embed.clone());
    assert_eq!(judged(&with, Some("embed"), Some(&embed)), Ok(()));
    let bm25 = FunctionSchema { r#type: FunctionType::Bm25.into(), ..embed.clone() };
    let mut old = schema();
    old.functions.push(bm25.clone());
    let wrong = FunctionSchema { output_field_names: vec!["title".into()], ..embed.clone() };
    for (schema, name, function, text) in [
        (&with, None, None, "function schema is empty"),
        (&with, None, Some(&bm25), "currently does not support adding BM25 function"),
        (&with, Some("embed"), Some(&bm25), "currently does not support alter BM25 function"),
        (&old, Some("embed"), Some(&embed), "currently does not support alter BM25 function"),
        (&with, Some("other"), Some(&embed), "invalid function config, name not match"),
        (&schema(), Some("embed"), Some(&embed), "function embed not found"),
        (&with, None, Some(&embed), "duplicate function name: embed"),
        (
            &schema(),
            None,
            Some(&wrong),
            "a single field cannot be both input and output in the same function, function: embed, field: title",
        ),
    ] {
        assert_eq!(judged(schema, name, function).unwrap_err(), format!("{text}: invalid parameter"));
    }
}
