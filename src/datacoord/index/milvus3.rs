//! Index types and parameter rules added by Milvus 3.0 (knowhere 3.0.6), and the index engine versions they require.

use roost_cluster::call_error::CallError;
use roost_config::IndexConfig;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::schema::DataType::{BinaryVector, FloatVector};
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::state::catalog::index_kind::{NEW_JSON_INDEX_TYPES, NEW_SCALAR_VERSION, NEW_VECTOR_VERSION};
use roost_state_machine::state::catalog::param_key::INDEX_TYPE;
use roost_state_machine::state::cluster::worker::{self, Feature};
use roost_state_machine::state::{Properties, View};

use super::rules::ParamMap;
use super::rules::Rule::{self, Bools, Custom, Float, Floats, Integer, Integers, Required};
use super::scalar::INVERTED;
use super::vector_types::{DENSE, IVF, VectorIndexType, mmap, no_mmap};
use crate::task::versions::IndexVersions;

/// Milvus' default of proxy.maxIndexParamsSize.
const PARAMS_BYTES_MAX: usize = 100 << 10;
pub(super) const SPARSE_ALGORITHMS: [&str; 6] =
    ["TAAT_NAIVE", "DAAT_WAND", "DAAT_MAXSCORE", "BLOCK_MAX_MAXSCORE", "BLOCK_MAX_WAND", "SINDI"];

const FAST_SCAN: &[Rule] =
    &[Integers(&["rbq_bits_query"]), Bools(&["refine"]), Floats(&["refine_k"]), Custom(check_lossless_refine)];
const VAMANA: &[Rule] = &[
    Integer("svs_graph_max_degree", 4, 256),
    Integer("svs_construction_window_size", 1, 10_000),
    Integers(&["svs_search_window_size", "svs_search_buffer_capacity"]),
    Float("svs_alpha", 0.0, 10.0),
    Custom(check_storage_kind),
];

pub(super) const INDEX_TYPES: [VectorIndexType; 6] = [
    mmap("FAISS", &[FloatVector, BinaryVector], &[&[Required("faiss_index_name")]]),
    mmap("IVF_RABITQ_FASTSCAN", DENSE, &[IVF, FAST_SCAN]),
    no_mmap("SVS_FLAT", DENSE, &[]),
    no_mmap("SVS_VAMANA", DENSE, &[VAMANA]),
    no_mmap("SVS_VAMANA_LVQ", DENSE, &[VAMANA]),
    no_mmap("SVS_VAMANA_LEANVEC", DENSE, &[VAMANA, &[Integer("svs_leanvec_dim", 0, 65_536)]]),
];

/// Encoding parameters for embedding lists. They apply to all index types.
const EMB_LIST: &[Rule] = &[
    Integer("muvera_num_projections", 1, 7),
    Integer("muvera_num_repeats", 1, 32),
    Integer("lemur_hidden_dim", 8, 8192),
    Integer("lemur_num_train_samples", 1000, 100_000),
    Integer("lemur_num_epochs", 1, 1000),
    Integer("lemur_batch_size", 1, 4096),
    Integer("lemur_num_layers", 1, 8),
    Float("lemur_learning_rate", 0.000_01, 1.0),
    Integers(&["muvera_seed", "lemur_seed"]),
    Bools(&["emb_list_rerank"]),
];
const RABITQ: &[Rule] = &[Integer("rbq_bits", 1, 9)];
const SPARSE: &[Rule] = &[
    Integer("block_max_block_size", 1, i32::MAX),
    Integer("sindi_window_size", 1024, 65_535),
    Custom(check_codec),
    Custom(check_quant_type),
];

/// Whether the rules of Milvus 3.0 apply. They do as soon as any node runs 3.0, so that a request for a new index type
/// fails with an error that names the node still on 2.6, not with "invalid index type".
pub(super) fn is_enabled(view: &View<'_>) -> std::io::Result<bool> {
    Ok(worker::runs_milvus3(view.as_ref())? || view.workers()?.iter().any(|node| worker::is_milvus3(&node.version)))
}

