"""A real proxy must keep a searched collection on the query nodes, and wait for one that was idle."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import table
from deployment import PROXY_URI, UnderRoost
from life import WAITING
from processes import eventually
from pymilvus import MilvusClient
from pymilvus.client.types import LoadState
from table import NAME

pytestmark = pytest.mark.real_nodes

IDLE_SECONDS = 4
ROWS = 100
ALIAS = "latest"
COUNT = {"filter": "", "outputFields": ["count(*)"], "consistencyLevel": "Strong", "limit": 0}


@pytest.fixture
def collection(client: MilvusClient) -> int:
    table.create(client, shards=2)
    table.insert(client, range(ROWS))
    table.flush_and_sort(client)
    table.load(client)
    client.alter_collection_properties(NAME, {"collection.idle_release.seconds": IDLE_SECONDS}, **WAITING)
    return table.collection_id(client)


def count_at_proxy(name: str = NAME) -> int:
    """Unlike pymilvus, this repeats no failed call."""
    return int(table.rest_data(PROXY_URI, "entities/query", collectionName=name, **COUNT)[0]["count(*)"])


def delegator_versions(cluster: UnderRoost, collection: int) -> set[int]:
    channels = [channel for distribution in table.distributions(cluster) for channel in distribution.channels]
    return {channel.version for channel in channels if channel.collection == collection}


def is_idle(cluster: UnderRoost) -> bool:
    loads = json.loads(cluster.roost.command("ctl", "-o", "json", "load", "list"))["loads"]
    return any(load["idle"] for load in loads)


def wait_until_released(cluster: UnderRoost, collection: int) -> None:
    eventually("it has no delegator", lambda: not delegator_versions(cluster, collection))
    eventually("it has no loaded segment", lambda: not table.loaded_segments(cluster, collection))


def test_first_searches_wait_and_see_all_writes(cluster: UnderRoost, client: MilvusClient, collection: int) -> None:
    wait_until_released(cluster, collection)
    table.insert(client, range(ROWS, 2 * ROWS))
    client.delete(NAME, ids=list(range(10)), **WAITING)
    assert client.get_load_state(NAME, **WAITING)["state"] == LoadState.Loaded
    assert not delegator_versions(cluster, collection)
    with ThreadPoolExecutor(16) as pool:
        assert set(pool.map(lambda _: count_at_proxy(), range(16))) == {2 * ROWS - 10}

    wait_until_released(cluster, collection)
    client.delete(NAME, filter="version == 1", **WAITING)
    assert count_at_proxy() == 2 * ROWS - 10 - 19


def test_searches_at_the_proxy_count_as_use(cluster: UnderRoost, collection: int) -> None:
    assert count_at_proxy() == ROWS
    versions = delegator_versions(cluster, collection)
    end = time.monotonic() + 4 * IDLE_SECONDS
    while time.monotonic() < end:
        assert count_at_proxy() == ROWS
    assert delegator_versions(cluster, collection) == versions


def test_searches_that_race_the_release_succeed(client: MilvusClient, collection: int) -> None:
    client.alter_collection_properties(NAME, {"collection.idle_release.seconds": 1}, **WAITING)
    for pause_ms in range(1000, 2000, 50):
        time.sleep(pause_ms / 1000)
        assert count_at_proxy() == ROWS, pause_ms


def test_a_user_without_the_right_wakes_nothing(cluster: UnderRoost, client: MilvusClient, collection: int) -> None:
    client.create_user("stranger", "password", **WAITING)
    wait_until_released(cluster, collection)
    query = {"collectionName": NAME, **COUNT}
    _, answer = table.rest(PROXY_URI, "/v2/vectordb/entities/query", query, "stranger:password")
    client.drop_user("stranger", **WAITING)
    assert "permission deny" in answer["message"]
    assert is_idle(cluster)


def test_an_alias_that_moves_during_a_wake_reads_its_new_collection(
    cluster: UnderRoost, client: MilvusClient, collection: int
) -> None:
    client.rename_collection(NAME, "old", **WAITING)
    client.create_alias("old", ALIAS, **WAITING)
    table.create(client, shards=2)
    table.insert(client, range(2 * ROWS))
    table.flush_and_sort(client)
    table.load(client)
    wait_until_released(cluster, collection)
    client.alter_collection_properties("old", {"collection.idle_release.seconds": 3600}, **WAITING)
    [query_node] = cluster.having("querynode")
    with ThreadPoolExecutor(1) as pool:
        with query_node.paused():
            query = {"collectionName": ALIAS, **COUNT}
            waiting = pool.submit(table.rest, PROXY_URI, "/v2/vectordb/entities/query", query)
            eventually("it wakes", lambda: not is_idle(cluster))
            client.alter_alias(NAME, ALIAS, **WAITING)
        _, answer = waiting.result()
    count = count_at_proxy(ALIAS)
    client.drop_alias(ALIAS, **WAITING)
    assert count == 2 * ROWS
    assert "lost a name" in answer["message"]
