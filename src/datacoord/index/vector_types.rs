//! The vector index types of knowhere 2.6.17 (Milvus' index library), with their supported vector types, parameter
//! rules and defaults. The rules include conditions that knowhere checks only at build time.

use roost_config::IndexConfig;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::schema::DataType;
use roost_state_machine::pb::schema::DataType::{
    BFloat16Vector, BinaryVector, Float16Vector, FloatVector, Int8Vector, SparseFloatVector,
};

use super::rules::Rule::{Bools, Custom, Float, FloatBelow, Floats, Integer, Integers, Long, Metrics, OneOf, Required};
use super::rules::{self, ParamMap, Rule, int_param};
use super::{metric_types, milvus3};

/// The index type that leaves all other choices to the server.
pub(crate) const AUTOINDEX: &str = "AUTOINDEX";

pub(crate) struct VectorIndexType {
    pub(crate) name: &'static str,
    data_types: &'static [DataType],
    /// Parameter rules that apply in addition to [`COMMON`].
    rules: &'static [&'static [Rule]],
    pub(crate) mmap: bool,
}

/// The index types that support embedding lists (several vectors per row).
const EMB_LIST_INDEX_TYPES: [&str; 7] =
    ["HNSW", "HNSW_SQ", "HNSW_PQ", "HNSW_PRQ", "IVF_FLAT", "IVF_FLAT_CC", "DISKANN"];

pub(super) const DENSE: &[DataType] = &[FloatVector, Float16Vector, BFloat16Vector];
const DENSE_AND_INT8: &[DataType] = &[FloatVector, Float16Vector, BFloat16Vector, Int8Vector];
const ALL_BUT_SPARSE: &[DataType] = &[FloatVector, Float16Vector, BFloat16Vector, Int8Vector, BinaryVector];
const BINARY: &[DataType] = &[BinaryVector];
const SPARSE: &[DataType] = &[SparseFloatVector];
const GPU_VECTORS: &[DataType] = &[FloatVector, Float16Vector, Int8Vector];

const COMMON: &[Rule] = &[
    Long("dim"),
    Integers(&["k", "range_search_k", "trace_flags", "mh_lsh_band"]),
    Floats(&["vec_field_size_gb", "radius", "range_filter", "range_search_level"]),
    Floats(&["iterator_refine_ratio", "retrieval_ann_ratio"]),
    Bools(&["retrieve_friendly", "shuffle_build"]),
    // The real upper bound is the node's core count.
    Integer("num_build_thread", 1, i32::MAX),
    Integer("mh_element_bit_width", 8, 256),
    Float("bm25_k1", 0.0, 3.0),
    Float("bm25_b", 0.0, 1.0),
    Float("bm25_avgdl", 0.0, f32::MAX),
];

pub(super) const IVF: &[Rule] =
    &[Integer("nlist", 1, 65_536), Integers(&["nprobe", "max_empty_result_buckets"]), Bools(&["use_elkan"])];
const IVF_REFINED: &[Rule] = &[
    Bools(&["refine"]),
    Floats(&["refine_k"]),
    OneOf("refine_type", &["sq6", "sq8", "fp16", "bf16", "fp32", "flat"], "refine type"),
];
const IVF_SQ: &[Rule] = &[OneOf("sq_type", &["sq4", "sq6", "sq8"], "sq_type")];
const IVF_CONCURRENT: &[Rule] = &[Integer("ssize", 32, 2048)];
const IVF_SQ_CONCURRENT: &[Rule] = &[Integers(&["code_size"]), Custom(check_code_size)];
const IVF_PQ: &[Rule] =
    &[Required("m"), Custom(|params, dim| check_subquantizers("a", int_param(params, "m", 1), dim))];
const PQ: &[Rule] = &[Integer("m", 1, 65_536), Integer("nbits", 1, 24)];
const SCANN: &[Rule] =
    &[Integer("sub_dim", 1, 65_536), Integers(&["reorder_k"]), Bools(&["with_raw_data"]), Custom(check_sub_dim)];

const HNSW: &[Rule] = &[
    Integer("M", 2, 2048),
    Integer("efConstruction", 1, i32::MAX),
    Integers(&["ef", "seed_ef", "overview_levels"]),
    Floats(&["refine_k"]),
    Bools(&["refine"]),
];
const HNSW_FLAT: &[Rule] = &[Custom(check_no_refine), Custom(metric_types::check_binary_hnsw)];
const HNSW_REFINED: &[Rule] =
    &[OneOf("refine_type", &["sq4u", "sq6", "sq8", "fp16", "bf16", "fp32", "flat"], "refine type")];
const HNSW_PQ: &[Rule] = &[Custom(|params, dim| check_subquantizers("the", int_param(params, "m", 32), dim))];
const HNSW_PRQ: &[Rule] =
    &[Integer("nrq", 1, 16), Custom(|params, dim| check_subquantizers("a", int_param(params, "m", 2), dim))];

