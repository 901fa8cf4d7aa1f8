//! Index requests that Milvus 3.0 handles differently from 2.6.

use super::*;

fn spec_for_v3(settings: &IndexConfig, field: &str, extra: &[(&str, &str)]) -> Result<IndexSpec, Rejection> {
    let schema = schema();
    build_spec(settings, &schema, find_field(&schema, field)?, field, &pairs(extra), true)
}

fn value<'s>(spec: &'s IndexSpec, key: &str) -> &'s str {
    index_params(spec).into_iter().find(|(known, _)| *known == key).unwrap().1
}

type Params<'a> = &'a [(&'a str, &'a str)];

const SPARSE: [(&str, &str); 2] = [("index_type", "SPARSE_INVERTED_INDEX"), ("metric_type", "IP")];

#[test]
fn new_kinds_are_valid_only_for_3_0() {
    let requests: [(&str, &[(&str, &str)]); 6] = [
        ("float", &[("index_type", "FAISS"), ("metric_type", "L2"), ("faiss_index_name", "IVF8,Flat")]),
        ("half", &[("index_type", "IVF_RABITQ_FASTSCAN"), ("metric_type", "IP")]),
        ("sparse", &[SPARSE[0], SPARSE[1], ("inverted_index_algo", "BLOCK_MAX_WAND")]),
        ("doc", &[("index_type", "STL_SORT"), ("json_cast_type", "double")]),
        ("doc", &[("index_type", "BITMAP"), ("json_cast_type", "BOOL")]),
        ("scores", &[]),
    ];
    for (field, extra) in requests {
        assert!(spec_for(field, extra).is_err(), "{field} {extra:?}");
        spec_for_v3(&IndexConfig::default(), field, extra).unwrap();
    }
    assert_eq!(value(&spec_for_v3(&IndexConfig::default(), "scores", &[]).unwrap(), "metric_type"), "BM25");
}

#[test]
fn parameters_of_new_index_types_are_checked() {
    let long = "x".repeat(100 << 10);
    let requests: [(&str, Params<'_>, &str); 7] = [
        ("float", &[("index_type", "FAISS"), ("metric_type", "L2")], "faiss_index_name"),
        ("float", &[("index_type", "SVS_VAMANA"), ("metric_type", "L2")], "invalid index type"),
        ("float", &[("index_type", "IVF_RABITQ"), ("metric_type", "L2"), ("rbq_bits", "10")], "rbq_bits"),
        ("float", &[("index_type", "FLAT"), ("note", &long)], "size exceeds limit"),
        ("sparse", &[SPARSE[0], SPARSE[1], ("quant_type", "u16")], "must be 'fp16' or 'fp32'"),
        ("doc", &[("index_type", "BITMAP"), ("json_cast_type", "DOUBLE")], "not supported for BITMAP"),
        ("lists", &[("index_type", "HNSW"), ("metric_type", "MAX_SIM_HAMMING")], "float element type"),
    ];
    for (field, extra, fault) in requests {
        let reason = spec_for_v3(&IndexConfig::default(), field, extra).unwrap_err().reason();
        assert!(reason.contains(fault), "{fault}: {reason}");
    }
    let with_svs = IndexConfig { svs: true, ..IndexConfig::default() };
    spec_for_v3(&with_svs, "float", &[("index_type", "SVS_VAMANA"), ("metric_type", "L2")]).unwrap();
}

#[test]
fn a_hybrid_index_is_chosen_only_for_the_json_values_that_it_can_hold() {
    let mut settings = IndexConfig::default();
    settings.auto_scalar.json = "HYBRID".into();
    for (cast, chosen) in [("VARCHAR", "HYBRID"), ("JSON", "INVERTED"), ("ARRAY_DOUBLE", "INVERTED")] {
        assert_eq!(value(&spec_for_v3(&settings, "doc", &[("json_cast_type", cast)]).unwrap(), "index_type"), chosen);
    }
}
