"""Schema, index and property changes, verified against the state and behaviour of real nodes."""

import time
from collections.abc import Callable
from typing import Any

import pytest
import table
from books import create_index
from decoding import Tree, decode
from deployment import UnderRoost
from life import WAITING, compact
from processes import eventually
from pymilvus import DataType, Function, FunctionType, MilvusClient, MilvusException
from table import INDEXED_ROWS, NAME

pytestmark = pytest.mark.real_nodes

QUOTA_EXCEEDED = 9
INVALID_PARAMETER = 1100


def tasks(cluster: UnderRoost, kind: str, collection: int) -> list[Tree]:
    requests = [decode(call) for call in cluster.capture.calls() if call.method.endswith("/CreateTask")]
    sent = [request.fields["payload"] for request in requests if request.kind == f"datanode CreateTask {kind}"]
    return [task for task in sent if task["collectionID"] == collection]


def wait_for_segments(cluster: UnderRoost, client: MilvusClient, what: str, holds: Callable[[Any], bool]) -> None:
    collection = table.collection_id(client)

    def all_hold() -> bool:
        segments = table.loaded_segments(cluster, collection)
        return bool(segments) and all(map(holds, segments))

    eventually(f"the loaded segments {what}", all_hold)


def test_the_first_load_on_a_channel_needs_no_second_checkpoint(client: MilvusClient) -> None:
    # No earlier test has so many shards, so some of these channels are new.
    table.create(client, shards=6)
    table.insert(client, range(100))
    # Nodes report a checkpoint within 10 s, and the next one after a minute. With Woodpecker the first has an empty id.
    time.sleep(12)
    started = time.monotonic()
    table.load(client)
    assert time.monotonic() - started < 30
    assert table.count(client) == 100


