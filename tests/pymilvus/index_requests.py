"""Requests for vector indexes whose answers Milvus' engine decides. `recorded/engine.jsonl.xz` has those answers.

Each field has an index already. So a request that passes the checks is refused as a second index, and changes nothing.
"""

import itertools
from collections.abc import Iterator
from typing import Any

Call = dict[str, Any]

# One collection per vector kind: its type, its first index, and the metrics to try. The first metric is valid.
DENSE = ("L2", "HAMMING", "MAX_SIM")
FIELDS = {
    "FloatVector": ("FLAT", DENSE),
    "Float16Vector": ("FLAT", DENSE[:1]),
    "BFloat16Vector": ("FLAT", DENSE[:1]),
    "Int8Vector": ("HNSW", DENSE),
    "BinaryVector": ("BIN_FLAT", ("HAMMING", "JACCARD", "SUBSTRUCTURE", "MHJACCARD", "L2")),
    "SparseFloatVector": ("SPARSE_WAND", ("IP", "BM25", "L2")),
    "ArrayOfVector": ("HNSW", ("MAX_SIM", "MAX_SIM_L2", "MAX_SIM_HAMMING", "L2", "HAMMING")),
}
IVF = "nlist nprobe use_elkan ensure_topk_full max_empty_result_buckets"
REFINE = "refine refine_k refine_type"
HNSW = f"M efConstruction ef seed_ef overview_levels {REFINE}"
# Omits the parameters that a proxy overrides with its own settings.
DISK = """pq_code_budget_gb build_dram_budget_gb disk_pq_dims search_cache_budget_gb accelerate_build warm_up beamwidth
    min_k filter_threshold"""
AISAQ = "inline_pq pq_cache_size pq_read_page_cache_size num_entry_points vectors_beamwidth rearrange"
MINHASH = "mh_lsh_aligned_block_size mh_lsh_bloom_false_positive_prob refine_k with_raw_data"
COMMON = """k dim radius range_search_k range_filter vec_field_size_gb retrieve_friendly shuffle_build trace_visit
    bm25_k1 bm25_b bm25_avgdl mh_lsh_band mh_element_bit_width mmap.enabled unknown"""
# Index types, with their vectors and their parameters.
TYPES = {
    "FLAT": ("FloatVector", COMMON),
    "IVF_FLAT": ("FloatVector", IVF),
    "IVF_FLAT_CC": ("FloatVector", "nlist ssize"),
    "IVF_SQ8": ("FloatVector", f"nlist sq_type {REFINE}"),
    "IVF_SQ_CC": ("FloatVector", "nlist ssize code_size"),
    "IVF_PQ": ("FloatVector", f"nlist m nbits {REFINE}"),
    "IVF_RABITQ": ("FloatVector", f"nlist rbq_bits_query {REFINE}"),
    "SCANN": ("FloatVector", "nlist sub_dim reorder_k with_raw_data k"),
    "HNSW": ("FloatVector", HNSW),
    "HNSW_SQ": ("FloatVector", f"M sq_type {REFINE}"),
    "HNSW_PQ": ("FloatVector", f"M m nbits {REFINE}"),
    "HNSW_PRQ": ("FloatVector", f"M m nbits nrq {REFINE}"),
    "DISKANN": ("FloatVector", DISK),
    "AISAQ": ("FloatVector", f"max_degree search_list_size disk_pq_dims {AISAQ}"),
    "BIN_FLAT": ("BinaryVector", "nlist"),
    "BIN_IVF_FLAT": ("BinaryVector", "nlist nprobe"),
    "MINHASH_LSH": ("BinaryVector", MINHASH),
    "SPARSE_INVERTED_INDEX": ("SparseFloatVector", "drop_ratio_build drop_ratio_search refine_factor dim"),
    "SPARSE_WAND": ("SparseFloatVector", "drop_ratio_build dim_max_score_ratio inverted_index_algo"),
}
OTHER_TYPES = """BINFLAT IVFBIN IVFFLAT IVFFLATCC IVFPQ IVFSQ IVF_SQ IVFRABITQ SCANN_DVR HNSWLIB_DEPRECATED
    HNSW_DEPRECATED SPARSE_INVERTED_INDEX_CC SPARSE_WAND_CC GPU_CAGRA INVERTED BITMAP STL_SORT Trie NGRAM RTREE HYBRID
    hnsw""".split()
SWITCHES = "use_elkan refine with_raw_data accelerate_build rearrange retrieve_friendly shuffle_build".split()
VALUES = ["", "x", "-1", "0", "1", " 8", "32", "3.1", "2x", "1e3", "70000", "9999999999", "1e50", "nan", "True", "SQ8"]


def call(name: str, collection: str, **fields: object) -> Call:
    return {"scene": "engine", "call": name, "req": {"collection_name": collection, **fields}}


def index(vectors: str, kind: str, metric: str, params: dict[str, str], name: str = "second") -> Call:
    needed = {"m": "4"} if kind == "IVF_PQ" and params else {}
    pairs = {"index_type": kind, "metric_type": metric} | needed | params
    field = "list[v]" if vectors == "ArrayOfVector" else "v"
    extra = [{"key": key, "value": value} for key, value in pairs.items()]
    return call("CreateIndex", vectors, field_name=field, index_name=name, extra_params=extra)


def schema(vectors: str) -> dict[str, object]:
    key = {"name": "id", "data_type": "Int64", "is_primary_key": True}
    dim = [{"key": "dim", "value": "32"}]
    field = {"name": "v", "data_type": vectors, "type_params": [] if vectors == "SparseFloatVector" else dim}
    if vectors != "ArrayOfVector":
        return {"name": vectors, "fields": [key, field]}
    member = field | {"element_type": "FloatVector", "type_params": [*dim, {"key": "max_capacity", "value": "4"}]}
    return {"name": vectors, "fields": [key], "struct_array_fields": [{"name": "list", "fields": [member]}]}


def pairs_of_types() -> Iterator[Call]:
    for kind in [*TYPES, *OTHER_TYPES]:
        for vectors, (_, metrics) in FIELDS.items():
            yield from (index(vectors, kind, metric, {}) for metric in metrics)
        for vectors in ("FloatVector", "BinaryVector"):
            for params in ({"dim": "8"}, {"mmap.enabled": "true"}):
                yield index(vectors, kind, FIELDS[vectors][1][0], params)
        yield call("CreateIndex", "FloatVector", field_name="id", extra_params=[{"key": "index_type", "value": kind}])
        yield call("DropIndex", "FloatVector", index_name="id")


def parameters() -> Iterator[Call]:
    for kind, (vectors, names) in TYPES.items():
        metric = FIELDS[vectors][1][0]
        for key, value in itertools.product(names.split(), VALUES):
            yield index(vectors, kind, metric, {key: value})
        # Two errors that the engine detects in different steps. Within a step, it checks in hash table order.
        for first, second in itertools.permutations(names.split(), 2):
            if second not in SWITCHES:
                yield index(vectors, kind, metric, {first: "-7", second: "x"})


def calls() -> Iterator[Call]:
    for vectors, (kind, metrics) in FIELDS.items():
        yield call("CreateCollection", vectors, schema=schema(vectors))
        yield index(vectors, kind, metrics[0], {}, "first")
    yield from pairs_of_types()
    yield from parameters()
    yield from (call("DropCollection", vectors) for vectors in FIELDS)
