"""Milvus 3.0 features, verified against the state and behaviour of real nodes. Needs the newest pymilvus."""

import io
import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import servers
import table
from books import STRONG, create_index
from deployment import ROLES, Milvus, UnderRoost, under_roost
from life import WAITING, compact
from processes import eventually
from pymilvus import DataType, Function, FunctionType, MilvusClient, MilvusException
from table import INDEXED_ROWS, NAME, rest_data

SETTINGS = {
    "ROOST_QUOTA_FLUSH": "{enabled: false}",
    "ROOST_COMPACTION_INTERVAL_MS": "2000",
    "ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS": "0",
    "ROOST_OBJECT_STORAGE_GC_MISSING_TOLERANCE_MS": "0",
    "ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS": "1000",
}


@pytest.fixture(scope="module")
def cluster(milvus: Milvus, tmp_path_factory: pytest.TempPathFactory) -> Iterator[UnderRoost]:
    with under_roost(milvus, tmp_path_factory.mktemp("features"), ROLES, **SETTINGS) as running:
        if running.version() == "2.6":
            pytest.skip("these features need Milvus 3.0")
        servers.allow_listings()
        yield running


def put(file: str, content: str) -> None:
    servers.store().put_object(servers.BUCKET, file, io.BytesIO(content.encode()), len(content))


def logs(client: MilvusClient) -> set[str]:
    return servers.files(f"files/insert_log/{table.collection_id(client)}/")


def stored_rows(client: MilvusClient) -> int:
    segments = client.list_persistent_segments(NAME, **WAITING)
    return sum(segment.num_rows for segment in segments if segment.level_name != "L0")


def collect(cluster: UnderRoost, garbage: set[str]) -> None:
    def is_collected() -> bool:
        cluster.roost.command("ctl", "--yes", "gc", "run", "--wait")
        return not garbage & servers.files("files/")

    assert garbage
    eventually("the garbage is deleted", is_collected)


def reload(client: MilvusClient) -> None:
    """Afterwards all rows come from files."""
    table.flush_and_sort(client)
    client.release_collection(NAME, **WAITING)
    client.load_collection(NAME, **WAITING)


def delete_and_compact(client: MilvusClient, keys: range) -> None:
    left = stored_rows(client) - len(keys)
    client.delete(NAME, list(keys), **WAITING)
    table.flush_and_sort(client)

    def is_compacted() -> bool:
        compact(client, NAME, is_l0=True)
        compact(client, NAME)
        return stored_rows(client) <= left

    eventually("the deleted rows leave the segments", is_compacted)


def fill_with_all_kinds_of_files(cluster: UnderRoost, client: MilvusClient, rows: int) -> None:
    schema = table.schema()
    schema.add_field("text", DataType.VARCHAR, max_length=100, enable_analyzer=True, enable_match=True, nullable=True)
    schema.add_field("details", DataType.JSON, nullable=True)
    table.create(client, schema, shards=2)
    table.insert(client, range(rows), text="a word", details={"shelf": 1})
    table.flush_and_sort(client)
    create_index(client, NAME, field_name="version", index_type="INVERTED")
    table.load(client)
    eventually("all indexes are loaded", partial(has_all_indexes, cluster, table.collection_id(client)))


def has_all_indexes(cluster: UnderRoost, collection: int) -> bool:
    loaded = table.loaded_segments(cluster, collection)
    indexed = all(table.index_types(each) == {"FLAT", "INVERTED"} and each.json_stats_info for each in loaded)
    return bool(loaded) and indexed


def restore(client: MilvusClient, snapshot: str, target: str) -> int:
    """Returns the id of the new collection."""
    job = client.restore_snapshot(snapshot, NAME, target, **WAITING)

    def is_restored() -> bool:
        described = client.get_restore_snapshot_state(job, **WAITING)
        assert "Failed" not in described.state, described
        return "Completed" in described.state

    eventually("the restore ends", is_restored)
    return int(client.describe_collection(target, **WAITING)["collection_id"])


def test_a_snapshot_has_the_writes_that_were_not_flushed(client: MilvusClient) -> None:
    keys = table.write_past_a_flush(client)
    client.upsert(NAME, [table.row(key) for key in range(50, 60)], **WAITING)
    client.create_snapshot("cut", NAME, **WAITING)
    table.insert(client, range(110, 120))
    restore(client, "cut", "restored")
    client.load_collection("restored", **WAITING)
    assert {row["id"] for row in client.query("restored", "id >= 0", ["id"], **STRONG)} == keys
    assert client.query("restored", "", ["count(*)"], **STRONG)[0]["count(*)"] == len(keys)


