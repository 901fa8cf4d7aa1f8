//! The rules of each vector index type, and the settings of AUTOINDEX.

use std::collections::BTreeMap;

use roost_config::BuildParams;

use super::*;
use crate::index_problems;

/// Builds the index spec for a float vector field of this dimension.
fn index(settings: &IndexConfig, dim: &str, index_type: &str, params: &str) -> Result<IndexSpec, Rejection> {
    let mut schema = schema();
    schema.fields[1].type_params = pairs(&[("dim", dim)]);
    let extra = pairs(&[("index_type", index_type), ("metric_type", "L2"), ("params", params)]);
    build_spec(settings, &schema, &schema.fields[1], "float", &extra, false)
}

fn build_params(entries: &[(&str, &str)]) -> BuildParams {
    BuildParams(entries.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
}

#[test]
fn what_the_engine_would_refuse_is_refused() {
    for (dim, index_type, params, reason) in [
        ("100", "HNSW_PQ", "{}", "Dimension: 100, m: 32"),
        ("7", "HNSW_PRQ", "{}", "Dimension: 7, m: 2"),
        ("7", "SCANN", "{}", "Dimension:7, sub_dim:2"),
        ("8", "SCANN", r#"{"sub_dim": 0}"#, "'sub_dim' (0) should be in range [1, 65536]"),
        ("8", "SCANN", r#"{"with_raw_data": "yes"}"#, "param 'with_raw_data' (\"yes\") should be a boolean"),
        ("8", "HNSW_SQ", r#"{"sq_type": "SQ4"}"#, "invalid scalar quantizer type"),
        ("8", "IVF_SQ8", r#"{"sq_type": "SQ4U"}"#, "invalid sq_type : SQ4U, optional types are [sq4, sq6, sq8]"),
        ("8", "HNSW_SQ", r#"{"refine_type": "x"}"#, "optional types are [sq4u, sq6, sq8, fp16, bf16, fp32, flat]"),
        ("8", "IVF_RABITQ", r#"{"refine_type": "sq4u"}"#, "invalid refine type : sq4u"),
        ("8", "IVF_PQ", r#"{"m": 4, "refine_type": ""}"#, "invalid refine type"),
        ("8", "IVF_PQ", "{}", "param 'm' not exist in json"),
        ("8", "IVF_PQ", r#"{"m": 0}"#, "'m' (0) should be in range"),
        ("8", "HNSW", r#"{"refine": true}"#, "refine is not supported for this index"),
        ("8", "HNSW", r#"{"refine_type": "fp16"}"#, "refine is not supported for this index"),
        ("8", "HNSW", r#"{"ef": "many"}"#, "invalid integer value, key: 'ef', value: 'many'"),
        ("8", "HNSW", r#"{"efConstruction": "2147483648"}"#, "integer value out of range"),
        ("8", "FLAT", r#"{"num_build_thread": 0}"#, "'num_build_thread' (0)"),
        ("8", "IVF_SQ_CC", r#"{"code_size": 5}"#, "code size value should be in 4, 6, 8 and 16"),
        ("8", "IVF_FLAT_CC", r#"{"ssize": 31}"#, "'ssize' (31)"),
        ("8", "DISKANN", r#"{"pq_code_budget_gb": "x"}"#, "invalid float value"),
        ("8", "DISKANN", r#"{"pq_code_budget_gb": "0x10"}"#, "invalid float value"),
        ("8", "DISKANN", r#"{"pq_code_budget_gb": "1e-50"}"#, "float value out of range"),
        ("8", "DISKANN", r#"{"search_cache_budget_gb": -1}"#, "'search_cache_budget_gb' (-1.0)"),
        ("8", "DISKANN", r#"{"accelerate_build": 1}"#, "should be a boolean"),
        ("8", "AISAQ", r#"{"max_degree": 513}"#, "'max_degree' (513)"),
        ("8", "AISAQ", r#"{"inline_pq": 57}"#, "inline_pq must not be larger than max_degree"),
        ("8", "AISAQ", r#"{"disk_pq_dims": 9}"#, "disk_pq_dims must be from 0"),
    ] {
        let refusal = index(&IndexConfig::default(), dim, index_type, params).unwrap_err();
        assert_eq!(refusal.code(), 1100);
        assert!(refusal.reason().contains(reason), "{index_type} {params}: {refusal}");
    }
    for (field, extra, reason) in [
        ("binary", [("index_type", "HNSW"), ("metric_type", "SUBSTRUCTURE"), ("M", "8")], "[HAMMING JACCARD]"),
        (
            "binary",
            [("index_type", "MINHASH_LSH"), ("metric_type", "MHJACCARD"), ("mh_element_bit_width", "9")],
            "of 8",
        ),
        ("binary", [("index_type", "MINHASH_LSH"), ("metric_type", "MHJACCARD"), ("mmap.enabled", "true")], "mmap"),
        ("lists", [("index_type", "IVF_FLAT"), ("metric_type", "MAX_SIM_HAMMING"), ("nlist", "8")], "[L2 IP COSINE]"),
        ("scores", [("index_type", "SPARSE_WAND"), ("metric_type", "BM25"), ("bm25_avgdl", "-1")], "bm25_avgdl"),
    ] {
        assert!(spec_for(field, &extra).unwrap_err().reason().contains(reason), "{extra:?}");
    }
}

#[test]
fn what_the_engine_accepts_is_accepted() {
    for (dim, index_type, params) in [
        ("64", "HNSW_PQ", r#"{"refine": "True", "refine_type": "SQ4U"}"#),
        ("100", "HNSW_PQ", r#"{"m": 4}"#),
        ("7", "SCANN", r#"{"sub_dim": 7}"#),
        ("8", "HNSW", r#"{"refine": false, "ef": 0, "nlist": "of another type", "m": 3}"#),
        ("8", "IVF_SQ8", r#"{"sq_type": "Sq6", "nlist": " 8"}"#),
        ("8", "IVF_SQ_CC", r#"{"code_size": 16}"#),
        ("8", "AISAQ", r#"{"inline_pq": 56, "rearrange": true}"#),
    ] {
        index(&IndexConfig::default(), dim, index_type, params).unwrap();
    }
    let aisaq = index(&IndexConfig::default(), "8", "AISAQ", "{}").unwrap();
    let defaults = [("max_degree", "56"), ("metric_type", "L2"), ("pq_code_budget_gb_ratio", "0.125")];
    assert_eq!(
        index_params(&aisaq),
        [&[("index_type", "AISAQ")], &defaults[..], &[("search_list_size", "100")]].concat()
    );
}

#[test]
fn gpu_types_need_the_setting() {
    let gpu = IndexConfig { gpu: true, ..IndexConfig::default() };
    for index_type in ["GPU_CAGRA", "GPU_IVF_FLAT", "GPU_IVF_PQ", "GPU_BRUTE_FORCE"] {
        index(&gpu, "7", index_type, "{}").unwrap();
        assert!(
            index(&IndexConfig::default(), "7", index_type, "{}").unwrap_err().reason().contains("invalid index type")
        );
    }
    assert!(index(&gpu, "8", "GPU_IVF_PQ", r#"{"nbits": 9}"#).unwrap_err().reason().contains("[4, 8]"));
}

#[test]
fn vectors_of_16_bits_are_refined_in_their_own_format() {
    let mut settings = IndexConfig::default();
    let refined = |settings: &IndexConfig, vector| {
        crate::index::automatic::vector_params(settings, vector, None)["refine_type"].clone()
    };
    assert_eq!(refined(&settings, DataType::Float16Vector), "FP16");
    assert_eq!(refined(&settings, DataType::BFloat16Vector), "BF16");
    settings.auto_float.0.insert("refine_type".into(), "fp32".into());
    assert_eq!(refined(&settings, DataType::Float16Vector), "FP16");
    assert_eq!(refined(&settings, DataType::FloatVector), "fp32");
}

#[test]
fn settings_choose_the_automatic_index() {
    let mut settings =
        IndexConfig { auto_float: build_params(&[("index_type", "IVF_FLAT")]), ..IndexConfig::default() };
    settings.auto_scalar.int = "INVERTED".into();
    assert_eq!(index_problems(&settings), []);
    let schema = schema();
    let chosen =
        |field| build_spec(&settings, &schema, find_field(&schema, field).unwrap(), field, &[], false).unwrap();
    assert_eq!(index_params(&chosen("float")), [("index_type", "IVF_FLAT"), ("metric_type", "COSINE")]);
    assert_eq!(index_params(&chosen("count")), [("index_type", "INVERTED")]);
}

#[test]
fn invalid_index_settings_are_reported() {
    assert_eq!(index_problems(&IndexConfig::default()), []);
    let mut settings = IndexConfig {
        auto_float: build_params(&[("index_type", "GPU_CAGRA")]),
        auto_int8: build_params(&[("index_type", "HNSW"), ("M", "1")]),
        auto_binary: build_params(&[("index_type", "BIN_FLAT"), ("metric_type", "L2")]),
        auto_sparse: build_params(&[]),
        ..IndexConfig::default()
    };
    settings.auto_scalar.float = "BITMAP".into();
    let keys: Vec<String> = index_problems(&settings).into_iter().map(|problem| problem.key).collect();
    let expected = ["auto_float", "auto_int8", "auto_binary", "auto_sparse", "auto_scalar.float"];
    assert_eq!(keys, expected.map(|key| format!("index.{key}")));
}

#[test]
fn an_invalid_diskann_value_falls_back_to_the_setting() {
    for (key, given, used) in [
        ("max_degree", "2", "2"),
        ("max_degree", "1", "56"),
        ("max_degree", "-1", "56"),
        ("search_list_size", "true", "100"),
        ("search_list_size", "null", "100"),
        ("pq_code_budget_gb_ratio", "0.25", "0.25"),
        ("pq_code_budget_gb_ratio", "-0.1", "0.125"),
        ("pq_code_budget_gb_ratio", r#""0.2x""#, "0.125"),
    ] {
        let made = index(&IndexConfig::default(), "8", "DISKANN", &format!(r#"{{"{key}": {given}}}"#)).unwrap();
        assert!(made.index_params.contains(&(key.to_owned(), used.to_owned())), "{key} {given}: {made:?}");
    }
}

#[test]
fn settings_replace_and_complete_what_the_user_asks_for() {
    let param = |settings: &IndexConfig, index_type: &str, key: &str| {
        let params: BTreeMap<_, _> = index(settings, "8", index_type, "{}").unwrap().index_params.into_iter().collect();
        params.get(key).cloned().unwrap_or_default()
    };
    let mut settings = IndexConfig::default();
    settings.diskann.max_degree = 32;
    settings.engine_params.insert("HNSW.build.M".into(), "12".into());
    assert_eq!(param(&settings, "DISKANN", "max_degree"), "32");
    assert_eq!(param(&settings, "HNSW", "M"), "12");
    settings.use_engine_params = false;
    assert_eq!(param(&settings, "HNSW", "M"), "");
    settings.auto_always = true;
    assert_eq!(param(&settings, "HNSW", "index_type"), "HNSW_SQ");
    assert_eq!(param(&settings, "HNSW", "metric_type"), "L2");
}
