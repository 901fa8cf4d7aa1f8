"""The collection for comparing Roost with Milvus: its schema, indexes and rows, and queries with known results."""

import random
from collections.abc import Callable, Iterable
from functools import cache
from typing import Any

from processes import PATIENCE_SECONDS
from pymilvus import DataType, Function, FunctionType, MilvusClient

Row = dict[str, Any]

NAME = "books"
DIMENSION = 8
LISTS = 16
STRONG = {"consistency_level": "Strong", "timeout": PATIENCE_SECONDS}
# With all lists probed the search is exact, so two clusters must find the same rows.
INDEXES: list[Row] = [
    {"field_name": "dense", "index_type": "IVF_FLAT", "metric_type": "L2", "params": {"nlist": LISTS}},
    {"field_name": "sparse", "index_type": "SPARSE_INVERTED_INDEX", "metric_type": "BM25"},
    {"field_name": "year", "index_type": "INVERTED"},
    {
        "field_name": "details",
        "index_name": "shelf",
        "index_type": "INVERTED",
        "params": {"json_path": 'details["shelf"]', "json_cast_type": "double"},
    },
]
FILTERS: dict[str, Callable[[Row], bool]] = {
    "year == 1984": lambda row: row["year"] == 1984,
    'details["shelf"] == 7 and year < 1950': lambda row: row["details"]["shelf"] == 7 and row["year"] < 1950,
    'details["pages"] > 995': lambda row: row["details"]["pages"] > 995,
    "tenant == 3 and year > 1990": lambda row: row["tenant"] == 3 and row["year"] > 1990,
    'TEXT_MATCH(text, "topic12")': lambda row: "topic12" in row["text"].split(),
}


def schema() -> Any:
    declared = MilvusClient.create_schema(auto_id=False)
    declared.add_field("id", DataType.INT64, is_primary=True)
    declared.add_field("tenant", DataType.INT64, is_partition_key=True)
    declared.add_field("year", DataType.INT64)
    analyzed = {"enable_analyzer": True, "analyzer_params": {"type": "standard"}, "enable_match": True}
    declared.add_field("text", DataType.VARCHAR, max_length=200, **analyzed)
    declared.add_field("details", DataType.JSON)
    declared.add_field("dense", DataType.FLOAT_VECTOR, dim=DIMENSION)
    declared.add_field("sparse", DataType.SPARSE_FLOAT_VECTOR)
    declared.add_function(Function("bm25", FunctionType.BM25, ["text"], ["sparse"]))
    return declared


def vector(seed: int) -> list[float]:
    """Whole numbers, so that no rounding decides which row is nearer."""
    return [float(value) for value in random.Random(seed).choices(range(1000), k=DIMENSION)]


@cache
def book(key: int) -> Row:
    return {
        "id": key,
        "tenant": key % 11,
        "year": 1900 + key % 101,
        "text": f"a book on topic{key % 4999} by author{key % 97}",
        "details": {"shelf": key % 53, "pages": key % 1000},
        "dense": vector(key),
    }


def newer_book(key: int) -> Row:
    """A row with the fields that are added later."""
    return book(key) | {"review": f"{key % 5} stars", "cover": vector(-key)}


def create_index(client: MilvusClient, collection: str, **index: object) -> None:
    indexes = MilvusClient.prepare_index_params()
    indexes.add_index(**index)
    client.create_index(collection, indexes, timeout=PATIENCE_SECONDS)


def distance(one: list[float], other: list[float]) -> float:
    return sum((a - b) ** 2 for a, b in zip(one, other, strict=True))


def search(client: MilvusClient) -> list[list[int]]:
    queries = [vector(-seed) for seed in (1, 2, 3)]
    probing = {"params": {"nprobe": LISTS}}
    found = client.search(NAME, queries, anns_field="dense", limit=10, search_params=probing, **STRONG)
    by_text = client.search(NAME, ["topic7"], anns_field="sparse", limit=100, **STRONG)[0]
    return [*([hit["id"] for hit in hits] for hits in found), sorted(hit["id"] for hit in by_text)]


def expected_search(keys: Iterable[int]) -> list[list[int]]:
    rows = [book(key) for key in sorted(keys)]
    found = []
    for query in (vector(-seed) for seed in (1, 2, 3)):
        nearest = sorted((distance(row["dense"], query), row["id"]) for row in rows)[:10]
        found.append([key for _, key in nearest])
    return [*found, [row["id"] for row in rows if "topic7" in row["text"].split()]]


def filter_rows(client: MilvusClient) -> list[list[int]]:
    found = [sorted(row["id"] for row in client.query(NAME, text, ["id"], **STRONG)) for text in FILTERS]
    return [*found, [client.query(NAME, output_fields=["count(*)"], **STRONG)[0]["count(*)"]]]


def expected_filter(keys: Iterable[int]) -> list[list[int]]:
    rows = [book(key) for key in sorted(keys)]
    return [*([row["id"] for row in rows if passes(row)] for passes in FILTERS.values()), [len(rows)]]
