//! Metric types, which define the distance between two vectors, and the vector types that each supports.

use roost_state_machine::error::Rejection;
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::state::catalog::param_key::METRIC_TYPE;

use super::rules::{ParamMap, invalid_params};

pub(crate) const BM25: &str = "BM25";
/// Compares MinHash signatures; only for deduplication indexes.
pub(crate) const MHJACCARD: &str = "MHJACCARD";

pub(crate) const DENSE: [&str; 3] = ["L2", "IP", "COSINE"];
const BINARY: [&str; 5] = ["HAMMING", "JACCARD", "SUBSTRUCTURE", "SUPERSTRUCTURE", MHJACCARD];
/// The binary metrics that IVF and HNSW indexes support.
pub(crate) const BINARY_ANN: [&str; 2] = ["HAMMING", "JACCARD"];
/// Metrics between two embedding lists (lists of vectors).
const EMB_LIST: [&str; 6] =
    ["MAX_SIM", "MAX_SIM_COSINE", "MAX_SIM_L2", "MAX_SIM_IP", "MAX_SIM_HAMMING", "MAX_SIM_JACCARD"];

/// Checks whether the field's vectors support this metric.
pub(crate) fn check_field(
    field: &FieldSchema,
    data_type: DataType,
    is_bm25: bool,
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
        DataType::SparseFloatVector if metric == BM25 && !is_bm25 => {
            "only BM25 Function output field support BM25 metric type".to_owned()
        }
        DataType::ArrayOfVector if !is_emb_list(metric) => {
            let (kind, supported): (_, &[&str]) = match DataType::try_from(field.element_type).unwrap_or_default() {
                DataType::FloatVector | DataType::Float16Vector | DataType::BFloat16Vector => ("float", &DENSE),
                DataType::BinaryVector => ("binary", &BINARY),
                DataType::Int8Vector => ("int", &DENSE),
                _ => {
                    return Err(invalid_params(format!(
                        "array of vector index does not support metric type: {metric}"
                    )));
                }
            };
            if supported.contains(&metric) {
                return Ok(());
            }
            format!("array of vector with {kind} element type does not support metric type: {metric}")
        }
        _ => return Ok(()),
    };
    Err(invalid_params(detail))
}

/// Validates the metric of a vector array field in a single step, as Milvus 3.0 does. `vector` is the element type.
pub(crate) fn check_vector_array_v3(vector: DataType, metric: &str) -> Result<(), Rejection> {
    let (dense_metrics, binary_metrics) = EMB_LIST.split_at(4);
    let (kind, supported) = match vector {
        DataType::BinaryVector => ("binary", [BINARY.as_slice(), binary_metrics].concat()),
        DataType::Int8Vector => ("int", [DENSE.as_slice(), dense_metrics].concat()),
        _ => ("float", [DENSE.as_slice(), dense_metrics].concat()),
    };
    if supported.contains(&metric) {
        return Ok(());
    }
    let reason = Rejection::invalid(format!(
        "array of vector with {kind} element type does not support metric type: {metric}, supported: [{}]",
        supported.join(" ")
    ));
    Err(invalid_params(reason.to_string()))
}

pub(crate) fn is_emb_list(metric: &str) -> bool {
    EMB_LIST.contains(&metric)
}

/// Returns the embedding list metric that is based on this vector metric.
pub(crate) fn to_emb_list(metric: &str) -> String {
    format!("MAX_SIM_{metric}")
}

/// Checks that an embedding list metric is based on a metric that the element type supports.
pub(crate) fn check_emb_list(vector: DataType, metric: &str) -> Result<(), Rejection> {
    let supported: &[&str] = if vector == DataType::BinaryVector { &BINARY_ANN } else { &DENSE };
    if supported.contains(&metric.strip_prefix("MAX_SIM_").unwrap_or("COSINE")) {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "metric type {metric} not found or not supported, supported: [{}] (or MAX_SIM_*/DTW_* compound forms thereof)",
        supported.join(" ")
    )))
}

/// Returns an error message if the metric is a binary metric that HNSW does not support.
pub(crate) fn check_binary_hnsw(params: &ParamMap, _: Option<i32>) -> Option<String> {
    let metric = params.get(METRIC_TYPE)?.as_str();
    let error = format!("metric type {metric} not found or not supported, supported: [{}]", BINARY_ANN.join(" "));
    (BINARY.contains(&metric) && !BINARY_ANN.contains(&metric)).then_some(error)
}
