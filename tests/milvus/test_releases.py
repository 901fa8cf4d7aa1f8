"""The reported load and release state must match what a real proxy with warm caches then sees."""

import itertools
import json
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import table
from deployment import Node, UnderRoost
from life import WAITING
from processes import eventually
from pymilvus import MilvusClient, MilvusException
from pymilvus.client.types import LoadState
from table import NAME
from traffic import Traffic, once_served

pytestmark = pytest.mark.real_nodes

NOT_LOADED = 101
# A proxy tries stale shard leaders for 10 s and more.
AT_ONCE_SECONDS = 5
LOAD_TIMEOUT_SECONDS = 15
PARTITION_ROWS = 50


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


@contextmanager
def second_query_node(cluster: UnderRoost) -> Iterator[Node]:
    node = Node(cluster.milvus, cluster.home, "querynode", len(cluster.nodes), cluster.endpoints())
    try:
        node.wait_until_ready()
        yield node
    finally:
        node.stop_within(30)


@contextmanager
def short_load_timeout(cluster: UnderRoost) -> Iterator[None]:
    cluster.roost.command("ctl", "--yes", "config", "set", f"query.load_timeout_ms={LOAD_TIMEOUT_SECONDS * 1000}")
    try:
        yield
    finally:
        cluster.roost.command("ctl", "--yes", "config", "unset", "query.load_timeout_ms")


def answering_replicas(cluster: UnderRoost) -> int:
    (load,) = json.loads(cluster.roost.command("ctl", "-o", "json", "load", "list"))["loads"]
    return int(load["answering"] or 0)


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


def test_partitions_rotate_while_one_of_two_replicas_stays_away(cluster: UnderRoost, client: MilvusClient) -> None:
    table.create(client, shards=2)
    table.insert(client, [0])
    table.flush_and_sort(client)
    table.load(client)
    traffic = Traffic(client, first_key=1)

    def assert_no_row_is_hidden() -> None:
        """The rows of the rotating partitions have negative keys, and only one of these is loaded."""
        # Several times, because the proxy chooses among the replicas.
        for _ in range(4):
            acknowledged = 1 + len(traffic.acknowledged)
            assert acknowledged <= once_served(lambda: table.count(client, "id >= 0")) <= 1 + len(traffic.sent)
            assert once_served(lambda: table.count(client, "id < 0")) == PARTITION_ROWS

    with second_query_node(cluster) as second:
        once_served(lambda: client.load_collection(NAME, replica_number=2, **WAITING))
        eventually("both replicas answer", lambda: answering_replicas(cluster) == 2)
        with short_load_timeout(cluster), traffic.running():
            traffic.wait_for_progress()
            second.kill()
            back_at = time.monotonic() + 2 * LOAD_TIMEOUT_SECONDS
            for number in itertools.count():
                client.create_partition(NAME, f"part_{number}", **WAITING)
                keys = range(-(number + 1) * PARTITION_ROWS, -number * PARTITION_ROWS)
                client.insert(NAME, [table.row(key) for key in keys], partition_name=f"part_{number}", **WAITING)
                if number:
                    client.release_partitions(NAME, [f"part_{number - 1}"], **WAITING)
                assert client.get_load_state(NAME, **WAITING)["state"] == LoadState.Loaded
                assert_no_row_is_hidden()
                if number and time.monotonic() > back_at:
                    break
                traffic.wait_for_progress()
            second.start()
            eventually("both replicas answer again", lambda: answering_replicas(cluster) == 2)
        assert_no_row_is_hidden()
        client.release_collection(NAME, **WAITING)
