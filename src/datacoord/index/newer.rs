//! What Milvus 3.0 and knowhere 3.0.6 add to the rules of indexes, and the index versions that some of it needs.

use roost_core::cluster::call_error::CallError;
use roost_core::config::Index;
use roost_core::error::Rejection;
use roost_core::pb::schema::DataType::{BinaryVector, FloatVector};
use roost_core::pb::schema::{DataType, FieldSchema};
use roost_core::state::index_kind::NEW_JSON_INDEX_TYPES;
use roost_core::state::param_key::INDEX_TYPE;
use roost_core::state::worker::{self, Feature};
use roost_core::state::{Properties, View};

use super::kinds::{DENSE, IVF, Kind, kind, mapped};
use super::params::Map;
use super::rules::Rule::{self, Fraction, Fractions, Integer, Integers, Other, Required, Switches};
use super::scalar::INVERTED;
use crate::task::versions::{NEW_SCALAR_VERSION, NEW_VECTOR_VERSION, Versions};

/// Milvus' default of proxy.maxIndexParamsSize.
const PARAMS_BYTES_MAX: usize = 100 << 10;
pub(super) const SPARSE_ALGORITHMS: [&str; 6] =
    ["TAAT_NAIVE", "DAAT_WAND", "DAAT_MAXSCORE", "BLOCK_MAX_MAXSCORE", "BLOCK_MAX_WAND", "SINDI"];

const FAST_SCAN: &[Rule] =
    &[Integers(&["rbq_bits_query"]), Switches(&["refine"]), Fractions(&["refine_k"]), Other(refined_without_loss)];
const VAMANA: &[Rule] = &[
    Integer("svs_graph_max_degree", 4, 256),
    Integer("svs_construction_window_size", 1, 10_000),
    Integers(&["svs_search_window_size", "svs_search_buffer_capacity"]),
    Fraction("svs_alpha", 0.0, 10.0),
    Other(storage_kind),
];

pub(super) const KINDS: [Kind; 6] = [
    mapped("FAISS", &[FloatVector, BinaryVector], &[&[Required("faiss_index_name")]]),
    mapped("IVF_RABITQ_FASTSCAN", DENSE, &[IVF, FAST_SCAN]),
    kind("SVS_FLAT", DENSE, &[]),
    kind("SVS_VAMANA", DENSE, &[VAMANA]),
    kind("SVS_VAMANA_LVQ", DENSE, &[VAMANA]),
    kind("SVS_VAMANA_LEANVEC", DENSE, &[VAMANA, &[Integer("svs_leanvec_dim", 0, 65_536)]]),
];

/// The encodings of lists of vectors, for all index types.
const ALL: &[Rule] = &[
    Integer("muvera_num_projections", 1, 7),
    Integer("muvera_num_repeats", 1, 32),
    Integer("lemur_hidden_dim", 8, 8192),
    Integer("lemur_num_train_samples", 1000, 100_000),
    Integer("lemur_num_epochs", 1, 1000),
    Integer("lemur_batch_size", 1, 4096),
    Integer("lemur_num_layers", 1, 8),
    Fraction("lemur_learning_rate", 0.000_01, 1.0),
    Integers(&["muvera_seed", "lemur_seed"]),
    Switches(&["emb_list_rerank"]),
];
const RABITQ: &[Rule] = &[Integer("rbq_bits", 1, 9)];
const SPARSE: &[Rule] = &[
    Integer("block_max_block_size", 1, i32::MAX),
    Integer("sindi_window_size", 1024, 65_535),
    Other(codec),
    Other(quantization),
];

/// Whether 3.0's rules apply. They do as soon as one node has that version, so that a request for a new kind of index
/// learns which node is too old.
pub(super) fn apply_to(view: &View<'_>) -> std::io::Result<bool> {
    Ok(worker::runs_3(view.as_ref())? || view.workers()?.iter().any(|one| worker::is_3(&one.version)))
}

/// Returns the rules of the parameters that 3.0 adds to an index type.
pub(super) fn rules(index_type: &str) -> impl Iterator<Item = &'static Rule> {
    let own = match index_type {
        "IVF_RABITQ" => RABITQ,
        "SPARSE_INVERTED_INDEX" | "SPARSE_WAND" => SPARSE,
        _ => &[],
    };
    ALL.iter().chain(own)
}

pub(super) fn check_size<'p>(params: impl Iterator<Item = (&'p String, &'p String)>) -> Result<(), Rejection> {
    let bytes: usize = params.map(|(key, value)| key.len() + value.len()).sum();
    if bytes > PARAMS_BYTES_MAX {
        return Err(Rejection::invalid(format!("index params size exceeds limit: {bytes} > {PARAMS_BYTES_MAX}")));
    }
    Ok(())
}

/// Rejects an index that the cluster's index versions cannot hold. If the server has chosen such an index for a JSON
/// path, it becomes an inverted one: a proxy of 3.0 relies on that.
pub(super) fn fit_to_versions(
    view: &View<'_>,
    settings: &Index,
    field: &FieldSchema,
    is_auto: bool,
    params: &mut Properties,
) -> Result<(), CallError> {
    let is_sindi = params.iter().any(|(key, value)| key == "inverted_index_algo" && value == "SINDI");
    let Some((_, index_type)) = params.iter_mut().find(|(key, _)| key == INDEX_TYPE) else { return Ok(()) };
    let fault = match field.data_type() {
        DataType::Json if NEW_JSON_INDEX_TYPES.contains(&index_type.as_str()) => {
            let version = Versions::read(view, settings)?.scalar;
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
        DataType::SparseFloatVector if is_sindi => match Versions::read(view, settings)?.vector {
            NEW_VECTOR_VERSION.. => return Ok(()),
            version => format!("SINDI needs index.vector_version {NEW_VECTOR_VERSION} or higher, not {version}"),
        },
        _ => return Ok(()),
    };
    worker::check_open(view.as_ref(), Feature::NewIndexKind)?;
    Err(Rejection::invalid(fault).into())
}

fn refined_without_loss(params: &Map, _: Option<i32>) -> Option<String> {
    params.get("refine").filter(|value| value.eq_ignore_ascii_case("true"))?;
    let given = params.get("refine_type").filter(|given| !["fp32", "flat"].contains(&given.to_lowercase().as_str()))?;
    Some(format!("IVF_RABITQ_FASTSCAN only supports refine_type=flat/fp32, got: {given}"))
}

fn storage_kind(params: &Map, _: Option<i32>) -> Option<String> {
    let known = ["fp32", "fp16", "sqi8", "lvq4x0", "lvq4x4", "lvq4x8", "leanvec4x4", "leanvec4x8", "leanvec8x8"];
    unknown(params, "svs_storage_kind", &known)
}

fn codec(params: &Map, _: Option<i32>) -> Option<String> {
    unknown(params, "inverted_index_codec", &["block_streamvbyte", "block_maskedvbyte"])
}

fn unknown(params: &Map, key: &str, known: &[&str]) -> Option<String> {
    let given = params.get(key).filter(|given| !given.is_empty() && !known.contains(&given.as_str()))?;
    Some(format!("{key} {given} not found or not supported, supported: [{}]", known.join(" ")))
}

fn quantization(params: &Map, _: Option<i32>) -> Option<String> {
    let metric = params.get(roost_core::state::param_key::METRIC_TYPE)?;
    let [small, large] = if metric == "IP" { ["fp16", "fp32"] } else { ["u16", "u32"] };
    let given = params.get("quant_type").filter(|given| !["", small, large].contains(&given.as_str()))?;
    Some(format!("quant_type for {metric} metric must be '{small}' or '{large}', got '{given}'"))
}
