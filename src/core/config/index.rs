//! Indexes: those that the server chooses for clients of Roost's port, and how data nodes build them. A proxy of Milvus
//! chooses by its own settings `autoIndex.params.*` and `scalarAutoIndex.params.*`, which should be the same.

use std::collections::BTreeMap;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::compaction::no_ratio;

/// The keys below `knowhere` in the shipped milvus.yaml.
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

/// Settings of indexes. DataCoord validates them, because it has the rules of the index types.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Index {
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
    pub auto_scalar: ScalarIndexes,
    /// scalarAutoIndex.params.bitmapCardinalityLimit.
    pub bitmap_cardinality_limit: u32,
    /// Whether the nodes run Milvus' GPU build. They do not report it.
    pub gpu: bool,
    /// The same for a build of Milvus 3.0 with Intel's Scalable Vector Search.
    pub svs: bool,
    /// Chooses the index of vectors also if the user names a type.
    pub auto_always: bool,
    /// The same for scalar fields.
    pub auto_scalar_always: bool,
    /// The types that a HYBRID index has up to the limit of distinct values, and above it.
    pub hybrid_low_type: String,
    pub hybrid_high_type: String,
    /// A segment with fewer values gets no index.
    pub min_segment_rows: u32,
    /// Gives the partition key to graphs of vectors.
    pub materialized_view: bool,
    /// Rewrites segments whose indexes have an older version than the query nodes.
    pub auto_upgrade: bool,
    /// The least version of new vector indexes; negative: that of the query nodes.
    pub vector_version: i32,
    /// Builds exactly that version, and rewrites segments with another one.
    pub rebuild_vectors: bool,
    /// The same for scalar indexes.
    pub scalar_version: i32,
    pub rebuild_scalars: bool,
    /// Whether indexes get the parameters of [`Index::engine_defaults`].
    pub use_engine_params: bool,
    /// Values by `<index type>.build.<parameter>`. Only nodes use those of other stages.
    pub engine_params: BTreeMap<String, String>,
    pub diskann: DiskAnn,
}

/// The parameters of a new DISKANN index, unless the user names them.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DiskAnn {
    pub max_degree: u32,
    pub search_list_size: u32,
    pub pq_code_ratio: f64,
    pub build_threads_ratio: f64,
    /// Every build gets this one, whatever the index says.
    pub search_cache_ratio: f64,
}

/// The index type for each kind of scalar field. Arrays get that of their elements.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ScalarIndexes {
    pub int: String,
    pub float: String,
    pub varchar: String,
    pub bool: String,
    pub json: String,
    pub geometry: String,
    pub timestamptz: String,
}

/// The parameters of an index. They are written as a mapping, or as a text with a JSON object like in milvus.yaml.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildParams(pub BTreeMap<String, String>);

impl Default for Index {
    /// Milvus' defaults.
    fn default() -> Self {
        let graph = [("M", "18"), ("efConstruction", "240")];
        let quantized = [("sq_type", "SQ4U"), ("refine", "true"), ("refine_type", "FP16")];
        Self {
            auto_float: BuildParams::of("HNSW_SQ", "COSINE", &[graph.as_slice(), &quantized].concat()),
            auto_int8: BuildParams::of("HNSW", "COSINE", &graph),
            auto_binary: BuildParams::of("BIN_IVF_FLAT", "HAMMING", &[("nlist", "1024")]),
            auto_sparse: BuildParams::of("SPARSE_INVERTED_INDEX", "IP", &[]),
            auto_deduplicate: BuildParams::of("MINHASH_LSH", "MHJACCARD", &[]),
            auto_scalar: ScalarIndexes::default(),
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
            diskann: DiskAnn::default(),
        }
    }
}

impl Index {
    /// Returns the parameters that an index of this type gets unless it has them.
    pub fn engine_defaults(&self, index_type: &str) -> BTreeMap<&str, &str> {
        let prefix = format!("{index_type}.build.");
        let used = self.engine_params.iter().filter(|_| self.use_engine_params);
        used.filter_map(|(key, value)| Some((key.strip_prefix(&prefix)?, value.as_str()))).collect()
    }

    /// Returns the invalid keys with the reasons, as far as they need no rules of index types.
    pub(super) fn faults(&self) -> Vec<(&'static str, String)> {
        let ratios = [
            ("index.diskann.pq_code_ratio", self.diskann.pq_code_ratio),
            ("index.diskann.build_threads_ratio", self.diskann.build_threads_ratio),
            ("index.diskann.search_cache_ratio", self.diskann.search_cache_ratio),
        ];
        ratios.into_iter().filter_map(no_ratio).collect()
    }
}

impl Default for DiskAnn {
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

impl Default for ScalarIndexes {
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
    fn of(index_type: &str, metric_type: &str, more: &[(&str, &str)]) -> Self {
        let named = [("index_type", index_type), ("metric_type", metric_type)];
        BuildParams(named.iter().chain(more).map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect())
    }
}

impl Serialize for BuildParams {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Value::from_iter(self.0.clone()))
    }
}

impl<'de> Deserialize<'de> for BuildParams {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let given = match Value::deserialize(deserializer)? {
            Value::String(text) => serde_json::from_str(&text).map_err(D::Error::custom)?,
            other => other,
        };
        let Value::Object(given) = given else {
            return Err(D::Error::custom("expected parameters such as {index_type: HNSW, M: 16}"));
        };
        let mut params = BTreeMap::new();
        for (key, value) in given {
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
        let read = |yaml: &str| serde_yaml_ng::from_str::<Index>(yaml).map(|index| index.auto_float);
        let wanted = BuildParams::of("HNSW", "L2", &[("M", "8")]);
        assert_eq!(read("auto_float: {index_type: HNSW, metric_type: L2, M: 8}").unwrap(), wanted);
        assert_eq!(read(r#"auto_float: '{"index_type": "HNSW", "metric_type": "L2", "M": 8}'"#).unwrap(), wanted);
        for wrong in ["auto_float: HNSW", "auto_float: [1]", "auto_float: {M: [1]}"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
