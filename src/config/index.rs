//! The `index` section: AUTOINDEX choices for clients that connect to Roost directly, and index build parameters.
//! Milvus proxies use their own `autoIndex.params.*` and `scalarAutoIndex.params.*`, which should match.

use std::collections::BTreeMap;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::validate::ErrorList;

/// Defaults for Knowhere, Milvus' vector index engine, copied from the `knowhere` section of the stock milvus.yaml.
const ENGINE_PARAMS: [(&str, &str); 9] = [
    ("AISAQ.build.max_degree", "56"),
    ("AISAQ.build.pq_code_budget_gb_ratio", "0.125"),
    ("AISAQ.build.search_list_size", "100"),
    ("AISAQ.search.beam_width_ratio", "4"),
    ("DISKANN.build.max_degree", "56"),
    ("DISKANN.build.pq_code_budget_gb_ratio", "0.125"),
    ("DISKANN.build.search_cache_budget_gb_ratio", "0.1"),
    ("DISKANN.build.search_list_size", "100"),
    ("DISKANN.search.beam_width_ratio", "4"),
];

/// Index settings. DataCoord validates them, because it knows the rules of each index type.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct IndexConfig {
    /// autoIndex.params.build.
    pub auto_float: BuildParams,
    /// autoIndex.params.int8.build.
    pub auto_int8: BuildParams,
    /// autoIndex.params.binary.build.
    pub auto_binary: BuildParams,
    /// autoIndex.params.sparse.build.
    pub auto_sparse: BuildParams,
    /// autoIndex.params.deduplicate.build.
    pub auto_deduplicate: BuildParams,
    /// scalarAutoIndex.params.build.
    pub auto_scalar: ScalarIndexTypes,
    /// scalarAutoIndex.params.bitmapCardinalityLimit.
    pub bitmap_cardinality_limit: u32,
    /// Whether the Milvus nodes run the GPU build. This must be configured because they do not report it.
    pub gpu: bool,
    /// Whether the nodes run a Milvus 3.0 build with Intel's Scalable Vector Search. They do not report it either.
    pub svs: bool,
    /// Applies AUTOINDEX to vector fields even if the user specifies an index type.
    pub auto_always: bool,
    /// Like `auto_always`, for scalar fields.
    pub auto_scalar_always: bool,
    /// The index types that a HYBRID index uses up to the cardinality limit (low) and above it (high).
    pub hybrid_low_type: String,
    pub hybrid_high_type: String,
    /// Segments below this size are not indexed (indexCoord.segment.minSegmentNumRowsToEnableIndex).
    pub min_segment_rows: u32,
    /// Passes the partition key to builds of graph-based vector indexes.
    pub materialized_view: bool,
    /// Rewrites segments whose indexes have an older version than the query nodes.
    pub auto_upgrade: bool,
    /// Minimum engine version of new vector indexes. If negative, the query nodes' version is used.
    pub vector_version: i32,
    /// Builds exactly `vector_version`, and rewrites segments whose indexes have another version.
    pub rebuild_vectors: bool,
    /// Like `vector_version` and `rebuild_vectors`, for scalar indexes.
    pub scalar_version: i32,
    pub rebuild_scalars: bool,
    /// Whether indexes get the parameters of [`IndexConfig::engine_defaults`].
    pub use_engine_params: bool,
    /// Knowhere parameters, keyed by `<index type>.<stage>.<parameter>`. Roost uses only the `build` stage.
    pub engine_params: BTreeMap<String, String>,
    pub diskann: DiskAnnConfig,
}

/// Default parameters of a new DISKANN index.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DiskAnnConfig {
    pub max_degree: u32,
    pub search_list_size: u32,
    pub pq_code_ratio: f64,
    pub build_threads_ratio: f64,
    /// Applies to every build, overriding the index's own parameters.
    pub search_cache_ratio: f64,
}

/// The AUTOINDEX type for each scalar field type. An array field uses the entry of its element type.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ScalarIndexTypes {
    pub int: String,
    pub float: String,
    pub varchar: String,
    pub bool: String,
    pub json: String,
    pub geometry: String,
    pub timestamptz: String,
}

/// Index build parameters, written as a YAML mapping or, as in milvus.yaml, as a JSON string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildParams(pub BTreeMap<String, String>);

