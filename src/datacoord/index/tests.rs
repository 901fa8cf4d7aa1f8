//! Table-driven tests of index parameters: valid requests with their results, and invalid ones with Milvus' errors.

mod milvus3;
mod rejections;
mod rules;

use roost_config::IndexConfig;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionSchema, FunctionType};

use super::params::{IndexSpec, build_spec, find_field};

fn pairs(pairs: &[(&str, &str)]) -> Vec<KeyValuePair> {
    pairs.iter().map(|(key, value)| KeyValuePair { key: key.to_string(), value: value.to_string() }).collect()
}

/// Returns a schema with one field of each kind, named after it.
fn schema() -> CollectionSchema {
    use DataType::*;
    let mut fields = Vec::new();
    let mut add = |name: &str, data_type: DataType, params: &[(&str, &str)]| {
        fields.push(FieldSchema {
            field_id: 100 + fields.len() as i64,
            name: name.into(),
            data_type: data_type.into(),
            type_params: pairs(params),
            ..FieldSchema::default()
        });
    };
    add("id", Int64, &[]);
    add("float", FloatVector, &[("dim", "8"), ("mmap.enabled", "true")]);
    add("half", Float16Vector, &[("dim", "8")]);
    add("int8", Int8Vector, &[("dim", "8")]);
    add("binary", BinaryVector, &[("dim", "64")]);
    add("lists", ArrayOfVector, &[("dim", "8")]);
    add("sparse", SparseFloatVector, &[]);
    add("scores", SparseFloatVector, &[]);
    add("flag", Bool, &[]);
    add("count", Int32, &[]);
    add("weight", Double, &[]);
    add("title", VarChar, &[("max_length", "64")]);
    add("tags", Array, &[("max_capacity", "4")]);
    add("weights", Array, &[("max_capacity", "4")]);
    add("doc", Json, &[]);
    add("place", Geometry, &[]);
    add("when", Timestamptz, &[]);
    add("$meta", Json, &[]);
    fields[0].is_primary_key = true;
    for field in &mut fields {
        field.is_dynamic = field.name == "$meta";
    }
    for field in fields.iter_mut().filter(|field| field.name == "tags") {
        field.element_type = VarChar.into();
    }
    for field in fields.iter_mut().filter(|field| field.name == "weights") {
        field.element_type = Double.into();
    }
    for field in fields.iter_mut().filter(|field| field.name == "lists") {
        field.element_type = FloatVector.into();
    }
    let bm25 = FunctionSchema {
        r#type: FunctionType::Bm25.into(),
        output_field_names: vec!["scores".into()],
        ..FunctionSchema::default()
    };
    CollectionSchema { fields, functions: vec![bm25], ..CollectionSchema::default() }
}

fn spec_for(field: &str, extra: &[(&str, &str)]) -> Result<IndexSpec, Rejection> {
    let schema = schema();
    build_spec(&IndexConfig::default(), &schema, find_field(&schema, field)?, field, &pairs(extra), false)
}

fn index_params(spec: &IndexSpec) -> Vec<(&str, &str)> {
    spec.index_params.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect()
}

