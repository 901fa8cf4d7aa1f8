//! Maps Milvus' index keys to Roost settings: AUTOINDEX choices, build parameters and engine versions.

use serde_json::{Map, Value};

use super::convert::default_value;
use super::{Format, KeyLookup, KeySpec, diskann};

const AUTO_FLOAT: &str = concat!(
    r#"{"M": 18, "efConstruction": 240, "index_type": "HNSW_SQ", "sq_type": "SQ4U", "refine": true, "#,
    r#""refine_type": "FP16", "metric_type": "COSINE"}"#
);
const AUTO_INT8: &str = r#"{"M": 18, "efConstruction": 240, "index_type": "HNSW", "metric_type": "COSINE"}"#;
const AUTO_BINARY: &str = r#"{"nlist": 1024, "index_type": "BIN_IVF_FLAT", "metric_type": "HAMMING"}"#;
const AUTO_SPARSE: &str = r#"{"index_type": "SPARSE_INVERTED_INDEX", "metric_type": "IP"}"#;
const AUTO_DEDUPLICATE: &str = r#"{"index_type": "MINHASH_LSH", "metric_type": "MHJACCARD"}"#;
const AUTO_SCALAR: &str = concat!(
    r#"{"int": "HYBRID", "varchar": "HYBRID", "bool": "BITMAP", "float": "HYBRID", "json": "INVERTED", "#,
    r#""geometry": "RTREE", "timestamptz": "STL_SORT"}"#
);

pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::as_is("autoIndex.enable", "false", "index.auto_always"),
    KeySpec::as_is("autoIndex.params.build", AUTO_FLOAT, "index.auto_float"),
    KeySpec::as_is("autoIndex.params.int8.build", AUTO_INT8, "index.auto_int8"),
    KeySpec::as_is("autoIndex.params.binary.build", AUTO_BINARY, "index.auto_binary"),
    KeySpec::as_is("autoIndex.params.sparse.build", AUTO_SPARSE, "index.auto_sparse"),
    KeySpec::as_is("autoIndex.params.deduplicate.build", AUTO_DEDUPLICATE, "index.auto_deduplicate"),
    KeySpec::as_is("scalarAutoIndex.enable", "false", "index.auto_scalar_always"),
    KeySpec::mapped("scalarAutoIndex.params.build", AUTO_SCALAR, "index.auto_scalar", Format::Custom(scalar_types)),
    KeySpec::as_is("scalarAutoIndex.params.bitmapCardinalityLimit", "100", "index.bitmap_cardinality_limit"),
    KeySpec::as_is("dataCoord.index.hybridIndex.lowCardinalityIndexType", "BITMAP", "index.hybrid_low_type"),
    KeySpec::as_is("dataCoord.index.hybridIndex.highCardinalityIndexType", "STL_SORT", "index.hybrid_high_type"),
    KeySpec::as_is("indexCoord.segment.minSegmentNumRowsToEnableIndex", "1024", "index.min_segment_rows"),
    KeySpec::as_is("common.materializedView.enabled", "true", "index.materialized_view"),
    KeySpec::as_is("dataCoord.autoUpgradeSegmentIndex", "false", "index.auto_upgrade"),
    KeySpec::as_is("dataCoord.targetVecIndexVersion", "-1", "index.vector_version"),
    KeySpec::as_is("dataCoord.forceRebuildSegmentIndex", "false", "index.rebuild_vectors"),
    KeySpec::as_is("dataCoord.targetScalarIndexVersion", "-1", "index.scalar_version"),
    KeySpec::as_is("dataCoord.forceRebuildScalarSegmentIndex", "false", "index.rebuild_scalars"),
    KeySpec::as_is("knowhere.enable", "true", "index.use_engine_params"),
    KeySpec::as_is("knowhere.*", "", "index.engine_params"),
    KeySpec::as_is("common.DiskIndex.MaxDegree", "56", "index.diskann.max_degree"),
    KeySpec::as_is("common.DiskIndex.SearchListSize", "100", "index.diskann.search_list_size"),
    KeySpec::mapped(
        "common.DiskIndex.PQCodeBudgetGBRatio",
        "0.125",
        "index.diskann.pq_code_ratio",
        Format::Custom(diskann::pq_code_ratio),
    ),
    KeySpec::mapped(
        "common.DiskIndex.BuildNumThreadsRatio",
        "1",
        "index.diskann.build_threads_ratio",
        Format::Custom(diskann::build_threads_ratio),
    ),
    KeySpec::mapped(
        "common.DiskIndex.SearchCacheBudgetGBRatio",
        "0.1",
        "index.diskann.search_cache_ratio",
        Format::Custom(diskann::search_cache_ratio),
    ),
    KeySpec::mapped("autoIndex.params.extra", "", "index.diskann.search_cache_ratio", Format::Custom(diskann::extra)),
];

/// Drops unknown field types, such as those from older Milvus versions, because Milvus ignores them too.
fn scalar_types(value: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    if value.is_empty() {
        return Ok(None);
    }
    let mut types: Map<String, Value> = serde_json::from_str(value).map_err(|_| "not an object in JSON".to_owned())?;
    types.retain(|name, _| default_value("index.auto_scalar").get(name).is_some());
    Ok(Some(Value::Object(types).to_string()))
}