impl Default for IndexConfig {
    /// Milvus' defaults.
    fn default() -> Self {
        let graph = [("M", "18"), ("efConstruction", "240")];
        let quantized = [("sq_type", "SQ4U"), ("refine", "true"), ("refine_type", "FP16")];
        Self {
            auto_float: BuildParams::new("HNSW_SQ", "COSINE", &[graph.as_slice(), &quantized].concat()),
            auto_int8: BuildParams::new("HNSW", "COSINE", &graph),
            auto_binary: BuildParams::new("BIN_IVF_FLAT", "HAMMING", &[("nlist", "1024")]),
            auto_sparse: BuildParams::new("SPARSE_INVERTED_INDEX", "IP", &[]),
            auto_deduplicate: BuildParams::new("MINHASH_LSH", "MHJACCARD", &[]),
            auto_scalar: ScalarIndexTypes::default(),
            bitmap_cardinality_limit: 100,
            gpu: false,
            svs: false,
            auto_always: false,
            auto_scalar_always: false,
            hybrid_low_type: "BITMAP".to_owned(),
            hybrid_high_type: "STL_SORT".to_owned(),
            min_segment_rows: 1024,
            materialized_view: true,
            auto_upgrade: false,
            vector_version: -1,
            rebuild_vectors: false,
            scalar_version: -1,
            rebuild_scalars: false,
            use_engine_params: true,
            engine_params: ENGINE_PARAMS.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            diskann: DiskAnnConfig::default(),
        }
    }
}

impl IndexConfig {
    /// Returns the default Knowhere build parameters for an index type.
    pub fn engine_defaults(&self, index_type: &str) -> BTreeMap<&str, &str> {
        let prefix = format!("{index_type}.build.");
        let params = self.engine_params.iter().filter(|_| self.use_engine_params);
        params.filter_map(|(key, value)| Some((key.strip_prefix(&prefix)?, value.as_str()))).collect()
    }

    /// Rules of specific index types are not checked here.
    pub(super) fn check(&self, errors: &mut ErrorList) {
        errors.check_range("index.diskann.pq_code_ratio", self.diskann.pq_code_ratio, 0.0..=1.0);
        errors.check_range("index.diskann.search_cache_ratio", self.diskann.search_cache_ratio, 0.0..=1.0);
        errors.check_at_least("index.diskann.build_threads_ratio", self.diskann.build_threads_ratio, 0.0);
    }
}

impl Default for DiskAnnConfig {
    /// Milvus' defaults.
    fn default() -> Self {
        Self {
            max_degree: 56,
            search_list_size: 100,
            pq_code_ratio: 0.125,
            build_threads_ratio: 1.0,
            search_cache_ratio: 0.1,
        }
    }
}

impl Default for ScalarIndexTypes {
    /// Milvus' defaults.
    fn default() -> Self {
        Self {
            int: "HYBRID".to_owned(),
            float: "HYBRID".to_owned(),
            varchar: "HYBRID".to_owned(),
            bool: "BITMAP".to_owned(),
            json: "INVERTED".to_owned(),
            geometry: "RTREE".to_owned(),
            timestamptz: "STL_SORT".to_owned(),
        }
    }
}

impl BuildParams {
    fn new(index_type: &str, metric_type: &str, extra: &[(&str, &str)]) -> Self {
        let base = [("index_type", index_type), ("metric_type", metric_type)];
        BuildParams(base.iter().chain(extra).map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect())
    }
}

impl Serialize for BuildParams {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Value::from_iter(self.0.clone()))
    }
}

impl<'de> Deserialize<'de> for BuildParams {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = match Value::deserialize(deserializer)? {
            Value::String(text) => serde_json::from_str(&text).map_err(D::Error::custom)?,
            other => other,
        };
        let Value::Object(json) = json else {
            return Err(D::Error::custom("expected parameters such as {index_type: HNSW, M: 16}"));
        };
        let mut params = BTreeMap::new();
        for (key, value) in json {
            let text = match value {
                Value::String(text) => text,
                Value::Number(_) | Value::Bool(_) => value.to_string(),
                _ => return Err(D::Error::custom(format!("{key} must be a text, a number or a boolean"))),
            };
            params.insert(key, text);
        }
        Ok(BuildParams(params))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_a_mapping_or_milvus_text() {
        let read = |yaml: &str| serde_yaml_ng::from_str::<IndexConfig>(yaml).map(|index| index.auto_float);
        let expected = BuildParams::new("HNSW", "L2", &[("M", "8")]);
        assert_eq!(read("auto_float: {index_type: HNSW, metric_type: L2, M: 8}").unwrap(), expected);
        assert_eq!(read(r#"auto_float: '{"index_type": "HNSW", "metric_type": "L2", "M": 8}'"#).unwrap(), expected);
        for wrong in ["auto_float: HNSW", "auto_float: [1]", "auto_float: {M: [1]}"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
