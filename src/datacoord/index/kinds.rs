//! The vector index types of knowhere 2.6.17 (Milvus' index library): the vectors that each supports, and the rules and
//! defaults of its parameters. They include the conditions that the library checks only when it builds.

use roost_core::config::Index;
use roost_core::error::Rejection;
use roost_core::pb::schema::DataType;
use roost_core::pb::schema::DataType::{
    BFloat16Vector, BinaryVector, Float16Vector, FloatVector, Int8Vector, SparseFloatVector,
};

use super::params::Map;
use super::rules::Rule::{
    Below, Fraction, Fractions, Integer, Integers, Long, Metrics, Other, Required, Switches, Word,
};
use super::rules::{self, Rule, number};
use super::{metric_types, newer};

/// The index type that leaves all other choices to the server.
pub(crate) const AUTO: &str = "AUTOINDEX";

/// A vector index type.
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    takes: &'static [DataType],
    /// Besides [`ALL`].
    rules: &'static [&'static [Rule]],
    pub(crate) mmap: bool,
}

/// The index types that support one list of vectors per row.
const OF_LISTS: [&str; 7] = ["HNSW", "HNSW_SQ", "HNSW_PQ", "HNSW_PRQ", "IVF_FLAT", "IVF_FLAT_CC", "DISKANN"];

pub(super) const DENSE: &[DataType] = &[FloatVector, Float16Vector, BFloat16Vector];
const DENSE_AND_INT8: &[DataType] = &[FloatVector, Float16Vector, BFloat16Vector, Int8Vector];
const ALL_BUT_SPARSE: &[DataType] = &[FloatVector, Float16Vector, BFloat16Vector, Int8Vector, BinaryVector];
const BINARY: &[DataType] = &[BinaryVector];
const SPARSE: &[DataType] = &[SparseFloatVector];
const ON_GPU: &[DataType] = &[FloatVector, Float16Vector, Int8Vector];

const ALL: &[Rule] = &[
    Long("dim"),
    Integers(&["k", "range_search_k", "trace_flags", "mh_lsh_band"]),
    Fractions(&["vec_field_size_gb", "radius", "range_filter", "range_search_level"]),
    Fractions(&["iterator_refine_ratio", "retrieval_ann_ratio"]),
    Switches(&["retrieve_friendly", "shuffle_build"]),
    // The upper end is the number of the node's cores.
    Integer("num_build_thread", 1, i32::MAX),
    Integer("mh_element_bit_width", 8, 256),
    Fraction("bm25_k1", 0.0, 3.0),
    Fraction("bm25_b", 0.0, 1.0),
    Fraction("bm25_avgdl", 0.0, f32::MAX),
];

pub(super) const IVF: &[Rule] =
    &[Integer("nlist", 1, 65_536), Integers(&["nprobe", "max_empty_result_buckets"]), Switches(&["use_elkan"])];
const IVF_REFINED: &[Rule] = &[
    Switches(&["refine"]),
    Fractions(&["refine_k"]),
    Word("refine_type", &["sq6", "sq8", "fp16", "bf16", "fp32", "flat"], "refine type"),
];
const IVF_SQ: &[Rule] = &[Word("sq_type", &["sq4", "sq6", "sq8"], "sq_type")];
const IVF_CONCURRENT: &[Rule] = &[Integer("ssize", 32, 2048)];
const IVF_SQ_CONCURRENT: &[Rule] = &[Integers(&["code_size"]), Other(code_size)];
const IVF_PQ: &[Rule] = &[Required("m"), Other(|params, dim| parts("a", number(params, "m", 1), dim))];
const PQ: &[Rule] = &[Integer("m", 1, 65_536), Integer("nbits", 1, 24)];
const SCANN: &[Rule] =
    &[Integer("sub_dim", 1, 65_536), Integers(&["reorder_k"]), Switches(&["with_raw_data"]), Other(sub_dim)];

const HNSW: &[Rule] = &[
    Integer("M", 2, 2048),
    Integer("efConstruction", 1, i32::MAX),
    Integers(&["ef", "seed_ef", "overview_levels"]),
    Fractions(&["refine_k"]),
    Switches(&["refine"]),
];
const HNSW_FLAT: &[Rule] = &[Other(unrefined), Other(metric_types::of_binary_graph)];
const HNSW_REFINED: &[Rule] =
    &[Word("refine_type", &["sq4u", "sq6", "sq8", "fp16", "bf16", "fp32", "flat"], "refine type")];
