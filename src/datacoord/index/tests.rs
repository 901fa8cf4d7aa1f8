//! Requests to create an index: a table of valid ones with their meaning, and one of invalid ones with Milvus' errors.

mod rules;

use roost_core::config::Index;
use roost_core::error::Rejection;
use roost_core::pb::common::KeyValuePair;
use roost_core::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionSchema, FunctionType};

use super::params::{IndexSpec, complete, named_field};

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
    fields.iter_mut().for_each(|field| field.is_dynamic = field.name == "$meta");
    fields.iter_mut().filter(|field| field.name == "tags").for_each(|field| field.element_type = VarChar.into());
    fields.iter_mut().filter(|field| field.name == "weights").for_each(|field| field.element_type = Double.into());
    fields.iter_mut().filter(|field| field.name == "lists").for_each(|field| field.element_type = FloatVector.into());
    let bm25 = FunctionSchema {
        r#type: FunctionType::Bm25.into(),
        output_field_names: vec!["scores".into()],
        ..FunctionSchema::default()
    };
    CollectionSchema { fields, functions: vec![bm25], ..CollectionSchema::default() }
}

fn ask(field: &str, extra: &[(&str, &str)]) -> Result<IndexSpec, Rejection> {
    let schema = schema();
    complete(&Index::default(), &schema, named_field(&schema, field)?, field, &pairs(extra))
}

fn built(wanted: &IndexSpec) -> Vec<(&str, &str)> {
    wanted.index_params.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect()
}

