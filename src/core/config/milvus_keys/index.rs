//! Maps Milvus' index keys to Roost settings: AUTOINDEX choices, build parameters and engine versions.

use serde_json::{Map, Value};

use super::convert::default_value;
use super::{Format, Key, KeyLookup, diskann};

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

pub(super) const KEYS: &[Key] = &[
    Key::as_is("autoIndex.enable", "false", "index.auto_always"),
    Key::as_is("autoIndex.params.build", AUTO_FLOAT, "index.auto_float"),
    Key::as_is("autoIndex.params.int8.build", AUTO_INT8, "index.auto_int8"),
    Key::as_is("autoIndex.params.binary.build", AUTO_BINARY, "index.auto_binary"),
    Key::as_is("autoIndex.params.sparse.build", AUTO_SPARSE, "index.auto_sparse"),
    Key::as_is("autoIndex.params.deduplicate.build", AUTO_DEDUPLICATE, "index.auto_deduplicate"),
    Key::as_is("scalarAutoIndex.enable", "false", "index.auto_scalar_always"),
    Key::mapped("scalarAutoIndex.params.build", AUTO_SCALAR, "index.auto_scalar", Format::Custom(scalar_types)),
    Key::as_is("scalarAutoIndex.params.bitmapCardinalityLimit", "100", "index.bitmap_cardinality_limit"),
    Key::as_is("dataCoord.index.hybridIndex.lowCardinalityIndexType", "BITMAP", "index.hybrid_low_type"),
    Key::as_is("dataCoord.index.hybridIndex.highCardinalityIndexType", "STL_SORT", "index.hybrid_high_type"),
    Key::as_is("indexCoord.segment.minSegmentNumRowsToEnableIndex", "1024", "index.min_segment_rows"),
    Key::as_is("common.materializedView.enabled", "true", "index.materialized_view"),
    Key::as_is("dataCoord.autoUpgradeSegmentIndex", "false", "index.auto_upgrade"),
    Key::as_is("dataCoord.targetVecIndexVersion", "-1", "index.vector_version"),
    Key::as_is("dataCoord.forceRebuildSegmentIndex", "false", "index.rebuild_vectors"),
    Key::as_is("dataCoord.targetScalarIndexVersion", "-1", "index.scalar_version"),
    Key::as_is("dataCoord.forceRebuildScalarSegmentIndex", "false", "index.rebuild_scalars"),
    Key::as_is("knowhere.enable", "true", "index.use_engine_params"),
    Key::as_is("knowhere.*", "", "index.engine_params"),
    Key::as_is("common.DiskIndex.MaxDegree", "56", "index.diskann.max_degree"),
    Key::as_is("common.DiskIndex.SearchListSize", "100", "index.diskann.search_list_size"),
    Key::mapped(
        "common.DiskIndex.PQCodeBudgetGBRatio",
        "0.125",
        "index.diskann.pq_code_ratio",
        Format::Custom(diskann::pq_code_ratio),
    ),
    Key::mapped(
        "common.DiskIndex.BuildNumThreadsRatio",
        "1",
        "index.diskann.build_threads_ratio",
        Format::Custom(diskann::build_threads_ratio),
    ),
    Key::mapped(
        "common.DiskIndex.SearchCacheBudgetGBRatio",
        "0.1",
        "index.diskann.search_cache_ratio",
        Format::Custom(diskann::search_cache_ratio),
    ),
    Key::mapped("autoIndex.params.extra", "", "index.diskann.search_cache_ratio", Format::Custom(diskann::extra)),
    Key::for_nodes("common.DiskIndex.LoadNumThreadRatio", "8"),
    Key::for_nodes("common.DiskIndex.BeamWidthRatio", "4"),
    Key::for_nodes("autoIndex.optimize", "true"),
    Key::for_nodes("autoIndex.resultLimitCheck", "true"),
    Key::for_nodes("autoIndex.type", ""),
    Key::for_nodes("autoIndex.params.prepare", ""),
    Key::for_nodes("autoIndex.params.load", ""),
    Key::for_nodes("autoindex.params.search", ""),
    Key::for_nodes("autoindex.params.tuning.*", ""),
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
