"""What calls say about loads and releases is what a real proxy with warm caches then finds."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import table
from deployment import UnderRoost
from life import WAITING
from processes import eventually
from pymilvus import MilvusClient, MilvusException
from pymilvus.client.types import LoadState
from table import NAME

pytestmark = pytest.mark.real_nodes

NOT_LOADED = 101
# A proxy tries stale shard leaders for 10 s and more.
AT_ONCE_SECONDS = 5


@contextmanager
def frozen_query_node(cluster: UnderRoost) -> Iterator[None]:
    """The node serves what it has, and loads nothing more."""
    nodes = json.loads(cluster.roost.command("ctl", "-o", "json", "node", "list", "--role", "querynode"))["nodes"]
    ports = [f":{node.query_port}" for node in cluster.having("querynode")]
    (frozen,) = (str(node["id"]) for node in nodes if node["address"].endswith(tuple(ports)))
    cluster.roost.command("ctl", "--yes", "node", "freeze", frozen)
    try:
        yield
    finally:
        cluster.roost.command("ctl", "--yes", "node", "freeze", "--undo", frozen)


def test_a_query_fails_at_once_after_a_release(client: MilvusClient) -> None:
    table.create(client, shards=2)
    table.insert(client, range(100))
    table.load(client)
    assert table.count(client) == 100
    client.release_collection(NAME, **WAITING)
    started = time.monotonic()
    with pytest.raises(MilvusException) as refusal:
        table.count(client)
    assert time.monotonic() - started < AT_ONCE_SECONDS
    assert refusal.value.code == NOT_LOADED
    assert "delegator" not in refusal.value.message


def test_a_partition_is_loaded_again_only_when_every_shard_has_it(cluster: UnderRoost, client: MilvusClient) -> None:
    table.create(client, shards=2)
    client.create_partition(NAME, "part", **WAITING)
    client.insert(NAME, [table.row(key) for key in range(100)], partition_name="part", **WAITING)
    table.flush_and_sort(client)
    table.load(client)
    with frozen_query_node(cluster):
        # Only one shard gets a new segment, so only the other one can switch.
        table.insert(client, [100])
        table.flush_and_sort(client)
        with pytest.raises(MilvusException):
            client.release_partitions(NAME, ["part"], timeout=3)
        eventually("one shard has released the partition", lambda: table.count(client) < 101)
        with pytest.raises(MilvusException):
            client.load_partitions(NAME, ["part"], timeout=3)
        assert client.get_load_state(NAME, "part", **WAITING)["state"] == LoadState.Loading
    client.load_partitions(NAME, ["part"], **WAITING)
    assert table.count(client) == 101