const DISK: &[Rule] = &[
    Integer("max_degree", 1, 2048),
    Integer("search_list_size", 1, i32::MAX),
    Float("pq_code_budget_gb_ratio", 0.0, f32::MAX),
    Float("pq_code_budget_gb", 0.0, f32::MAX),
    Float("build_dram_budget_gb", 0.0, f32::MAX),
    Float("search_cache_budget_gb_ratio", 0.0, f32::MAX),
    Float("search_cache_budget_gb", 0.0, f32::MAX),
    Integers(&["disk_pq_dims", "beamwidth", "min_k", "max_k"]),
    Floats(&["filter_threshold", "num_build_thread_ratio"]),
    Bools(&["accelerate_build"]),
    Custom(check_ratio_format),
];
const AISAQ: &[Rule] = &[
    Integer("max_degree", 1, 512),
    Integer("search_list_size", 1, 512),
    Integer("inline_pq", -1, 2048),
    Integer("pq_cache_size", 0, 1 << 30),
    Integer("pq_read_page_cache_size", 0, 32 << 20),
    Integer("num_entry_points", 0, 1000),
    Integers(&["vectors_beamwidth"]),
    Bools(&["rearrange"]),
    Custom(check_aisaq_sizes),
];

const MINHASH: &[Rule] = &[
    Integer("mh_lsh_aligned_block_size", 4096, i32::MAX),
    Integers(&["refine_k"]),
    Floats(&["mh_lsh_bloom_false_positive_prob"]),
    Bools(&["with_raw_data"]),
    Custom(check_bit_width),
];
const INVERTED: &[Rule] = &[
    FloatBelow("drop_ratio_build", 0.0, 1.0),
    Integers(&["refine_factor"]),
    Floats(&["drop_ratio_search", "dim_max_score_ratio"]),
];

const GPU_METRICS: &[Rule] = &[Metrics(&metric_types::DENSE)];
const GPU_IVF: &[Rule] = &[
    Integers(&["kmeans_n_iters"]),
    Floats(&["refine_ratio", "kmeans_trainset_fraction"]),
    Bools(&["cache_dataset_on_device"]),
];
const GPU_IVF_FLAT: &[Rule] = &[Bools(&["adaptive_centers"])];
const GPU_IVF_PQ: &[Rule] = &[
    Integer("m", 0, 65_536),
    Integer("nbits", 4, 8),
    Floats(&["refine_k", "preferred_shmem_carveout"]),
    Bools(&["refine", "force_random_rotation", "conservative_memory_allocation"]),
];
const GPU_CAGRA: &[Rule] = &[
    Integers(&["intermediate_graph_degree", "graph_degree", "nn_descent_niter", "itopk_size", "max_queries", "ef"]),
    Integers(&["team_size", "search_width", "num_random_samplings", "min_iterations", "max_iterations"]),
    Integers(&["thread_block_size", "hashmap_min_bitlen"]),
    Floats(&["refine_ratio", "hashmap_max_fill_rate"]),
    Bools(&["cache_dataset_on_device", "adapt_for_cpu"]),
    Metrics(&["L2", "IP", "COSINE", "HAMMING"]),
];

pub(super) const fn no_mmap(
    name: &'static str,
    data_types: &'static [DataType],
    rules: &'static [&'static [Rule]],
) -> VectorIndexType {
    VectorIndexType { name, data_types, rules, mmap: false }
}

/// Defines an index type that can be memory-mapped.
pub(super) const fn mmap(
    name: &'static str,
    data_types: &'static [DataType],
    rules: &'static [&'static [Rule]],
) -> VectorIndexType {
    VectorIndexType { name, data_types, rules, mmap: true }
}

