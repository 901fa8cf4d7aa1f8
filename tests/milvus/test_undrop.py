"""A dropped collection is brought back under nodes that have seen its drop."""

import json
from typing import Any

import books
import pytest
import table
from books import NAME, book
from decoding import decode
from deployment import UnderRoost
from life import WAITING, compact
from processes import eventually
from pymilvus import MilvusClient

pytestmark = pytest.mark.real_nodes

# Each of the two shards has enough rows for an index.
ROWS = 3000


def ctl(cluster: UnderRoost, *arguments: str) -> Any:
    return json.loads(cluster.roost.command("ctl", "-o", "json", "--timeout", "120", *arguments))


def index_tasks(cluster: UnderRoost) -> int:
    requests = [decode(call) for call in cluster.capture.calls() if call.method.endswith("/CreateTask")]
    return sum(request.kind.startswith("datanode CreateTask Index") for request in requests)


def write(client: MilvusClient, keys: set[int], inserted: range, deleted: range) -> None:
    client.insert(NAME, [book(key) for key in inserted], **WAITING)
    client.delete(NAME, ids=list(deleted), **WAITING)
    client.flush(NAME, **WAITING)
    keys.update(inserted)
    keys.difference_update(deleted)


def check(client: MilvusClient, keys: set[int]) -> None:
    client.load_collection(NAME, **WAITING)
    assert books.search(client) == books.expected_search(keys)
    assert books.filter_rows(client) == books.expected_filter(keys)


def test_an_undrop_has_the_writes_that_were_not_flushed(cluster: UnderRoost, client: MilvusClient) -> None:
    keys = table.write_past_a_flush(client)
    collection_id = str(table.collection_id(client))
    client.drop_collection(table.NAME, **WAITING)
    assert ctl(cluster, "collection", "undrop", "--id", collection_id)["done"]
    client.load_collection(table.NAME, **WAITING)
    assert set(table.versions(client)) == keys
    assert table.count(client) == len(keys)


def test_a_dropped_collection_returns_and_lives_on(cluster: UnderRoost, client: MilvusClient) -> None:
    def wait_for_tasks() -> None:
        eventually("no task is left", lambda: not ctl(cluster, "task", "list")["tasks"])

    keys: set[int] = set()
    client.create_collection(NAME, schema=books.schema(), num_shards=2, num_partitions=1, **WAITING)
    # Other tests have dropped collections of the same name.
    collection_id = str(client.describe_collection(NAME, **WAITING)["collection_id"])
    for index in books.INDEXES:
        books.create_index(client, NAME, **index)
    write(client, keys, range(ROWS), range(0, ROWS, 50))
    wait_for_tasks()
    check(client, keys)
    built = index_tasks(cluster)
    assert built > 0

    client.insert(NAME, [book(ROWS + 400)], **WAITING)
    keys.add(ROWS + 400)
    client.drop_collection(NAME, **WAITING)
    assert ctl(cluster, "collection", "undrop", "--id", collection_id)["done"]
    check(client, keys)
    assert index_tasks(cluster) == built

    # These deletes find the old rows only if each key still belongs to the same shard.
    write(client, keys, range(ROWS, ROWS + 200), range(1, ROWS, 50))
    check(client, keys)
    wait_for_tasks()
    compact(client, NAME, is_l0=True)
    compact(client, NAME)
    check(client, keys)

    # The segments of the last write may not be sorted yet.
    write(client, keys, range(ROWS + 200, ROWS + 300), range(2, ROWS, 50))
    client.drop_collection(NAME, **WAITING)
    assert ctl(cluster, "collection", "undrop", "--id", collection_id)["done"]
    check(client, keys)

    # The nodes read the drops and the creations again.
    for node in cluster.having("streamingnode"):
        node.kill()
        node.start()
    for node in cluster.having("streamingnode"):
        node.wait_until_ready()
    write(client, keys, range(ROWS + 300, ROWS + 400), range(3, ROWS, 50))
    client.release_collection(NAME, **WAITING)
    check(client, keys)
