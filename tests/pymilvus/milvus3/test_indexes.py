"""The kinds of indexes that Milvus 3.0 adds."""

from collections.abc import Callable
from typing import Any

from local_cluster import CALL_SECONDS
from pymilvus import DataType, MilvusClient

Refused = Callable[[int, Callable[[], object]], str]
# Enough for a data node to build an index.
ROWS = 1100


def index(client: MilvusClient, name: str, field: str, kind: str, **params: Any) -> None:
    """Returns when the index is built."""
    wanted = MilvusClient.prepare_index_params()
    wanted.add_index(field, index_type=kind, index_name=field, **params)
    client.create_index(name, wanted, timeout=6 * CALL_SECONDS)


def test_a_new_kind_is_built_and_loaded(client: MilvusClient, name: str, ctl: Callable[..., Any]) -> None:
    schema = MilvusClient.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    client.create_collection(name, schema=schema, timeout=CALL_SECONDS)
    client.insert(name, [{"id": key, "vector": [key, 0]} for key in range(ROWS)], timeout=CALL_SECONDS)
    client.flush(name, timeout=6 * CALL_SECONDS)
    index(client, name, "vector", "FAISS", metric_type="L2", params={"faiss_index_name": "IVF8,Flat"})
    client.alter_index_properties(name, "vector", {"warmup": "async"}, timeout=CALL_SECONDS)
    client.load_collection(name, timeout=6 * CALL_SECONDS)
    assert client.search(name, [[7, 0]], limit=1, consistency_level="Strong", timeout=CALL_SECONDS)[0][0]["id"] == 7
    used = {feature["name"] for feature in ctl("node", "features")["features"] if feature["first_used_ms"]}
    assert "a new kind of index" in used
    client.drop_collection(name, timeout=CALL_SECONDS)


def test_kinds_that_need_a_higher_index_version_name_it(client: MilvusClient, name: str, refused: Refused) -> None:
    schema = MilvusClient.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("words", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_field("notes", DataType.JSON)
    client.create_collection(name, schema=schema, timeout=CALL_SECONDS)

    def sparse(algorithm: str) -> None:
        params = {"inverted_index_algo": algorithm}
        index(client, name, "words", "SPARSE_INVERTED_INDEX", metric_type="IP", params=params)

    path = {"json_path": 'notes["year"]', "json_cast_type": "double"}
    reason = refused(1100, lambda: index(client, name, "notes", "STL_SORT", params=path))
    assert "requires scalar index engine version >= 4, current resolved version: 3" in reason
    assert "index.vector_version 10" in refused(1100, lambda: sparse("SINDI"))
    assert "invalid index type" in refused(1100, lambda: index(client, name, "words", "SVS_FLAT", metric_type="IP"))
    sparse("BLOCK_MAX_WAND")
    assert client.list_indexes(name) == ["words"]
    client.drop_collection(name, timeout=CALL_SECONDS)
