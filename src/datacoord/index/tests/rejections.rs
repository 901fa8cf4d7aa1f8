//! Invalid index requests, and the Milvus error messages that they produce.

use super::*;

/// A field, the requested parameters, and the text of the error.
type InvalidCase = (&'static str, Vec<(&'static str, &'static str)>, String);

#[test]
fn invalid_requests_get_milvus_error_messages() {
    const WRAPPED: &str = "invalid parameter[expected=valid index params][actual=invalid index params]";
    let plain = |text: &str| format!("{text}: invalid parameter");
    let l2 = |index| vec![("index_type", index), ("metric_type", "L2")];
    let with = |index, params| vec![("index_type", index), ("metric_type", "L2"), ("params", params)];
    let range = |what: &str| plain(&format!("Out of range in json: param {what}"));
    let twice = |text: &str| plain(&plain(text));
    let table: Vec<InvalidCase> = vec![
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
        ("float", l2("BIN_FLAT"), plain("data type FloatVector can't build with this index BIN_FLAT")),
        ("float", l2("INVERTED"), plain("data type FloatVector can't build with this index INVERTED")),
        ("int8", l2("IVF_FLAT"), plain("data type Int8Vector can't build with this index IVF_FLAT")),
        (
            "lists",
            vec![("index_type", "SCANN"), ("metric_type", "MAX_SIM")],
            plain("data type ArrayOfVector can't build with this index SCANN"),
        ),
        (
            "lists",
            vec![("index_type", "BIN_FLAT"), ("metric_type", "L2")],
            plain("data type ArrayOfVector can't build with this index BIN_FLAT"),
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
            range("'drop_ratio_build' (1.0) should be in range [0.000000, 1.000000)"),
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
        let rejection = spec_for(field, &extra).unwrap_err();
        assert_eq!((rejection.code(), rejection.reason()), (1100, text), "{field} {extra:?}");
    }
    for (field, index, text) in [
        ("title", "NGRAM", "Ngram index must specify both min_gram and max_gram: missing parameter"),
        ("doc", "NGRAM", "JSON field with ngram index must specify json_cast_type: missing parameter"),
        ("doc", "INVERTED", "json index must specify cast type: missing parameter[missing_param=json_cast_type]"),
        ("doc", "AUTOINDEX", "json index must specify cast type: missing parameter[missing_param=json_cast_type]"),
    ] {
        let missing = spec_for(field, &[("index_type", index)]).unwrap_err();
        assert_eq!((missing.code(), missing.reason().as_str()), (1101, text));
    }
    let broken = spec_for("float", &[("params", "{")]).unwrap_err();
    assert!(broken.reason().starts_with("unmarshal params failed, "));
    let mut without_dynamic = schema();
    without_dynamic.fields.retain(|field| !field.is_dynamic);
    let nowhere = find_field(&without_dynamic, "nowhere").unwrap_err().reason();
    assert_eq!(nowhere, "cannot create index on non-exist field: nowhere: invalid parameter");
}

#[test]
fn system_fields_cannot_be_indexed() {
    let mut stored = schema();
    stored.fields.push(FieldSchema { field_id: 0, name: "RowID".into(), ..FieldSchema::default() });
    assert_eq!(find_field(&stored, "RowID").unwrap().name, "$meta");
    stored.fields.retain(|field| !field.is_dynamic);
    let refused = find_field(&stored, "RowID").unwrap_err().reason();
    assert_eq!(refused, "cannot create index on non-exist field: RowID: invalid parameter");
}
