"""TEXT fields, and functions that are added to existing rows."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from pymilvus import DataType, Function, FunctionType, MilvusClient
from test_fields import Refused, books, ids_of_fields, load
from waiting import wait_for


def test_text_needs_storage_v3_and_keeps_it(
    client: MilvusClient, refused: Refused, ctl: Callable[..., Any], storage: Path, name: str
) -> None:
    schema = books().add_field("story", DataType.TEXT)
    assert "requires StorageV3" in refused(1100, lambda: client.create_collection(name, schema=schema))
    ctl("config", "set", "tasks.storage_v3=true")
    try:
        client.create_collection(name, schema=schema)
    finally:
        ctl("config", "unset", "tasks.storage_v3")
    story = "long " * 20_000
    client.insert(name, [{"id": 1, "vector": [1, 0], "story": story}])
    client.flush(name)
    load(client, name)
    wait_for(lambda: client.list_loaded_segments(name), "the sorted segment is loaded")
    assert client.query(name, "id == 1", ["story"])[0]["story"] == story
    assert any(storage.glob(f"insert_log/{client.describe_collection(name)['collection_id']}/*/lobs/*/_data/*.vx"))
    client.drop_collection(name)


def test_an_added_function_is_backfilled(client: MilvusClient, name: str) -> None:
    schema = books().add_field("text", DataType.VARCHAR, max_length=99, enable_analyzer=True)
    client.create_collection(name, schema=schema)
    client.insert(name, [{"id": 1, "vector": [1, 0], "text": "some words"}])
    client.flush(name)
    wait_for(lambda: [one.is_sorted for one in client.list_persistent_segments(name)] == [True], "the sort has ended")

    field = MilvusClient.create_field_schema("scores", DataType.SPARSE_FLOAT_VECTOR)
    index = MilvusClient.prepare_index_params()
    index.add_index("scores", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
    client.add_function_field(name, field, Function("bm25", FunctionType.BM25, ["text"], ["scores"]), index)
    assert "scores" in ids_of_fields(client, name)
    assert client.list_indexes(name) == ["scores"]

    def progress() -> list[int]:
        stats = client.get_collection_stats(name)
        return [int(stats[f"schema_version_{kind}_segments"]) for kind in ("consistent", "total")]

    wait_for(lambda: progress() == [1, 1], "the backfill has ended")
    client.drop_collection(name)
