//! Metric types, which define the distance between two vectors, and the kinds of vectors that they support.

use roost_core::error::Rejection;
use roost_core::pb::schema::{DataType, FieldSchema};
use roost_core::state::param_key::METRIC_TYPE;

use super::params::{Map, invalid_params};

pub(crate) const BM25: &str = "BM25";
/// Compares signatures; only for an index that finds duplicates.
pub(crate) const DUPLICATES: &str = "MHJACCARD";

pub(crate) const DENSE: [&str; 3] = ["L2", "IP", "COSINE"];
const BINARY: [&str; 5] = ["HAMMING", "JACCARD", "SUBSTRUCTURE", "SUPERSTRUCTURE", DUPLICATES];
/// Metrics of binary vectors that inverted lists and graphs support.
pub(crate) const BINARY_LISTS: [&str; 2] = ["HAMMING", "JACCARD"];
/// Metrics between two lists of vectors.
const OF_LISTS: [&str; 6] =
    ["MAX_SIM", "MAX_SIM_COSINE", "MAX_SIM_L2", "MAX_SIM_IP", "MAX_SIM_HAMMING", "MAX_SIM_JACCARD"];

/// Checks whether the field's vectors support this metric.
pub(crate) fn check_field(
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

/// Checks the metric of a field with lists of these vectors as Milvus 3.0 does, in one step.
pub(crate) fn check_lists_at_once(vector: DataType, metric: &str) -> Result<(), Rejection> {
    let (of_numbers, of_bits) = OF_LISTS.split_at(4);
    let (kind, known) = match vector {
        DataType::BinaryVector => ("binary", [BINARY.as_slice(), of_bits].concat()),
        DataType::Int8Vector => ("int", [DENSE.as_slice(), of_numbers].concat()),
        _ => ("float", [DENSE.as_slice(), of_numbers].concat()),
    };
    if known.contains(&metric) {
        return Ok(());
    }
    let why = Rejection::invalid(format!(
        "array of vector with {kind} element type does not support metric type: {metric}, supported: [{}]",
        known.join(" ")
    ));
    Err(invalid_params(why.to_string()))
}

/// Whether the metric compares two lists of vectors.
pub(crate) fn compares_lists(metric: &str) -> bool {
    OF_LISTS.contains(&metric)
}

/// Returns the metric between lists that is made of this metric between vectors.
pub(crate) fn between_lists(metric: &str) -> String {
    format!("MAX_SIM_{metric}")
}

/// Checks that a metric between lists is made of one that their vectors support.
pub(crate) fn check_lists(vector: DataType, metric: &str) -> Result<(), Rejection> {
    let known: &[&str] = if vector == DataType::BinaryVector { &BINARY_LISTS } else { &DENSE };
    if known.contains(&metric.strip_prefix("MAX_SIM_").unwrap_or("COSINE")) {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "metric type {metric} not found or not supported, supported: [{}] (or MAX_SIM_*/DTW_* compound forms thereof)",
        known.join(" ")
    )))
}

/// Returns the fault if a graph cannot use this metric of binary vectors.
pub(crate) fn of_binary_graph(params: &Map, _: Option<i32>) -> Option<String> {
    let metric = params.get(METRIC_TYPE)?.as_str();
    let fault = format!("metric type {metric} not found or not supported, supported: [{}]", BINARY_LISTS.join(" "));
    (BINARY.contains(&metric) && !BINARY_LISTS.contains(&metric)).then_some(fault)
}
