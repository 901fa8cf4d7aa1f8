//! The indexes that the engines of Milvus 2.6 and 3.0 cannot build or load. Roost's lists are not used, so that tests
//! notice an error in them.

use roost_core::pb::common::KeyValuePair;

/// An index, as a task or a load describes it.
pub struct Index<'i> {
    pub params: &'i [KeyValuePair],
    pub vector_version: i32,
    pub scalar_version: i32,
}

impl Index<'_> {
    /// Returns why a node of 3.0, or else of 2.6, fails at this index.
    pub fn fault(&self, is_3: bool) -> Option<String> {
        let param = |key: &str| self.params.iter().find(|param| param.key == key).map(|param| param.value.as_str());
        let (index_type, algorithm) = (param("index_type")?, param("inverted_index_algo").unwrap_or_default());
        let (of_vectors, of_json) = (param("metric_type").is_some(), param("json_path").is_some());
        let (version, most) = match of_vectors {
            true => (self.vector_version, if is_3 { 11 } else { 10 }),
            false => (self.scalar_version, if is_3 { 4 } else { 3 }),
        };
        let least = match (index_type, algorithm) {
            ("STL_SORT" | "BITMAP" | "HYBRID", _) if of_json => 4,
            (_, "SINDI") => 10,
            _ => 0,
        };
        let is_new_type = ["FAISS", "IVF_RABITQ_FASTSCAN"].contains(&index_type) || index_type.starts_with("SVS_");
        let is_new = is_new_type || algorithm == "SINDI" || algorithm.starts_with("BLOCK_MAX_");
        let is_known = (is_3 || !is_new) && (least..=most).contains(&version);
        (!is_known).then(|| format!("the engine has no such index {index_type} in version {version}"))
    }
}