#[test]
fn requested_parameters_are_used() {
    let wanted = ask(
        "float",
        &[("index_type", "IVF_FLAT"), ("metric_type", "L2"), ("params", r#"{"nlist": 128, "mmap.enabled": "true"}"#)],
    )
    .unwrap();
    let expected = [("index_type", "IVF_FLAT"), ("metric_type", "L2"), ("mmap.enabled", "true"), ("nlist", "128")];
    assert_eq!(built(&wanted), expected);
    // The index does not repeat the field's parameters, and each has its own mmap setting.
    assert_eq!(wanted.type_params, [("dim".to_owned(), "8".to_owned())]);
    assert_eq!(wanted.user_params[2].0, "params", "as the user wrote it");
    assert!(!wanted.is_auto && !wanted.metric_is_default);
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
        let wanted = ask(field, &extra).unwrap();
        assert_eq!(built(&wanted), expected, "{field} {extra:?}");
        let user: Vec<&str> = wanted.user_params.iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!(user, ["index_type", "metric_type"]);
        assert_eq!(wanted.user_params[0].1, "AUTOINDEX");
        assert_eq!(wanted.metric_is_default, !extra.iter().any(|(key, _)| *key == "metric_type"));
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
            let wanted = ask(field, &extra).unwrap();
            assert_eq!(built(&wanted), expected, "{field}");
            assert!(wanted.is_auto);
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
        ask(field, &[("index_type", index), ("metric_type", "COSINE"), ("params", params)]).unwrap();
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
        ask(field, &[("index_type", index), ("metric_type", metric)]).unwrap();
    }
    for (field, index) in
        [("title", "TRIE"), ("title", "INVERTED"), ("count", "STL_SORT"), ("flag", "BITMAP"), ("place", "RTREE")]
    {
        assert_eq!(built(&ask(field, &[("index_type", index)]).unwrap()), [("index_type", index)]);
    }
    ask("title", &[("index_type", "NGRAM"), ("min_gram", "2"), ("max_gram", "3")]).unwrap();
    let disk = ask("float", &[("index_type", "DISKANN"), ("metric_type", "L2"), ("max_degree", "64")]).unwrap();
    assert_eq!(disk.index_params.iter().find(|(key, _)| key == "max_degree").unwrap().1, "64");
    assert!(disk.index_params.iter().any(|(key, value)| key == "search_list_size" && value == "100"));
}

#[test]
fn json_indexes_refer_to_a_path() {
    let cast = ("json_cast_type", " double");
    let wanted = ask("doc", &[("index_type", "INVERTED"), cast, ("json_path", r#"doc["a"]"#)]).unwrap();
    let expected = [("index_type", "INVERTED"), ("json_cast_type", "DOUBLE"), ("json_path", r#"doc["a"]"#)];
    assert_eq!(built(&wanted), expected);
    let color = ask("color", &[cast]).unwrap();
    assert_eq!(built(&color)[2], ("json_path", "color"), "a key of the dynamic field");
}

/// A field, the requested parameters, and the text of the error.
type Bad = (&'static str, Vec<(&'static str, &'static str)>, String);

#[test]
fn bad_requests_get_milvus_texts() {
    const WRAPPED: &str = "invalid parameter[expected=valid index params][actual=invalid index params]";
    let plain = |text: &str| format!("{text}: invalid parameter");
    let l2 = |index| vec![("index_type", index), ("metric_type", "L2")];
    let with = |index, params| vec![("index_type", index), ("metric_type", "L2"), ("params", params)];
    let range = |what: &str| plain(&format!("Out of range in json: param {what}"));
    let twice = |text: &str| plain(&plain(text));
    let table: Vec<Bad> = vec![
        ("float", vec![("a", "1"), ("a", "2")], plain("duplicated index param (key=a) (value=2) found")),
        (
            "float",
            vec![("index_type", "NONSENSE")],
            "invalid parameter[expected=valid index][actual=invalid index type: NONSENSE]".into(),
        ),
        (
            "count",
            vec![("index_type", "HYBRID")],
            "invalid parameter[expected=valid index][actual=invalid index type: HYBRID]".into(),
        ),
        (
            "float",
            vec![("index_type", "GPU_CAGRA")],
            "invalid parameter[expected=valid index][actual=invalid index type: GPU_CAGRA]".into(),
        ),
        ("float", vec![("index_type", "")], format!("metric type not set for vector index: {WRAPPED}")),
        ("title", vec![("index_type", "")], plain("invalid index type: ")),
        ("float", l2(""), plain("invalid index type: ")),
        ("float", vec![("index_type", "FLAT")], format!("metric type not set for vector index: {WRAPPED}")),
        (
            "float",
            vec![("index_type", "AUTOINDEX"), ("nlist", "8")],
            plain("only metric type can be passed when use AutoIndex"),
        ),
        (
            "float",
            vec![("nlist", "8"), ("metric_type", "L2")],
            plain("only metric type can be passed when use AutoIndex"),
        ),
        (
            "float",
            vec![("metric_type", "HAMMING")],
            format!("float vector index does not support metric type: HAMMING: {WRAPPED}"),
        ),
        (
            "int8",
            vec![("metric_type", "HAMMING")],
            format!("int vector index does not support metric type: HAMMING: {WRAPPED}"),
        ),
        (
            "binary",
            vec![("metric_type", "L2")],
            format!("binary vector index does not support metric type: L2: {WRAPPED}"),
        ),
        (
            "sparse",
            vec![("metric_type", "L2")],
            format!("only IP&BM25 is the supported metric type for sparse index: {WRAPPED}"),
        ),
        (
            "sparse",
            vec![("metric_type", "BM25")],
            format!("only BM25 Function output field support BM25 metric type: {WRAPPED}"),
        ),
        (
            "scores",
            vec![("metric_type", "IP")],
            plain("index metric type of BM25 function output field must be BM25, got IP"),
        ),
        (
            "binary",
            vec![("index_type", "BIN_IVF_FLAT"), ("metric_type", "SUBSTRUCTURE")],
            plain("metric type SUBSTRUCTURE not found or not supported, supported: [HAMMING JACCARD]"),
        ),
        ("float", l2("BIN_FLAT"), plain("index BIN_FLAT do not support data type: FloatVector")),
        ("float", l2("INVERTED"), plain("INVERTED are not supported on FloatVector field")),
        ("int8", l2("IVF_FLAT"), plain("index IVF_FLAT do not support data type: Int8Vector")),
        (
            "lists",
            vec![("index_type", "SCANN"), ("metric_type", "MAX_SIM")],
            plain("index SCANN do not support data type: ArrayOfVector"),
        ),
        (
            "lists",
            vec![("index_type", "BIN_FLAT"), ("metric_type", "L2")],
            plain("index BIN_FLAT do not support data type: FloatVector"),
        ),
        (
            "lists",
            vec![("index_type", "HNSW"), ("metric_type", "HAMMING")],
            format!("array of vector with float element type does not support metric type: HAMMING: {WRAPPED}"),
        ),
        ("title", vec![("index_type", "HNSW")], plain("index HNSW only supports vector data type")),
        ("float", with("HNSW", r#"{"M": 1}"#), range("'M' (1) should be in range [2, 2048]")),
        ("float", with("HNSW", r#"{"M": 2049}"#), range("'M' (2049) should be in range [2, 2048]")),
        (
            "float",
            with("HNSW", r#"{"efConstruction": 0}"#),
            range("'efConstruction' (0) should be in range [1, 2147483647]"),
        ),
        ("float", with("IVF_FLAT", r#"{"nlist": 0}"#), range("'nlist' (0) should be in range [1, 65536]")),
        ("float", with("IVF_FLAT", r#"{"nlist": -1}"#), range("'nlist' (-1) should be in range [1, 65536]")),
        ("float", with("IVF_FLAT", r#"{"nlist": "a"}"#), plain("invalid integer value, key: 'nlist', value: 'a'")),
        ("float", with("IVF_FLAT", r#"{"nlist": 1.5}"#), plain("wrong data type in json, key: 'nlist', value: '1.5'")),
        (
            "float",
            with("IVF_FLAT", r#"{"nlist": 99999999999999999999}"#),
            plain("wrong data type in json, key: 'nlist', value: '1e+20'"),
        ),
        (
            "float",
            with("IVF_FLAT", r#"{"nlist": "99999999999999999999"}"#),
            plain("integer value out of range, key: 'nlist', value: '99999999999999999999'"),
        ),
        (
            "float",
            with("IVF_PQ", r#"{"m": 3}"#),
            plain(
                "The dimension of a vector (dim) should be a multiple of the number of subquantizers (m). \
                 Dimension: 8, m: 3",
            ),
        ),
        ("float", with("HNSW", r#"{"dim": 16}"#), plain("dimension mismatch, dimension in schema: 8, dimension: 16")),
        (
            "float",
            with("DISKANN", r#"{"mmap.enabled": true}"#),
            twice("invalid mmap type params: index type DISKANN does not support mmap"),
        ),
        (
            "float",
            with("HNSW", r#"{"mmap.enabled": "maybe"}"#),
            twice("invalid mmap type params: invalid mmap.enabled value: maybe, expected: true, false"),
        ),
        (
            "sparse",
            vec![("index_type", "SPARSE_WAND"), ("metric_type", "IP"), ("drop_ratio_build", "1")],
            range("'drop_ratio_build' (1.000000) should be in range [0.000000, 1.000000)"),
        ),
        (
            "sparse",
            vec![("index_type", "SPARSE_WAND"), ("metric_type", "IP"), ("drop_ratio_build", "x")],
            plain("invalid float value, key: 'drop_ratio_build', value: 'x'"),
        ),
        (
            "sparse",
            vec![("index_type", "SPARSE_WAND"), ("metric_type", "IP"), ("inverted_index_algo", "X")],
            plain(
                "sparse inverted index algo X not found or not supported, \
                 supported: [TAAT_NAIVE DAAT_WAND DAAT_MAXSCORE]",
            ),
        ),
        ("title", vec![("index_type", "RTREE")], plain("RTREE index can only be built on geometry field, got VarChar")),
        ("count", vec![("index_type", "TRIE")], plain("TRIE are only supported on varchar field")),
        (
            "flag",
            vec![("index_type", "STL_SORT")],
            plain("STL_SORT are only supported on numeric, varchar or timestamptz field, got Bool"),
        ),
        ("id", vec![("index_type", "BITMAP")], plain("create bitmap index on primary key not supported")),
        (
            "weight",
            vec![("index_type", "BITMAP")],
            plain("bitmap index are only supported on bool, int, string and array field"),
        ),
        (
            "weights",
            vec![("index_type", "BITMAP")],
            plain("bitmap index are only supported on bool, int, string for array field"),
        ),
        ("place", vec![("index_type", "INVERTED")], plain("INVERTED are not supported on Geometry field")),
        ("count", vec![("index_type", "NGRAM")], plain("ngram index can only be created on VARCHAR or JSON field")),
        (
            "title",
            vec![("index_type", "NGRAM"), ("min_gram", "3"), ("max_gram", "2")],
            plain("invalid min_gram or max_gram value for Ngram index, min_gram: 3, max_gram: 2"),
        ),
        (
            "title",
            vec![("index_type", "NGRAM"), ("min_gram", "x"), ("max_gram", "2")],
            plain("min_gram for Ngram index must be an integer, got: x"),
        ),
        (
            "doc",
            vec![("index_type", "INVERTED"), ("json_cast_type", "TEXT")],
            plain("json_cast_type TEXT is not supported"),
        ),
        (
            "doc",
            vec![("json_cast_type", "BOOL"), ("json_cast_function", "STRING_TO_DOUBLE")],
            plain("json_cast_function STRING_TO_DOUBLE is not supported for json_cast_type BOOL"),
        ),
        (
            "doc",
            vec![("json_cast_type", "DOUBLE"), ("json_cast_function", "X")],
            plain("json_cast_function X is not supported"),
        ),
        (
            "doc",
            vec![("index_type", "NGRAM"), ("json_cast_type", "DOUBLE")],
            plain("JSON field with ngram index only supports VARCHAR cast type, got: DOUBLE"),
        ),
        (
            "count",
            vec![("warmup", "never")],
            twice("invalid warmup params: invalid warmup policy: never, must be 'disable' or 'sync'"),
        ),
    ];
    for (field, extra, text) in table {
        let rejection = ask(field, &extra).unwrap_err();
        assert_eq!((rejection.code(), rejection.reason()), (1100, text), "{field} {extra:?}");
    }
    for (field, index, text) in [
        ("title", "NGRAM", "Ngram index must specify both min_gram and max_gram: missing parameter"),
        ("doc", "NGRAM", "JSON field with ngram index must specify json_cast_type: missing parameter"),
        ("doc", "INVERTED", "json index must specify cast type: missing parameter[missing_param=json_cast_type]"),
        ("doc", "AUTOINDEX", "json index must specify cast type: missing parameter[missing_param=json_cast_type]"),
    ] {
        let missing = ask(field, &[("index_type", index)]).unwrap_err();
        assert_eq!((missing.code(), missing.reason().as_str()), (1101, text));
    }
    let broken = ask("float", &[("params", "{")]).unwrap_err();
    assert!(broken.reason().starts_with("unmarshal params failed, "));
    let mut without_dynamic = schema();
    without_dynamic.fields.retain(|field| !field.is_dynamic);
    let nowhere = named_field(&without_dynamic, "nowhere").unwrap_err().reason();
    assert_eq!(nowhere, "cannot create index on non-exist field: nowhere: invalid parameter");
}

#[test]
fn the_servers_own_fields_take_no_index() {
    let mut stored = schema();
    stored.fields.push(FieldSchema { field_id: 0, name: "RowID".into(), ..FieldSchema::default() });
    assert_eq!(named_field(&stored, "RowID").unwrap().name, "$meta");
    stored.fields.retain(|field| !field.is_dynamic);
    let refused = named_field(&stored, "RowID").unwrap_err().reason();
    assert_eq!(refused, "cannot create index on non-exist field: RowID: invalid parameter");
}