#[test]
fn requested_parameters_are_used() {
    let spec = spec_for(
        "float",
        &[("index_type", "IVF_FLAT"), ("metric_type", "L2"), ("params", r#"{"nlist": 128, "mmap.enabled": "true"}"#)],
    )
    .unwrap();
    let expected = [("index_type", "IVF_FLAT"), ("metric_type", "L2"), ("mmap.enabled", "true"), ("nlist", "128")];
    assert_eq!(index_params(&spec), expected);
    // The index does not repeat the field's parameters, and each has its own mmap setting.
    assert_eq!(spec.type_params, [("dim".to_owned(), "8".to_owned())]);
    assert_eq!(spec.user_params[2].0, "params", "as the user wrote it");
    assert!(!spec.is_auto && !spec.metric_is_default);
}

#[test]
fn the_server_chooses_by_the_fields_type() {
    let hnsw = |metric| vec![("M", "18"), ("efConstruction", "240"), ("index_type", "HNSW"), ("metric_type", metric)];
    let quantized = |metric| {
        let graph = [("M", "18"), ("efConstruction", "240"), ("index_type", "HNSW_SQ"), ("metric_type", metric)];
        [&graph[..], &[("refine", "true"), ("refine_type", "FP16"), ("sq_type", "SQ4U")]].concat()
    };
    for (field, extra, expected) in [
        ("float", vec![], quantized("COSINE")),
        ("half", vec![], quantized("COSINE")),
        ("float", vec![("index_type", "AUTOINDEX"), ("metric_type", "L2")], quantized("L2")),
        ("int8", vec![("index_type", "AUTOINDEX")], hnsw("COSINE")),
        ("binary", vec![], vec![("index_type", "BIN_IVF_FLAT"), ("metric_type", "HAMMING"), ("nlist", "1024")]),
        (
            "binary",
            vec![("metric_type", "MHJACCARD")],
            vec![("index_type", "MINHASH_LSH"), ("metric_type", "MHJACCARD")],
        ),
        ("lists", vec![], quantized("MAX_SIM_COSINE")),
        ("lists", vec![("metric_type", "MAX_SIM_IP")], quantized("MAX_SIM_IP")),
        ("sparse", vec![], vec![("index_type", "SPARSE_INVERTED_INDEX"), ("metric_type", "IP")]),
        (
            "scores",
            vec![("index_type", "AUTOINDEX"), ("metric_type", "BM25")],
            vec![
                ("bm25_avgdl", "100"),
                ("bm25_b", "0.75"),
                ("bm25_k1", "1.2"),
                ("index_type", "SPARSE_INVERTED_INDEX"),
                ("metric_type", "BM25"),
            ],
        ),
    ] {
        let spec = spec_for(field, &extra).unwrap();
        assert_eq!(index_params(&spec), expected, "{field} {extra:?}");
        let user: Vec<&str> = spec.user_params.iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!(user, ["index_type", "metric_type"]);
        assert_eq!(spec.user_params[0].1, "AUTOINDEX");
        assert_eq!(spec.metric_is_default, !extra.iter().any(|(key, _)| *key == "metric_type"));
    }
    let mixed = vec![
        ("bitmap_cardinality_limit", "100"),
        ("hybrid_high_cardinality_index_type", "STL_SORT"),
        ("hybrid_low_cardinality_index_type", "BITMAP"),
        ("index_type", "HYBRID"),
    ];
    for (field, expected) in [
        ("flag", vec![("index_type", "BITMAP")]),
        ("count", mixed.clone()),
        ("weight", mixed.clone()),
        ("title", mixed.clone()),
        ("tags", mixed.clone()),
        ("weights", mixed),
        ("place", vec![("index_type", "RTREE")]),
        ("when", vec![("index_type", "STL_SORT")]),
    ] {
        for extra in [vec![], vec![("index_type", "AUTOINDEX")]] {
            let spec = spec_for(field, &extra).unwrap();
            assert_eq!(index_params(&spec), expected, "{field}");
            assert!(spec.is_auto);
        }
    }
}

#[test]
fn every_index_type_accepts_its_parameters() {
    for (field, index, params) in [
        ("float", "FLAT", "{}"),
        ("half", "IVF_SQ8", r#"{"nlist": 1}"#),
        ("float", "IVF_PQ", r#"{"nlist": 65536, "m": 4, "nbits": 8}"#),
        ("float", "SCANN", r#"{"nlist": "16", "with_raw_data": true}"#),
        ("int8", "HNSW", r#"{"M": 2, "efConstruction": 2147483647}"#),
        ("float", "HNSW_PRQ", r#"{"M": 2048, "m": 8, "nrq": 16}"#),
        ("float", "DISKANN", "{}"),
    ] {
        spec_for(field, &[("index_type", index), ("metric_type", "COSINE"), ("params", params)]).unwrap();
    }
    for (field, index, metric) in [
        ("binary", "BIN_FLAT", "SUPERSTRUCTURE"),
        ("binary", "BIN_FLAT", "MHJACCARD"),
        ("binary", "HNSW", "JACCARD"),
        ("lists", "HNSW", "MAX_SIM"),
        ("lists", "FLAT", "L2"),
        ("binary", "BIN_IVF_FLAT", "JACCARD"),
        ("binary", "MINHASH_LSH", "MHJACCARD"),
        ("sparse", "SPARSE_WAND", "IP"),
    ] {
        spec_for(field, &[("index_type", index), ("metric_type", metric)]).unwrap();
    }
    for (field, index) in
        [("title", "TRIE"), ("title", "INVERTED"), ("count", "STL_SORT"), ("flag", "BITMAP"), ("place", "RTREE")]
    {
        assert_eq!(index_params(&spec_for(field, &[("index_type", index)]).unwrap()), [("index_type", index)]);
    }
    spec_for("title", &[("index_type", "NGRAM"), ("min_gram", "2"), ("max_gram", "3")]).unwrap();
    let disk = spec_for("float", &[("index_type", "DISKANN"), ("metric_type", "L2"), ("max_degree", "64")]).unwrap();
    assert_eq!(disk.index_params.iter().find(|(key, _)| key == "max_degree").unwrap().1, "64");
    assert!(disk.index_params.iter().any(|(key, value)| key == "search_list_size" && value == "100"));
}

#[test]
fn json_indexes_refer_to_a_path() {
    let cast = ("json_cast_type", " double");
    let spec = spec_for("doc", &[("index_type", "INVERTED"), cast, ("json_path", r#"doc["a"]"#)]).unwrap();
    let expected = [("index_type", "INVERTED"), ("json_cast_type", "DOUBLE"), ("json_path", r#"doc["a"]"#)];
    assert_eq!(index_params(&spec), expected);
    let color = spec_for("color", &[cast]).unwrap();
    assert_eq!(index_params(&color)[2], ("json_path", "color"), "a key of the dynamic field");
}

#[test]
fn a_parameter_counts_once_towards_the_size_of_an_index() {
    let check = |bytes: usize| {
        let params = vec![("words".to_owned(), "x".repeat(bytes))];
        let mut index = roost_state_machine::state::testing::index_command(1, 101, "v");
        index.index_params.extend(params.clone());
        index.user_params = params;
        super::by_id::check_size(&index, &FieldSchema::default()).map_err(|error| error.code())
    };
    assert_eq!((check(60_000), check(64 << 10)), (Ok(()), Err(1102)));
}