const INDEX_TYPES: [VectorIndexType; 23] = [
    mmap("FLAT", DENSE, &[]),
    mmap("IVF_FLAT", DENSE, &[IVF]),
    no_mmap("IVF_FLAT_CC", DENSE, &[IVF, IVF_CONCURRENT]),
    mmap("IVF_SQ8", DENSE, &[IVF, IVF_SQ, IVF_REFINED]),
    no_mmap("IVF_SQ_CC", DENSE, &[IVF, IVF_CONCURRENT, IVF_SQ_CONCURRENT]),
    mmap("IVF_PQ", DENSE, &[IVF, PQ, IVF_PQ, IVF_REFINED]),
    mmap("IVF_RABITQ", DENSE, &[IVF, &[Integers(&["rbq_bits_query"])], IVF_REFINED]),
    mmap("SCANN", DENSE, &[IVF, SCANN]),
    mmap("HNSW", ALL_BUT_SPARSE, &[HNSW, HNSW_FLAT]),
    mmap("HNSW_SQ", DENSE_AND_INT8, &[HNSW, &[Custom(check_sq_type)], HNSW_REFINED]),
    mmap("HNSW_PQ", DENSE_AND_INT8, &[HNSW, PQ, HNSW_PQ, HNSW_REFINED]),
    mmap("HNSW_PRQ", DENSE_AND_INT8, &[HNSW, PQ, HNSW_PRQ, HNSW_REFINED]),
    no_mmap("DISKANN", DENSE, &[DISK]),
    no_mmap("AISAQ", DENSE, &[DISK, AISAQ]),
    mmap("BIN_FLAT", BINARY, &[]),
    mmap("BIN_IVF_FLAT", BINARY, &[IVF, &[Metrics(&metric_types::BINARY_ANN)]]),
    no_mmap("MINHASH_LSH", BINARY, &[MINHASH]),
    mmap("SPARSE_INVERTED_INDEX", SPARSE, &[INVERTED]),
    mmap("SPARSE_WAND", SPARSE, &[INVERTED]),
    no_mmap("GPU_BRUTE_FORCE", &[FloatVector, Float16Vector], &[GPU_METRICS]),
    no_mmap("GPU_IVF_FLAT", GPU_VECTORS, &[IVF, GPU_IVF, GPU_IVF_FLAT, GPU_METRICS]),
    no_mmap("GPU_IVF_PQ", GPU_VECTORS, &[IVF, GPU_IVF, GPU_IVF_PQ, GPU_METRICS]),
    no_mmap("GPU_CAGRA", &[FloatVector, Float16Vector, Int8Vector, BinaryVector], &[GPU_CAGRA]),
];

/// Knowhere's internal types and alternative spellings. Milvus recognizes them, but they support no vector type.
const INTERNAL_TYPES: [VectorIndexType; 12] = [
    mmap("BINFLAT", &[], &[]),
    mmap("IVFBIN", &[], &[]),
    mmap("IVFFLAT", &[], &[]),
    no_mmap("IVFFLATCC", &[], &[]),
    mmap("IVFPQ", &[], &[]),
    mmap("IVFSQ", &[], &[]),
    mmap("IVF_SQ", &[], &[]),
    mmap("IVFRABITQ", &[], &[]),
    no_mmap("SCANN_DVR", &[], &[]),
    mmap("HNSWLIB_DEPRECATED", &[], &[]),
    mmap("SPARSE_INVERTED_INDEX_CC", &[], &[]),
    mmap("SPARSE_WAND_CC", &[], &[]),
];

/// Looks up a vector index type by name, regardless of Milvus' version and build options.
pub(crate) fn find(name: &str) -> Option<&'static VectorIndexType> {
    INDEX_TYPES.iter().chain(&INTERNAL_TYPES).chain(&milvus3::INDEX_TYPES).find(|kind| kind.name == name)
}

/// Looks up a vector index type by name, among those that the nodes' Milvus version and build options provide.
pub(crate) fn find_available(name: &str, settings: &IndexConfig, is_v3: bool) -> Option<&'static VectorIndexType> {
    let is_compiled_in = (settings.gpu || !name.starts_with("GPU_")) && (settings.svs || !name.starts_with("SVS_"));
    find(name).filter(|_| is_compiled_in && (is_v3 || milvus3::INDEX_TYPES.iter().all(|kind| kind.name != name)))
}

impl VectorIndexType {
    /// Adds the defaults that Milvus' proxy adds.
    pub(crate) fn fill_defaults(&self, settings: &IndexConfig, params: &mut ParamMap) {
        if self.name == "DISKANN" {
            let disk = settings.diskann;
            for (key, value) in [
                ("max_degree", disk.max_degree.to_string()),
                ("search_list_size", disk.search_list_size.to_string()),
                ("pq_code_budget_gb_ratio", disk.pq_code_ratio.to_string()),
                ("search_cache_budget_gb_ratio", disk.search_cache_ratio.to_string()),
                ("num_build_thread_ratio", disk.build_threads_ratio.to_string()),
            ] {
                // Milvus' proxy overwrites all of these keys, so an invalid value is replaced instead of rejected.
                if !params.get(key).is_some_and(|user_value| is_valid_diskann_param(key, user_value)) {
                    params.insert(key.to_owned(), value);
                }
            }
        }
        for (key, value) in settings.engine_defaults(self.name) {
            params.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        }
    }

    /// Whether the index supports this vector type, or embedding lists of it if `is_emb_list` is set.
    pub(crate) fn supports(&self, vector: DataType, is_emb_list: bool) -> bool {
        self.data_types.contains(&vector) && (!is_emb_list || EMB_LIST_INDEX_TYPES.contains(&self.name))
    }

