//! The keys about indexes: those that the server chooses, the parameters of builds, and their versions.

use serde_json::{Map, Value};

use super::convert::default_of;
use super::{Form, Key, Lookup, diskann};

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
    Key::same("autoIndex.enable", "false", "index.auto_always"),
    Key::same("autoIndex.params.build", AUTO_FLOAT, "index.auto_float"),
    Key::same("autoIndex.params.int8.build", AUTO_INT8, "index.auto_int8"),
    Key::same("autoIndex.params.binary.build", AUTO_BINARY, "index.auto_binary"),
    Key::same("autoIndex.params.sparse.build", AUTO_SPARSE, "index.auto_sparse"),
    Key::same("autoIndex.params.deduplicate.build", AUTO_DEDUPLICATE, "index.auto_deduplicate"),
    Key::same("scalarAutoIndex.enable", "false", "index.auto_scalar_always"),
    Key::taken("scalarAutoIndex.params.build", AUTO_SCALAR, "index.auto_scalar", Form::Computed(scalar_types)),
    Key::same("scalarAutoIndex.params.bitmapCardinalityLimit", "100", "index.bitmap_cardinality_limit"),
    Key::same("dataCoord.index.hybridIndex.lowCardinalityIndexType", "BITMAP", "index.hybrid_low_type"),
    Key::same("dataCoord.index.hybridIndex.highCardinalityIndexType", "STL_SORT", "index.hybrid_high_type"),
    Key::same("indexCoord.segment.minSegmentNumRowsToEnableIndex", "1024", "index.min_segment_rows"),
    Key::same("common.materializedView.enabled", "true", "index.materialized_view"),
    Key::same("dataCoord.autoUpgradeSegmentIndex", "false", "index.auto_upgrade"),
    Key::same("dataCoord.targetVecIndexVersion", "-1", "index.vector_version"),
    Key::same("dataCoord.forceRebuildSegmentIndex", "false", "index.rebuild_vectors"),
    Key::same("dataCoord.targetScalarIndexVersion", "-1", "index.scalar_version"),
    Key::same("dataCoord.forceRebuildScalarSegmentIndex", "false", "index.rebuild_scalars"),
    Key::same("knowhere.enable", "true", "index.use_engine_params"),
    Key::same("knowhere.*", "", "index.engine_params"),
    Key::same("common.DiskIndex.MaxDegree", "56", "index.diskann.max_degree"),
    Key::same("common.DiskIndex.SearchListSize", "100", "index.diskann.search_list_size"),
    Key::taken(
        "common.DiskIndex.PQCodeBudgetGBRatio",
        "0.125",
        "index.diskann.pq_code_ratio",
        Form::Computed(diskann::pq_code_ratio),
    ),
    Key::taken(
        "common.DiskIndex.BuildNumThreadsRatio",
        "1",
        "index.diskann.build_threads_ratio",
        Form::Computed(diskann::build_threads_ratio),
    ),
    Key::taken(
        "common.DiskIndex.SearchCacheBudgetGBRatio",
        "0.1",
        "index.diskann.search_cache_ratio",
        Form::Computed(diskann::search_cache_ratio),
    ),
    Key::taken("autoIndex.params.extra", "", "index.diskann.search_cache_ratio", Form::Computed(diskann::extra)),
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

/// Milvus ignores names that it does not know, such as those of its older versions.
fn scalar_types(value: &str, _: &Lookup<'_>) -> Result<Option<String>, String> {
    if value.is_empty() {
        return Ok(None);
    }
    let mut types: Map<String, Value> = serde_json::from_str(value).map_err(|_| "not an object in JSON".to_owned())?;
    types.retain(|name, _| default_of("index.auto_scalar").get(name).is_some());
    Ok(Some(Value::Object(types).to_string()))
}