def test_a_snapshot_brings_back_rows_after_garbage_collection(cluster: UnderRoost, client: MilvusClient) -> None:
    rows = 2 * INDEXED_ROWS
    fill_with_all_kinds_of_files(cluster, client, rows)
    # These deletes are in level 0 at the time of the snapshot, or have just left it.
    client.delete(NAME, list(range(10)), **WAITING)
    client.flush(NAME, **WAITING)
    before = table.versions(client)
    client.create_snapshot("before", NAME, **WAITING)
    segments = {str(segment.segment_id) for segment in client.list_persistent_segments(NAME, **WAITING)}
    kept = {file for file in logs(client) if file.split("/")[4] in segments}

    # The first compaction writes files that no snapshot references, and the second turns them into garbage.
    earlier = logs(client)
    delete_and_compact(client, range(10, 1000))
    between = logs(client) - earlier
    delete_and_compact(client, range(1000, 2000))
    collect(cluster, between)
    assert kept and kept <= logs(client)
    assert set(table.versions(client)) == set(range(2000, rows))

    restored = restore(client, "before", "restored")
    # The copy must not need the files of its source.
    client.drop_snapshot("before", NAME, **WAITING)
    collect(cluster, kept)
    client.load_collection("restored", **WAITING)
    assert {row["id"]: row["version"] for row in client.query("restored", "id >= 0", ["version"], **STRONG)} == before
    assert has_all_indexes(cluster, restored)
    for folder in ("text_log", "json_stats"):
        assert any(f"/{restored}/" in file for file in servers.files(f"files/{folder}/")), folder
    matching = client.query("restored", 'TEXT_MATCH(text, "word") and details["shelf"] == 1', ["count(*)"], **STRONG)
    assert matching[0]["count(*)"] == len(before)
    # Deletes are routed by key, so each restored shard must hold the rows of the matching source shard.
    client.delete("restored", list(range(10, 20)), **WAITING)
    client.insert("restored", [table.row(rows)], **WAITING)
    assert {row["id"] for row in client.query("restored", "id >= 0", ["id"], **STRONG)} == {*range(20, rows + 1)}


def test_a_field_with_the_name_of_a_dropped_one_is_empty(cluster: UnderRoost, client: MilvusClient) -> None:
    schema = table.schema()
    schema.add_field("extra", DataType.INT64)
    table.create(client, schema)
    table.insert(client, range(INDEXED_ROWS), extra=7)
    table.flush_and_sort(client)
    create_index(client, NAME, field_name="extra", index_type="INVERTED")
    table.load(client)
    assert table.count(client, "extra == 7") == INDEXED_ROWS
    client.drop_collection_field(NAME, "extra", **WAITING)
    assert client.list_indexes(NAME, **WAITING) == ["vector"]
    table.insert(client, [INDEXED_ROWS])
    client.add_collection_field(NAME, "extra", DataType.INT64, nullable=True, **WAITING)
    table.insert(client, [INDEXED_ROWS + 1], extra=7)
    assert table.count(client, "extra == 7") == 1
    table.flush_and_sort(client)
    delete_and_compact(client, range(500))
    reload(client)
    assert (table.count(client, "extra == 7"), table.count(client)) == (1, INDEXED_ROWS + 2 - 500)


def test_an_added_struct_field_takes_rows(client: MilvusClient) -> None:
    table.create(client)
    table.insert(client, range(10))
    table.flush_and_sort(client)
    table.load(client)
    struct = client.create_struct_field_schema()
    struct.add_field("page", DataType.INT64)
    client.add_collection_struct_field(NAME, "notes", struct, max_capacity=4, nullable=True, **WAITING)
    table.insert(client, [10], notes=[{"page": 3}, {"page": 5}])
    reload(client)
    notes = {row["id"]: row["notes"] for row in client.query(NAME, "id >= 9", ["notes"], **STRONG)}
    assert notes == {9: None, 10: [{"page": 3}, {"page": 5}]}


def test_expired_entities_are_hidden_and_then_compacted(client: MilvusClient) -> None:
    schema = table.schema()
    schema.add_field("expiry", DataType.TIMESTAMPTZ, nullable=True)
    table.create(client, schema)
    table.load(client)
    client.alter_collection_properties(NAME, {"ttl_field": "expiry"}, **WAITING)
    now = datetime.now(UTC)
    table.insert(client, range(600), expiry=(now + timedelta(seconds=20)).isoformat())
    table.insert(client, range(600, 1000), expiry=(now + timedelta(days=1)).isoformat())
    table.flush_and_sort(client)
    eventually("the expired rows are hidden", lambda: table.count(client) == 400)
    eventually("the expired rows leave the segment", lambda: stored_rows(client) == 400)
    assert set(table.versions(client)) == set(range(600, 1000))


