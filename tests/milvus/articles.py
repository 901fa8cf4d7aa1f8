"""A collection with long TEXT values, and the steps of its life on Storage V3."""

from typing import Any

import table
from books import STRONG, Row, create_index
from life import WAITING, compact
from processes import eventually
from pymilvus import DataType, FieldSchema, Function, FunctionType, MilvusClient, MilvusException
from table import INDEXED_ROWS, NAME

ROWS = 4 * INDEXED_ROWS
# Every hundredth row has a value that goes into a LOB file, and a title with a rare word.
RARE = range(0, ROWS, 100)


def body(key: int) -> str:
    return f"{key:09} " * (8000 if key in RARE else 2)


def article(key: int) -> Row:
    title = "a rare bird" if key in RARE else "a common bird"
    return table.row(key) | {"title": title, "body": body(key), "details": {"shelf": key % 100}}


def add_bm25(client: MilvusClient) -> None:
    function = Function("bm25", FunctionType.BM25, ["title"], ["words"])
    index = client.prepare_index_params()
    index.add_index("words", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
    client.add_function_field(NAME, FieldSchema("words", DataType.SPARSE_FLOAT_VECTOR), function, index, **WAITING)


def search_rare(client: MilvusClient) -> set[int]:
    return {hit["id"] for hit in client.search(NAME, ["rare"], anns_field="words", limit=ROWS, **STRONG)[0]}


def search_rare_if_shown(client: MilvusClient) -> set[int] | None:
    """Returns None while the proxy does not know the output, or a query node its index."""
    try:
        return search_rare(client)
    except MilvusException as error:
        assert "fieldName(words) not found" in str(error) or "words is not loaded" in str(error), error
        return None


def data_segments(client: MilvusClient) -> list[Any]:
    return [each for each in table.segments(client) if each.level_name != "L0"]


def compact_deletes(client: MilvusClient) -> None:
    def is_done() -> bool:
        compact(client, NAME, is_l0=True)
        return all(each.level_name != "L0" for each in table.segments(client))

    client.flush(NAME, **WAITING)
    eventually("no delete is left in level 0", is_done)


class Articles:
    """Knows which rows a query must find."""

    def __init__(self, client: MilvusClient) -> None:
        self.client = client
        self.keys: set[int] = set()
        self.has_function = False

    def write(self) -> None:
        schema = table.schema()
        schema.add_field("title", DataType.VARCHAR, max_length=100, enable_analyzer=True, enable_match=True)
        schema.add_field("body", DataType.TEXT)
        schema.add_field("details", DataType.JSON)
        table.create(self.client, schema, shards=2)
        create_index(self.client, NAME, field_name="vector", index_type="IVF_FLAT", metric_type="L2")
        self.client.load_collection(NAME, **WAITING)
        for keys in (range(ROWS // 2), range(ROWS // 2, ROWS)):
            self.client.insert(NAME, [article(key) for key in keys], **WAITING)
            self.keys |= set(keys)
            table.flush_and_sort(self.client)

    def remove(self, keys: range) -> None:
        self.client.delete(NAME, list(keys), **WAITING)
        self.keys -= set(keys)

    def delete(self) -> None:
        """So few that no segment is rewritten: the deletes stay in the manifests."""
        self.remove(range(0, ROWS, 70))
        compact_deletes(self.client)

    def compact(self) -> None:
        """Deletes enough that the LOB files are rewritten."""

        def is_done() -> bool:
            compact(self.client, NAME)
            return sum(each.num_rows for each in data_segments(self.client)) == len(self.keys)

        self.remove(range(0, ROWS, 3))
        compact_deletes(self.client)
        eventually("the deleted rows leave the segments", is_done)

    def add_function(self) -> None:
        add_bm25(self.client)
        self.has_function = True
        eventually("the proxy shows the index", lambda: "words" in self.client.list_indexes(NAME))
        eventually("the index is built", lambda: not self.client.describe_index(NAME, "words")["pending_index_rows"])
        counts = self.client.get_collection_stats(NAME, **WAITING)
        assert counts["schema_version_consistent_segments"] == counts["schema_version_total_segments"]
        eventually("the older rows are found", lambda: search_rare_if_shown(self.client) == self.keys & set(RARE))

    def assert_rows(self) -> None:
        found = self.client.query(NAME, "id >= 0", ["body"], **STRONG)
        assert {row["id"] for row in found} == self.keys
        assert [row["id"] for row in found if row["body"] != body(row["id"])] == []
        assert table.count(self.client) == len(self.keys)
        rare = self.keys & set(RARE)
        assert table.count(self.client, 'TEXT_MATCH(title, "rare")') == len(rare)
        assert table.count(self.client, 'details["shelf"] == 0') == len(rare)
        assert not self.has_function or search_rare(self.client) == rare

    def assert_rows_in_files(self) -> None:
        self.client.release_collection(NAME, **WAITING)
        self.client.load_collection(NAME, **WAITING)
        self.assert_rows()