const HNSW_PQ: &[Rule] = &[Other(|params, dim| parts("the", number(params, "m", 32), dim))];
const HNSW_PRQ: &[Rule] = &[Integer("nrq", 1, 16), Other(|params, dim| parts("a", number(params, "m", 2), dim))];

const DISK: &[Rule] = &[
    Integer("max_degree", 1, 2048),
    Integer("search_list_size", 1, i32::MAX),
    Fraction("pq_code_budget_gb_ratio", 0.0, f32::MAX),
    Fraction("pq_code_budget_gb", 0.0, f32::MAX),
    Fraction("build_dram_budget_gb", 0.0, f32::MAX),
    Fraction("search_cache_budget_gb_ratio", 0.0, f32::MAX),
    Fraction("search_cache_budget_gb", 0.0, f32::MAX),
    Integers(&["disk_pq_dims", "beamwidth", "min_k", "max_k"]),
    Fractions(&["filter_threshold", "num_build_thread_ratio"]),
    Switches(&["accelerate_build"]),
    Other(plain_ratios),
];
const AISAQ: &[Rule] = &[
    Integer("max_degree", 1, 512),
    Integer("search_list_size", 1, 512),
    Integer("inline_pq", -1, 2048),
    Integer("pq_cache_size", 0, 1 << 30),
    Integer("pq_read_page_cache_size", 0, 32 << 20),
    Integer("num_entry_points", 0, 1000),
    Integers(&["vectors_beamwidth"]),
    Switches(&["rearrange"]),
    Other(aisaq_sizes),
];

const MINHASH: &[Rule] = &[
    Integer("mh_lsh_aligned_block_size", 4096, i32::MAX),
    Integers(&["refine_k"]),
    Fractions(&["mh_lsh_bloom_false_positive_prob"]),
    Switches(&["with_raw_data"]),
    Other(whole_bytes),
];
const INVERTED: &[Rule] = &[
    Below("drop_ratio_build", 0.0, 1.0),
    Integers(&["refine_factor"]),
    Fractions(&["drop_ratio_search", "dim_max_score_ratio"]),
];

const GPU_METRICS: &[Rule] = &[Metrics(&metric_types::DENSE)];
const GPU_IVF: &[Rule] = &[
    Integers(&["kmeans_n_iters"]),
    Fractions(&["refine_ratio", "kmeans_trainset_fraction"]),
    Switches(&["cache_dataset_on_device"]),
];
const GPU_IVF_FLAT: &[Rule] = &[Switches(&["adaptive_centers"])];
const GPU_IVF_PQ: &[Rule] = &[
    Integer("m", 0, 65_536),
    Integer("nbits", 4, 8),
    Fractions(&["refine_k", "preferred_shmem_carveout"]),
    Switches(&["refine", "force_random_rotation", "conservative_memory_allocation"]),
];
const GPU_CAGRA: &[Rule] = &[
    Integers(&["intermediate_graph_degree", "graph_degree", "nn_descent_niter", "itopk_size", "max_queries", "ef"]),
    Integers(&["team_size", "search_width", "num_random_samplings", "min_iterations", "max_iterations"]),
    Integers(&["thread_block_size", "hashmap_min_bitlen"]),
    Fractions(&["refine_ratio", "hashmap_max_fill_rate"]),
    Switches(&["cache_dataset_on_device", "adapt_for_cpu"]),
    Metrics(&["L2", "IP", "COSINE", "HAMMING"]),
];

pub(super) const fn kind(name: &'static str, takes: &'static [DataType], rules: &'static [&'static [Rule]]) -> Kind {
    Kind { name, takes, rules, mmap: false }
}

/// An index type that can be memory-mapped.
pub(super) const fn mapped(name: &'static str, takes: &'static [DataType], rules: &'static [&'static [Rule]]) -> Kind {
    Kind { name, takes, rules, mmap: true }
}