/// Returns the rules of the parameters that 3.0 adds to an index type.
pub(super) fn rules(index_type: &str) -> impl Iterator<Item = &'static Rule> {
    let type_rules = match index_type {
        "IVF_RABITQ" => RABITQ,
        "SPARSE_INVERTED_INDEX" | "SPARSE_WAND" => SPARSE,
        _ => &[],
    };
    EMB_LIST.iter().chain(type_rules)
}

pub(super) fn check_size<'p>(params: impl Iterator<Item = (&'p String, &'p String)>) -> Result<(), Rejection> {
    let bytes: usize = params.map(|(key, value)| key.len() + value.len()).sum();
    if bytes > PARAMS_BYTES_MAX {
        return Err(Rejection::invalid(format!("index params size exceeds limit: {bytes} > {PARAMS_BYTES_MAX}")));
    }
    Ok(())
}

/// Rejects an index that the cluster's index engine versions do not support. An automatically chosen JSON path index
/// falls back to INVERTED instead, which Milvus 3.0 proxies rely on.
pub(super) fn adapt_to_versions(
    view: &View<'_>,
    settings: &IndexConfig,
    field: &FieldSchema,
    is_auto: bool,
    params: &mut Properties,
) -> Result<(), CallError> {
    let is_sindi = params.iter().any(|(key, value)| key == "inverted_index_algo" && value == "SINDI");
    let Some((_, index_type)) = params.iter_mut().find(|(key, _)| key == INDEX_TYPE) else { return Ok(()) };
    let error = match field.data_type() {
        DataType::Json if NEW_JSON_INDEX_TYPES.contains(&index_type.as_str()) => {
            let version = IndexVersions::read(view, settings)?.scalar;
            if version >= NEW_SCALAR_VERSION {
                return Ok(());
            }
            if is_auto {
                INVERTED.clone_into(index_type);
                return Ok(());
            }
            format!(
                "JSON path index with {index_type} requires scalar index engine version >= {NEW_SCALAR_VERSION}, \
                 current resolved version: {version}"
            )
        }
        DataType::SparseFloatVector if is_sindi => match IndexVersions::read(view, settings)?.vector {
            NEW_VECTOR_VERSION.. => return Ok(()),
            version => format!("SINDI needs index.vector_version {NEW_VECTOR_VERSION} or higher, not {version}"),
        },
        _ => return Ok(()),
    };
    worker::check_available(view.as_ref(), Feature::NewIndexKind)?;
    Err(Rejection::invalid(error).into())
}

fn check_lossless_refine(params: &ParamMap, _: Option<i32>) -> Option<String> {
    params.get("refine").filter(|value| value.eq_ignore_ascii_case("true"))?;
    let value = params.get("refine_type").filter(|value| !["fp32", "flat"].contains(&value.to_lowercase().as_str()))?;
    Some(format!("IVF_RABITQ_FASTSCAN only supports refine_type=flat/fp32, got: {value}"))
}

fn check_storage_kind(params: &ParamMap, _: Option<i32>) -> Option<String> {
    let supported = ["fp32", "fp16", "sqi8", "lvq4x0", "lvq4x4", "lvq4x8", "leanvec4x4", "leanvec4x8", "leanvec8x8"];
    check_one_of(params, "svs_storage_kind", &supported)
}

fn check_codec(params: &ParamMap, _: Option<i32>) -> Option<String> {
    check_one_of(params, "inverted_index_codec", &["block_streamvbyte", "block_maskedvbyte"])
}

fn check_one_of(params: &ParamMap, key: &str, supported: &[&str]) -> Option<String> {
    let value = params.get(key).filter(|value| !value.is_empty() && !supported.contains(&value.as_str()))?;
    Some(format!("{key} {value} not found or not supported, supported: [{}]", supported.join(" ")))
}

fn check_quant_type(params: &ParamMap, _: Option<i32>) -> Option<String> {
    let metric = params.get(roost_state_machine::state::catalog::param_key::METRIC_TYPE)?;
    let [small, large] = if metric == "IP" { ["fp16", "fp32"] } else { ["u16", "u32"] };
    let value = params.get("quant_type").filter(|value| !["", small, large].contains(&value.as_str()))?;
    Some(format!("quant_type for {metric} metric must be '{small}' or '{large}', got '{value}'"))
}
