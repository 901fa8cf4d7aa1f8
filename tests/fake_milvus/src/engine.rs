//! Decides which indexes the engines of Milvus 2.6 and 3.0 cannot build or load. Roost's lists are deliberately not
//! used, so that tests catch errors in those lists.

use roost_state_machine::pb::common::KeyValuePair;

/// An index as described in a build or load request.
pub struct IndexSpec<'i> {
    pub params: &'i [KeyValuePair],
    pub vector_version: i32,
    pub scalar_version: i32,
}

impl IndexSpec<'_> {
    /// Returns the error of a node that does not support this index. `is_v3` selects Milvus 3.0 instead of 2.6.
    pub fn unsupported_reason(&self, is_v3: bool) -> Option<String> {
        let param = |key: &str| self.params.iter().find(|param| param.key == key).map(|param| param.value.as_str());
        let index_type = param("index_type")?;
        let algorithm = param("inverted_index_algo").unwrap_or_default();
        let is_vector = param("metric_type").is_some();
        let is_json = param("json_path").is_some();
        let (version, max_version) = if is_vector {
            (self.vector_version, if is_v3 { 11 } else { 10 })
        } else {
            (self.scalar_version, if is_v3 { 4 } else { 3 })
        };
        let min_version = match (index_type, algorithm) {
            ("STL_SORT" | "BITMAP" | "HYBRID", _) if is_json => 4,
            (_, "SINDI") => 10,
            _ => 0,
        };
        let is_new_type = ["FAISS", "IVF_RABITQ_FASTSCAN"].contains(&index_type) || index_type.starts_with("SVS_");
        let is_new = is_new_type || algorithm == "SINDI" || algorithm.starts_with("BLOCK_MAX_");
        let is_supported = (is_v3 || !is_new) && (min_version..=max_version).contains(&version);
        (!is_supported).then(|| format!("the engine has no such index {index_type} in version {version}"))
    }
}