def test_minhash_finds_the_same_text(client: MilvusClient) -> None:
    schema = MilvusClient.create_schema(auto_id=False)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("text", DataType.VARCHAR, max_length=100)
    schema.add_field("signature", DataType.BINARY_VECTOR, dim=16 * 32)
    schema.add_function(Function("minhash", FunctionType.MINHASH, ["text"], ["signature"], params={"num_hashes": 16}))
    table.create(client, schema)
    texts = [f"{key} is the number of book {key} on shelf {key}" for key in range(INDEXED_ROWS)]
    client.insert(NAME, [{"id": key, "text": text} for key, text in enumerate(texts)], **WAITING)
    table.flush_and_sort(client)
    index = {"index_type": "MINHASH_LSH", "metric_type": "MHJACCARD", "params": {"mh_lsh_band": 8}}
    create_index(client, NAME, field_name="signature", **index)
    client.load_collection(NAME, **WAITING)
    assert [hit["id"] for hit in client.search(NAME, [texts[77]], limit=1, **STRONG)[0]] == [77]


def has_file(folder: Path, name: str) -> bool:
    return any(folder.rglob(name))


def is_removed(client: MilvusClient, resource: str) -> bool:
    """A killed node cannot confirm the removal, and counts as a member until its lease expires."""
    try:
        client.remove_file_resource(resource, **WAITING)
    except MilvusException as error:
        if "not synced" not in error.message:
            raise
        return False
    return True


def test_a_file_resource_reaches_nodes_that_join_later(cluster: UnderRoost, client: MilvusClient) -> None:
    put("resources/stop.txt", "the\n")
    client.add_file_resource("stop", "resources/stop.txt", **WAITING)
    words = {"type": "remote", "resource_name": "stop", "file_name": "stop.txt"}
    analyzer = {"tokenizer": "standard", "filter": [{"type": "stop", "stop_words_file": words}]}
    schema = table.schema()
    schema.add_field("text", DataType.VARCHAR, max_length=100, enable_analyzer=True, analyzer_params=analyzer)
    schema.add_field("sparse", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_function(Function("bm25", FunctionType.BM25, ["text"], ["sparse"]))
    table.create(client, schema)
    create_index(client, NAME, field_name="sparse", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
    table.load(client)
    table.insert(client, [1], text="the first word")
    for role in ("streamingnode", "querynode"):
        (node,) = cluster.having(role)
        node.kill()
        for copy in node.home.rglob("stop.txt"):
            copy.unlink()
        node.start()
        node.wait_until_ready()
        eventually(f"the new {role} has the file", partial(has_file, node.home, "stop.txt"))
    table.insert(client, [2], text="the second word")
    reload(client)
    assert {hit["id"] for hit in client.search(NAME, ["word"], anns_field="sparse", **STRONG)[0]} == {1, 2}
    with pytest.raises(MilvusException, match="in use"):
        client.remove_file_resource("stop", **WAITING)
    client.drop_collection(NAME, **WAITING)
    eventually("all nodes confirm the removal", partial(is_removed, client, "stop"))
    assert not any(has_file(node.home, "stop.txt") for node in cluster.nodes)


def prepare_import(cluster: UnderRoost, keys: range) -> Any:
    file = f"imports/{keys.start}.json"
    put(file, json.dumps([table.row(key) for key in keys]))
    job = rest_data(cluster.uri, "jobs/import/create", files=[[file]], options={"auto_commit": "false"})["jobId"]
    wait_for_import(cluster, job, "Uncommitted")
    return job


def wait_for_import(cluster: UnderRoost, job: str, state: str) -> None:
    def has_state() -> bool:
        described = rest_data(cluster.uri, "jobs/import/describe", jobId=job)
        assert described["state"] in (state, "Pending", "Importing", "Uncommitted", "Committing"), described
        return bool(described["state"] == state)

    eventually(f"the import is {state}", has_state)


def test_imported_rows_appear_at_their_commit(cluster: UnderRoost, client: MilvusClient) -> None:
    table.create(client, shards=2)
    table.load(client)
    committed = prepare_import(cluster, range(100))
    aborted = prepare_import(cluster, range(100, 200))
    # The rows are newer than this delete.
    client.delete(NAME, [1], **WAITING)
    reload(client)
    assert table.count(client) == 0
    rest_data(cluster.uri, "jobs/import/abort", jobId=aborted)
    rest_data(cluster.uri, "jobs/import/commit", jobId=committed)
    wait_for_import(cluster, aborted, "Failed")
    wait_for_import(cluster, committed, "Completed")
    client.delete(NAME, [2], **WAITING)
    reload(client)
    assert set(table.versions(client)) == set(range(100)) - {2}
    delete_and_compact(client, range(50, 100))
    reload(client)
    assert set(table.versions(client)) == set(range(50)) - {2}