const KINDS: [Kind; 23] = [
    mapped("FLAT", DENSE, &[]),
    mapped("IVF_FLAT", DENSE, &[IVF]),
    kind("IVF_FLAT_CC", DENSE, &[IVF, IVF_CONCURRENT]),
    mapped("IVF_SQ8", DENSE, &[IVF, IVF_SQ, IVF_REFINED]),
    kind("IVF_SQ_CC", DENSE, &[IVF, IVF_CONCURRENT, IVF_SQ_CONCURRENT]),
    mapped("IVF_PQ", DENSE, &[IVF, PQ, IVF_PQ, IVF_REFINED]),
    mapped("IVF_RABITQ", DENSE, &[IVF, &[Integers(&["rbq_bits_query"])], IVF_REFINED]),
    mapped("SCANN", DENSE, &[IVF, SCANN]),
    mapped("HNSW", ALL_BUT_SPARSE, &[HNSW, HNSW_FLAT]),
    mapped("HNSW_SQ", DENSE_AND_INT8, &[HNSW, &[Other(scalar_quantizer)], HNSW_REFINED]),
    mapped("HNSW_PQ", DENSE_AND_INT8, &[HNSW, PQ, HNSW_PQ, HNSW_REFINED]),
    mapped("HNSW_PRQ", DENSE_AND_INT8, &[HNSW, PQ, HNSW_PRQ, HNSW_REFINED]),
    kind("DISKANN", DENSE, &[DISK]),
    kind("AISAQ", DENSE, &[DISK, AISAQ]),
    mapped("BIN_FLAT", BINARY, &[]),
    mapped("BIN_IVF_FLAT", BINARY, &[IVF, &[Metrics(&metric_types::BINARY_LISTS)]]),
    kind("MINHASH_LSH", BINARY, &[MINHASH]),
    mapped("SPARSE_INVERTED_INDEX", SPARSE, &[INVERTED]),
    mapped("SPARSE_WAND", SPARSE, &[INVERTED]),
    kind("GPU_BRUTE_FORCE", &[FloatVector, Float16Vector], &[GPU_METRICS]),
    kind("GPU_IVF_FLAT", ON_GPU, &[IVF, GPU_IVF, GPU_IVF_FLAT, GPU_METRICS]),
    kind("GPU_IVF_PQ", ON_GPU, &[IVF, GPU_IVF, GPU_IVF_PQ, GPU_METRICS]),
    kind("GPU_CAGRA", &[FloatVector, Float16Vector, Int8Vector, BinaryVector], &[GPU_CAGRA]),
];

/// Types that the library uses itself, and other spellings. Milvus knows them, and builds them for no kind of vectors.
const INTERNAL: [Kind; 12] = [
    mapped("BINFLAT", &[], &[]),
    mapped("IVFBIN", &[], &[]),
    mapped("IVFFLAT", &[], &[]),
    kind("IVFFLATCC", &[], &[]),
    mapped("IVFPQ", &[], &[]),
    mapped("IVFSQ", &[], &[]),
    mapped("IVF_SQ", &[], &[]),
    mapped("IVFRABITQ", &[], &[]),
    kind("SCANN_DVR", &[], &[]),
    mapped("HNSWLIB_DEPRECATED", &[], &[]),
    mapped("SPARSE_INVERTED_INDEX_CC", &[], &[]),
    mapped("SPARSE_WAND_CC", &[], &[]),
];

/// Returns the vector index type with this name, of any build of Milvus.
pub(crate) fn named(name: &str) -> Option<&'static Kind> {
    KINDS.iter().chain(&INTERNAL).chain(&newer::KINDS).find(|kind| kind.name == name)
}

/// Returns the vector index type with this name, if the nodes' version and build of Milvus have it.
pub(crate) fn available(name: &str, settings: &Index, is_3: bool) -> Option<&'static Kind> {
    let is_built = (settings.gpu || !name.starts_with("GPU_")) && (settings.svs || !name.starts_with("SVS_"));
    named(name).filter(|_| is_built && (is_3 || newer::KINDS.iter().all(|kind| kind.name != name)))
}

impl Kind {
    /// Adds the defaults that Milvus' proxy adds.
    pub(crate) fn complete(&self, settings: &Index, params: &mut Map) {
        if self.name == "DISKANN" {
            let disk = settings.diskann;
            for (key, value) in [
                ("max_degree", disk.max_degree.to_string()),
                ("search_list_size", disk.search_list_size.to_string()),
                ("pq_code_budget_gb_ratio", disk.pq_code_ratio.to_string()),
                ("search_cache_budget_gb_ratio", disk.search_cache_ratio.to_string()),
                ("num_build_thread_ratio", disk.build_threads_ratio.to_string()),
            ] {
                // The proxy replaces all of these, so Milvus' clients get no error for any value.
                if !params.get(key).is_some_and(|own| suits_diskann(key, own)) {
                    params.insert(key.to_owned(), value);
                }
            }
        }
        for (key, value) in settings.engine_defaults(self.name) {
            params.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        }
    }

    /// Whether this index type supports such vectors, or lists of them.
    pub(crate) fn takes(&self, vector: DataType, in_lists: bool) -> bool {
        self.takes.contains(&vector) && (!in_lists || OF_LISTS.contains(&self.name))
    }

