"""Acknowledged DDL is usable at once and loses no rows, even behind a backlog or with the streaming nodes down."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import table
from deployment import UnderRoost
from life import WAITING
from processes import eventually
from pymilvus import DataType, MilvusClient, MilvusException
from table import NAME
from traffic import once_served

pytestmark = pytest.mark.real_nodes

ALIASES = [f"alias_{number}" for number in range(200)]
# One by one, the aliases take 40 s on Woodpecker.
USABLE_SECONDS = 10
# On Woodpecker, one collection can create five partitions per second.
CREATORS, PARTITIONS = 16, 80


def broadcasts(cluster: UnderRoost) -> Any:
    return json.loads(cluster.roost.command("ctl", "-o", "json", "broadcast", "list"))["broadcasts"]


def test_changes_behind_many_aliases(cluster: UnderRoost, client: MilvusClient) -> None:
    table.create(client)
    table.load(client)
    table.insert(client, range(100))
    for alias in ALIASES:
        client.create_alias(NAME, alias, **WAITING)
    began = time.monotonic()
    client.truncate_collection(NAME, **WAITING)
    table.insert(client, range(1000, 1025))
    client.add_collection_field(NAME, "added", DataType.INT64, nullable=True, **WAITING)
    table.insert(client, range(1025, 1050), added=7)
    seconds = time.monotonic() - began
    eventually("all broadcasts are delivered", lambda: not broadcasts(cluster))
    table.flush_and_sort(client)
    counts = table.count(client), table.count(client, "added == 7")
    for alias in ALIASES:
        client.drop_alias(alias, **WAITING)
    assert counts == (50, 25)
    assert seconds < USABLE_SECONDS


def test_partitions_of_many_clients_take_rows_at_once_and_stop_no_others(client: MilvusClient) -> None:
    table.create(client)
    table.load(client)

    def create_and_fill(key: int) -> None:
        client.create_partition(NAME, f"part_{key}", **WAITING)
        client.insert(NAME, [table.row(key)], partition_name=f"part_{key}", **WAITING)

    with ThreadPoolExecutor(CREATORS) as threads:
        filled = [threads.submit(create_and_fill, key) for key in range(PARTITIONS)]
        inserts, longest = 0, 0.0
        while not all(one.done() for one in filled):
            began = time.monotonic()
            table.insert(client, [PARTITIONS + inserts])
            inserts, longest = inserts + 1, max(longest, time.monotonic() - began)
    for one in filled:
        one.result()
    assert table.count(client) == PARTITIONS + inserts
    assert longest < USABLE_SECONDS


def test_a_creation_loses_its_answer_and_all_streaming_nodes(cluster: UnderRoost, client: MilvusClient) -> None:
    nodes = cluster.having("streamingnode")
    with ThreadPoolExecutor() as threads:
        # On Woodpecker, the message then waits in the store's socket.
        with cluster.store.paused():
            creating = threads.submit(table.create, client)
            eventually("it is sent", lambda: creating.done() or any(it["begun"] for it in broadcasts(cluster)))
            for node in nodes:
                node.kill()
        creating.result()
        inserting = threads.submit(table.insert, client, range(150))
        for node in nodes:
            node.start()
        # An insert that overtakes the only copy of the broadcast is rejected.
        if isinstance(inserting.exception(), MilvusException):
            eventually("the broadcast arrives", lambda: not broadcasts(cluster))
            table.insert(client, range(150))
    table.load(client)
    assert once_served(lambda: table.count(client)) == 150
    client.flush(NAME, **WAITING)
    assert client.get_collection_stats(NAME, **WAITING)["row_count"] == 150