    /// Validates the parameters. `dim` is `None` for sparse vectors.
    pub(crate) fn check(&self, params: &ParamMap, dim: Option<i32>, is_v3: bool) -> Result<(), Rejection> {
        let type_rules = self.rules.iter().copied().flatten();
        let all_rules: Vec<&Rule> =
            COMMON.iter().chain(type_rules).chain(milvus3::rules(self.name).filter(|_| is_v3)).collect();
        rules::check(&all_rules, params, dim)?;
        if self.data_types == SPARSE { check_sparse_algorithm(params, is_v3) } else { Ok(()) }
    }
}

/// Whether the value makes a usable index. A graph of degree 1 can be built, but searches find too few rows in it.
fn is_valid_diskann_param(key: &str, value: &str) -> bool {
    let params = ParamMap::from([(key.to_owned(), value.to_owned())]);
    rules::check(&DISK.iter().collect::<Vec<_>>(), &params, None).is_ok() && int_param(&params, "max_degree", 0) != 1
}

/// Returns the dimension if it is not a multiple of `divisor`.
fn indivisible_dim(dim: Option<i32>, divisor: i32) -> Option<i32> {
    dim.filter(|dim| dim.checked_rem(divisor) != Some(0))
}

/// `article` is "a" or "the": knowhere's wording differs between index types.
fn check_subquantizers(article: &str, m: i32, dim: Option<i32>) -> Option<String> {
    let dim = indivisible_dim(dim, m)?;
    Some(format!(
        "The dimension of {article} vector (dim) should be a multiple of the number of subquantizers (m). \
         Dimension: {dim}, m: {m}"
    ))
}

fn check_sub_dim(params: &ParamMap, dim: Option<i32>) -> Option<String> {
    let sub_dim = int_param(params, "sub_dim", 2);
    let dim = indivisible_dim(dim, sub_dim)?;
    Some(format!("The dimension of a vector (dim) should be a multiple of sub_dim. Dimension:{dim}, sub_dim:{sub_dim}"))
}

fn check_code_size(params: &ParamMap, _: Option<i32>) -> Option<String> {
    let error = "compress a vector into (code_size * dim)/8 bytes, code size value should be in 4, 6, 8 and 16";
    (![4, 6, 8, 16].contains(&int_param(params, "code_size", 8))).then(|| error.to_owned())
}

fn check_no_refine(params: &ParamMap, _: Option<i32>) -> Option<String> {
    let refines = params.get("refine").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    (refines || params.contains_key("refine_type")).then(|| "refine is not supported for this index".to_owned())
}

fn check_sq_type(params: &ParamMap, _: Option<i32>) -> Option<String> {
    let is_known = ["sq4u", "sq6", "sq8", "fp16", "bf16"].contains(&params.get("sq_type")?.to_lowercase().as_str());
    (!is_known).then(|| "invalid scalar quantizer type".to_owned())
}

fn check_aisaq_sizes(params: &ParamMap, dim: Option<i32>) -> Option<String> {
    if int_param(params, "inline_pq", -1) > int_param(params, "max_degree", 48) {
        return Some("inline_pq must not be larger than max_degree".to_owned());
    }
    let fits = (0..=dim.unwrap_or(i32::MAX)).contains(&int_param(params, "disk_pq_dims", 0));
    (!fits).then(|| "disk_pq_dims must be from 0 to the dimension of a vector (dim)".to_owned())
}

/// Data nodes parse these ratios in Go, which rejects any characters around the number.
fn check_ratio_format(params: &ParamMap, _: Option<i32>) -> Option<String> {
    let keys = ["pq_code_budget_gb_ratio", "search_cache_budget_gb_ratio", "num_build_thread_ratio"];
    let mut ratios = keys.iter().filter_map(|key| params.get_key_value(*key));
    let (key, value) = ratios.find(|(_, value)| !value.parse().is_ok_and(f32::is_finite))?;
    Some(format!("invalid float value, key: '{key}', value: '{value}'"))
}

fn check_bit_width(params: &ParamMap, _: Option<i32>) -> Option<String> {
    let bits = int_param(params, "mh_element_bit_width", 8);
    (bits % 8 != 0).then(|| format!("mh_element_bit_width ({bits}) should be a multiple of 8"))
}

fn check_sparse_algorithm(params: &ParamMap, is_v3: bool) -> Result<(), Rejection> {
    let supported: &[&str] =
        if is_v3 { &milvus3::SPARSE_ALGORITHMS } else { &["TAAT_NAIVE", "DAAT_WAND", "DAAT_MAXSCORE"] };
    match params.get("inverted_index_algo").filter(|algo| !supported.contains(&algo.as_str())) {
        Some(algo) => Err(Rejection::invalid(format!(
            "sparse inverted index algo {algo} not found or not supported, supported: [{}]",
            supported.join(" ")
        ))),
        None => Ok(()),
    }
}