    /// Checks the parameters for vectors of `dim` dimensions; sparse vectors have none.
    pub(crate) fn check(&self, params: &Map, dim: Option<i32>, is_3: bool) -> Result<(), Rejection> {
        let own = self.rules.iter().copied().flatten();
        let all: Vec<&Rule> = ALL.iter().chain(own).chain(newer::rules(self.name).filter(|_| is_3)).collect();
        rules::check(&all, params, dim)?;
        if self.takes == SPARSE { check_sparse_algorithm(params, is_3) } else { Ok(()) }
    }
}

/// Whether the value makes a usable index. A graph of degree 1 can be built, but searches find too few rows in it.
fn suits_diskann(key: &str, value: &str) -> bool {
    let alone = Map::from([(key.to_owned(), value.to_owned())]);
    rules::check(&DISK.iter().collect::<Vec<_>>(), &alone, None).is_ok() && number(&alone, "max_degree", 0) != 1
}

/// Returns the dimension if it cannot be split into parts by this number.
fn undivided(dim: Option<i32>, divisor: i32) -> Option<i32> {
    dim.filter(|dim| dim.checked_rem(divisor) != Some(0))
}

fn parts(article: &str, parts: i32, dim: Option<i32>) -> Option<String> {
    let dim = undivided(dim, parts)?;
    Some(format!(
        "The dimension of {article} vector (dim) should be a multiple of the number of subquantizers (m). \
         Dimension: {dim}, m: {parts}"
    ))
}

fn sub_dim(params: &Map, dim: Option<i32>) -> Option<String> {
    let sub_dim = number(params, "sub_dim", 2);
    let dim = undivided(dim, sub_dim)?;
    Some(format!("The dimension of a vector (dim) should be a multiple of sub_dim. Dimension:{dim}, sub_dim:{sub_dim}"))
}

fn code_size(params: &Map, _: Option<i32>) -> Option<String> {
    let fault = "compress a vector into (code_size * dim)/8 bytes, code size value should be in 4, 6, 8 and 16";
    (![4, 6, 8, 16].contains(&number(params, "code_size", 8))).then(|| fault.to_owned())
}

fn unrefined(params: &Map, _: Option<i32>) -> Option<String> {
    let refines = params.get("refine").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    (refines || params.contains_key("refine_type")).then(|| "refine is not supported for this index".to_owned())
}

fn scalar_quantizer(params: &Map, _: Option<i32>) -> Option<String> {
    let is_known = ["sq4u", "sq6", "sq8", "fp16", "bf16"].contains(&params.get("sq_type")?.to_lowercase().as_str());
    (!is_known).then(|| "invalid scalar quantizer type".to_owned())
}

fn aisaq_sizes(params: &Map, dim: Option<i32>) -> Option<String> {
    if number(params, "inline_pq", -1) > number(params, "max_degree", 48) {
        return Some("inline_pq must not be larger than max_degree".to_owned());
    }
    let fits = (0..=dim.unwrap_or(i32::MAX)).contains(&number(params, "disk_pq_dims", 0));
    (!fits).then(|| "disk_pq_dims must be from 0 to the dimension of a vector (dim)".to_owned())
}

/// Data nodes read these in Go, which allows nothing around the number.
fn plain_ratios(params: &Map, _: Option<i32>) -> Option<String> {
    let keys = ["pq_code_budget_gb_ratio", "search_cache_budget_gb_ratio", "num_build_thread_ratio"];
    let mut given = keys.iter().filter_map(|key| params.get_key_value(*key));
    let (key, value) = given.find(|(_, value)| !value.parse().is_ok_and(f32::is_finite))?;
    Some(format!("invalid float value, key: '{key}', value: '{value}'"))
}

fn whole_bytes(params: &Map, _: Option<i32>) -> Option<String> {
    let bits = number(params, "mh_element_bit_width", 8);
    (bits % 8 != 0).then(|| format!("mh_element_bit_width ({bits}) should be a multiple of 8"))
}

fn check_sparse_algorithm(params: &Map, is_3: bool) -> Result<(), Rejection> {
    let known: &[&str] = if is_3 { &newer::SPARSE_ALGORITHMS } else { &["TAAT_NAIVE", "DAAT_WAND", "DAAT_MAXSCORE"] };
    match params.get("inverted_index_algo").filter(|given| !known.contains(&given.as_str())) {
        Some(given) => Err(Rejection::invalid(format!(
            "sparse inverted index algo {given} not found or not supported, supported: [{}]",
            known.join(" ")
        ))),
        None => Ok(()),
    }
}
