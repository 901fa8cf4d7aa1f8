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
COUNT = {"filter": "", "outputFields": ["count(*)"], "consistencyLevel": "Strong", "limit": 0}


@pytest.fixture
def collection(client: MilvusClient) -> int:
    table.create(client, shards=2)
    table.insert(client, range(ROWS))
    table.flush_and_sort(client)
    table.load(client)
    client.alter_collection_properties(NAME, {"collection.idle_release.seconds": IDLE_SECONDS}, **WAITING)
    return table.collection_id(client)


def count_at_proxy() -> int:
    """Unlike pymilvus, this repeats no failed call."""
    return int(table.rest_data(PROXY_URI, "entities/query", **COUNT)[0]["count(*)"])


def delegator_versions(cluster: UnderRoost, collection: int) -> set[int]:
    channels = [channel for distribution in table.distributions(cluster) for channel in distribution.channels]
    return {channel.version for channel in channels if channel.collection == collection}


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
    assert json.loads(cluster.roost.command("ctl", "-o", "json", "load", "list"))["loads"][0]["idle"]