def test_a_typo_in_an_analyzer_is_refused_and_harms_no_node(client: MilvusClient) -> None:
    schema = table.schema()
    typo = {"tokenizer": "standrad"}
    schema.add_field("text", DataType.VARCHAR, max_length=100, enable_analyzer=True, analyzer_params=typo)
    schema.add_field("sparse", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_function(Function("bm25", FunctionType.BM25, ["text"], ["sparse"]))
    with pytest.raises(MilvusException, match="standrad") as refusal:
        table.create(client, schema)
    assert refusal.value.code == INVALID_PARAMETER
    table.create(client)
    table.insert(client, range(10))
    client.flush(NAME, **WAITING)


def test_a_replaced_index_leaves_the_nodes(cluster: UnderRoost, client: MilvusClient) -> None:
    def wait_for_indexes(*types: str) -> None:
        def has_them(segment: Any) -> bool:
            return table.index_types(segment) - {"FLAT"} == set(types)

        wait_for_segments(cluster, client, f"have the scalar indexes {types}", has_them)

    table.create(client)
    table.insert(client, range(INDEXED_ROWS))
    table.flush_and_sort(client)
    create_index(client, NAME, field_name="version", index_type="INVERTED")
    table.load(client)
    wait_for_indexes("INVERTED")
    client.drop_index(NAME, "version", **WAITING)
    create_index(client, NAME, field_name="version", index_type="BITMAP")
    create_index(client, NAME, field_name="id", index_type="STL_SORT")
    wait_for_indexes("BITMAP", "STL_SORT")
    assert table.count(client, "version == 3") == INDEXED_ROWS // 10


def test_an_added_vector_field_gets_no_build_for_older_rows(cluster: UnderRoost, client: MilvusClient) -> None:
    table.create(client)
    table.insert(client, range(INDEXED_ROWS))
    table.flush_and_sort(client)
    client.add_collection_field(NAME, "added", DataType.FLOAT_VECTOR, dim=2, nullable=True, **WAITING)
    index = {"index_type": "HNSW", "metric_type": "L2", "params": {"M": 4, "efConstruction": 8}}
    create_index(client, NAME, field_name="added", **index)
    # Trigger a build that must happen. Once it is captured, any earlier build would have been captured too.
    create_index(client, NAME, field_name="version", index_type="INVERTED")
    collection = table.collection_id(client)
    eventually("a build for the scalar field", lambda: tasks(cluster, "Index version", collection))
    assert not tasks(cluster, "Index added", collection)
    table.load(client)
    assert table.count(client) == INDEXED_ROWS


def test_json_statistics_reach_segments_that_are_loaded(cluster: UnderRoost, client: MilvusClient) -> None:
    schema = table.schema()
    schema.add_field("details", DataType.JSON)
    table.create(client, schema)
    table.load(client)
    table.insert(client, range(INDEXED_ROWS), details={"shelf": 1})
    table.flush_and_sort(client)
    wait_for_segments(cluster, client, "have JSON statistics", lambda segment: len(segment.json_stats_info) == 1)
    assert table.count(client, 'details["shelf"] == 1') == INDEXED_ROWS


def test_added_fields_get_text_indexes_and_json_statistics(cluster: UnderRoost, client: MilvusClient) -> None:
    table.create(client)
    table.insert(client, range(INDEXED_ROWS))
    table.flush_and_sort(client)
    text = {"max_length": 100, "enable_analyzer": True, "enable_match": True}
    client.add_collection_field(NAME, "text", DataType.VARCHAR, nullable=True, **text, **WAITING)
    client.add_collection_field(NAME, "details", DataType.JSON, nullable=True, **WAITING)
    collection = table.collection_id(client)
    eventually("a text index is ordered", lambda: tasks(cluster, "Stats TextIndexJob", collection))
    eventually("JSON statistics are ordered", lambda: tasks(cluster, "Stats JsonKeyIndexJob", collection))
    table.load(client)
    table.insert(client, [INDEXED_ROWS], text="a word", details={"shelf": 1})
    # The text index of a growing segment lags behind its rows.
    matching = 'TEXT_MATCH(text, "word") and details["shelf"] == 1'
    eventually("the new row matches", lambda: table.count(client, matching) == 1)


def test_delegators_get_the_statistics_of_a_clustering(cluster: UnderRoost, client: MilvusClient) -> None:
    table.create(client, table.schema(is_clustering_key=True))
    table.insert(client, range(INDEXED_ROWS))
    table.flush_and_sort(client)
    table.load(client)
    compact(client, NAME, is_clustering=True)
    collection = table.collection_id(client)

    def has_statistics() -> bool:
        views = [view for distribution in table.distributions(cluster) for view in distribution.leader_views]
        return any(view.collection == collection and any(view.partition_stats_versions.values()) for view in views)

    eventually("the delegator has partition statistics", has_statistics)
    assert table.count(client, "version == 3") == INDEXED_ROWS // 10


def insert_code(client: MilvusClient) -> int:
    try:
        table.insert(client, [0])
    except MilvusException as error:
        return int(error.code)
    return 0


def test_a_database_can_deny_writes_with_the_default_settings(client: MilvusClient) -> None:
    table.create(client)
    try:
        client.alter_database_properties("default", {"database.force.deny.writing": "true"}, **WAITING)
        eventually("inserts are denied", lambda: insert_code(client) == QUOTA_EXCEEDED)
    finally:
        client.drop_database_properties("default", ["database.force.deny.writing"], **WAITING)
    eventually("inserts are accepted again", lambda: insert_code(client) == 0)


def test_a_disk_quota_of_a_collection_holds_with_the_default_settings(client: MilvusClient) -> None:
    table.create(client)
    table.insert(client, range(INDEXED_ROWS))
    table.flush_and_sort(client)
    client.alter_collection_properties(NAME, {"collection.diskProtection.diskQuota.mb": "0.001"}, **WAITING)
    eventually("inserts are denied", lambda: insert_code(client) == QUOTA_EXCEEDED)
