//! Metric types, which define the distance between two vectors, and the kinds of vectors that they support.

use roost_core::error::Rejection;
use roost_core::pb::schema::{DataType, FieldSchema};
use roost_core::state::param_key::{INDEX_TYPE, METRIC_TYPE};

use super::params::{Map, invalid_params};

pub(super) const BM25: &str = "BM25";
/// Compares signatures; only for an index that finds duplicates.
const DUPLICATES: &str = "MHJACCARD";

const DENSE: [&str; 3] = ["L2", "IP", "COSINE"];
const BINARY: [&str; 5] = ["HAMMING", "JACCARD", "SUBSTRUCTURE", "SUPERSTRUCTURE", DUPLICATES];
/// Metrics of binary vectors that inverted lists and graphs support.
const BINARY_LISTS: [&str; 2] = ["HAMMING", "JACCARD"];
/// Metrics between two lists of vectors.
const OF_LISTS: [&str; 6] =
    ["MAX_SIM", "MAX_SIM_COSINE", "MAX_SIM_L2", "MAX_SIM_IP", "MAX_SIM_HAMMING", "MAX_SIM_JACCARD"];

/// Checks whether the field's vectors support this metric.
pub(super) fn check_field(
    field: &FieldSchema,
    data_type: DataType,
    of_bm25: bool,
    metric: &str,
) -> Result<(), Rejection> {
    let detail = match data_type {
        DataType::FloatVector | DataType::Float16Vector | DataType::BFloat16Vector if !DENSE.contains(&metric) => {
            format!("float vector index does not support metric type: {metric}")
        }
        DataType::Int8Vector if !DENSE.contains(&metric) => {
            format!("int vector index does not support metric type: {metric}")
        }
        DataType::BinaryVector if !BINARY.contains(&metric) => {
            format!("binary vector index does not support metric type: {metric}")
        }
        DataType::SparseFloatVector if metric != "IP" && metric != BM25 => {
            "only IP&BM25 is the supported metric type for sparse index".to_owned()
        }
        DataType::SparseFloatVector if metric == BM25 && !of_bm25 => {
            "only BM25 Function output field support BM25 metric type".to_owned()
        }
        DataType::ArrayOfVector if !compares_lists(metric) => {
            let (kind, known): (_, &[&str]) = match DataType::try_from(field.element_type).unwrap_or_default() {
                DataType::FloatVector | DataType::Float16Vector | DataType::BFloat16Vector => ("float", &DENSE),
                DataType::BinaryVector => ("binary", &BINARY),
                DataType::Int8Vector => ("int", &DENSE),
                _ => {
                    return Err(invalid_params(format!(
                        "array of vector index does not support metric type: {metric}"
                    )));
                }
            };
            if known.contains(&metric) {
                return Ok(());
            }
            format!("array of vector with {kind} element type does not support metric type: {metric}")
        }
        _ => return Ok(()),
    };
    Err(invalid_params(detail))
}

/// Whether the metric compares two lists of vectors.
pub(super) fn compares_lists(metric: &str) -> bool {
    OF_LISTS.contains(&metric)
}

/// Returns the metric between lists that is made of this metric between vectors.
pub(super) fn between_lists(metric: &str) -> String {
    format!("MAX_SIM_{metric}")
}

/// Checks whether an index of this type supports the metric. Binary vectors have metrics that few indexes support.
pub(super) fn check_index(index_type: &str, params: &Map) -> Result<(), Rejection> {
    let Some(metric) = params.get(METRIC_TYPE) else { return Ok(()) };
    let known: &[&str] = match index_type {
        "BIN_IVF_FLAT" | "HNSW" if BINARY.contains(&metric.as_str()) => &BINARY_LISTS,
        "MINHASH_LSH" => &[DUPLICATES],
        _ => return Ok(()),
    };
    if known.contains(&metric.as_str()) {
        return Ok(());
    }
    let known = known.join(" ");
    Err(Rejection::invalid(format!("metric type {metric} not found or not supported, supported: [{known}]")))
}

/// Returns the index that the server chooses for such vectors: Milvus' `autoIndex.params`.
pub(super) fn automatic(vector: DataType, metric: Option<&str>) -> &'static [(&'static str, &'static str)] {
    match vector {
        DataType::SparseFloatVector => &[(INDEX_TYPE, "SPARSE_INVERTED_INDEX"), (METRIC_TYPE, "IP")],
        DataType::BinaryVector if metric == Some(DUPLICATES) => {
            &[(INDEX_TYPE, "MINHASH_LSH"), (METRIC_TYPE, DUPLICATES)]
        }
        DataType::BinaryVector => &[(INDEX_TYPE, "BIN_IVF_FLAT"), ("nlist", "1024"), (METRIC_TYPE, "HAMMING")],
        _ => &[(INDEX_TYPE, "HNSW"), ("M", "18"), ("efConstruction", "240"), (METRIC_TYPE, "COSINE")],
    }
}
