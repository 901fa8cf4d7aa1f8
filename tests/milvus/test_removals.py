"""Partitions and collections are dropped or emptied. Restarted streaming nodes must recover from that."""

import pytest
import table
from deployment import UnderRoost
from life import WAITING
from processes import eventually
from pymilvus import MilvusClient
from table import NAME
from traffic import once_served

pytestmark = pytest.mark.real_nodes


@pytest.fixture
def filled(client: MilvusClient) -> MilvusClient:
    """The partition `old` has some flushed rows, and others that are only in the WAL."""
    table.create(client, shards=2)
    client.create_partition(NAME, "old", **WAITING)
    table.load(client)
    client.insert(NAME, [table.row(key) for key in range(100, 150)], partition_name="old", **WAITING)
    client.flush(NAME, **WAITING)
    client.insert(NAME, [table.row(key) for key in range(150, 200)], partition_name="old", **WAITING)
    assert table.count(client) == 100
    return client


def assert_only_new_rows_stay(cluster: UnderRoost, client: MilvusClient) -> None:
    table.insert(client, range(7))
    assert table.count(client) == 7
    nodes = cluster.having("streamingnode")
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_until_ready()
    assert once_served(lambda: table.count(client)) == 7
    client.flush(NAME, **WAITING)
    assert client.get_collection_stats(NAME, **WAITING)["row_count"] == 7


def test_a_partition_is_dropped(cluster: UnderRoost, filled: MilvusClient) -> None:
    filled.release_partitions(NAME, ["old"], **WAITING)
    filled.drop_partition(NAME, "old", **WAITING)
    assert_only_new_rows_stay(cluster, filled)


def test_a_collection_is_truncated(cluster: UnderRoost, filled: MilvusClient) -> None:
    filled.truncate_collection(NAME, **WAITING)
    assert_only_new_rows_stay(cluster, filled)


def test_a_collection_is_dropped_and_created_again(cluster: UnderRoost, filled: MilvusClient) -> None:
    dropped = f"collectionID={table.collection_id(filled)}"
    filled.drop_collection(NAME, **WAITING)
    eventually("both shards have the drop", lambda: cluster.consumed("drop collection", dropped) >= 2)
    table.create(filled, shards=2)
    table.load(filled)
    assert_only_new_rows_stay(cluster, filled)
