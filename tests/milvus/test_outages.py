"""Processes are killed while clients write and flush. No acknowledged row may be lost."""

import itertools
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import grpc
import pytest
import table
from deployment import ROLES, ROOT, UnderRoost
from life import WAITING
from local_cluster import NODES
from processes import eventually
from pymilvus import MilvusClient, MilvusException
from table import NAME

pytestmark = pytest.mark.real_nodes

BATCH = 10
CALL_SECONDS = 30
FAILURES = (MilvusException, grpc.RpcError)


class Traffic:
    """One thread inserts and another flushes. Their calls may fail during an outage."""

    def __init__(self, client: MilvusClient) -> None:
        self.client = client
        self.sent: set[int] = set()
        self.acknowledged: set[int] = set()
        self.flushes = 0
        self._stop = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        threads = [threading.Thread(target=work) for work in (self._insert, self._flush)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._stop.set()
            for thread in threads:
                thread.join()

    def wait_for_progress(self) -> None:
        """Waits for two of each call, because the first may have begun earlier."""
        rows = len(self.acknowledged) + 2 * BATCH
        flushes = self.flushes + 2
        eventually("inserts succeed", lambda: len(self.acknowledged) >= rows)
        eventually("flushes succeed", lambda: self.flushes >= flushes)

    def _insert(self) -> None:
        for start in itertools.count(step=BATCH):
            if self._stop.wait(0.1):
                return
            keys = range(start, start + BATCH)
            self.sent.update(keys)
            with suppress(*FAILURES):
                self.client.insert(NAME, [table.row(key) for key in keys], timeout=CALL_SECONDS)
                self.acknowledged.update(keys)

    def _flush(self) -> None:
        while not self._stop.wait(1):
            with suppress(*FAILURES):
                self.client.flush(NAME, timeout=CALL_SECONDS)
                self.flushes += 1


def keys_once_served(client: MilvusClient) -> set[int]:
    """Returns the first answer. An error is allowed while a node is replaced, but no incomplete answer."""
    answers: list[dict[int, int]] = []

    def is_served() -> bool:
        with suppress(*FAILURES):
            answers.append(table.versions(client))
        return bool(answers)

    eventually("the collection is served", is_served)
    return set(answers[0])


def assert_nothing_is_lost(client: MilvusClient, traffic: Traffic) -> None:
    found = keys_once_served(client)
    assert traffic.acknowledged <= found <= traffic.sent
    # Sorting needs a data node, and the new load takes all rows from files.
    table.flush_and_sort(client)
    client.release_collection(NAME, **WAITING)
    client.load_collection(NAME, **WAITING)
    assert found <= set(table.versions(client)) <= traffic.sent


@pytest.fixture
def loaded(client: MilvusClient) -> MilvusClient:
    table.create(client, shards=2)
    table.load(client)
    return client


@pytest.mark.parametrize("role", ROLES)
def test_each_node_of_a_role_is_killed(cluster: UnderRoost, loaded: MilvusClient, role: str) -> None:
    traffic = Traffic(loaded)
    with traffic.running():
        traffic.wait_for_progress()
        for node in cluster.having(role):
            node.kill()
            killed = time.monotonic()
            if len(cluster.having(role)) > 1:
                # The other node must take over.
                traffic.wait_for_progress()
            node.start()
            node.wait_until_ready()
            traffic.wait_for_progress()
            print(f"{node.home.name}: all is well {time.monotonic() - killed:.1f} s after the kill")
    assert_nothing_is_lost(loaded, traffic)


def test_the_leader_of_roost_is_killed(cluster: UnderRoost, loaded: MilvusClient) -> None:
    leader = cluster.roost.leader()
    survivor = next(node for node in NODES if node != leader)
    client = MilvusClient(cluster.roost.uri(survivor), token=ROOT, **WAITING)
    traffic = Traffic(client)
    try:
        with traffic.running():
            traffic.wait_for_progress()
            cluster.roost.kill(leader)
            traffic.wait_for_progress()
        assert_nothing_is_lost(client, traffic)
    finally:
        cluster.roost.command("up")
        cluster.wait_for_proxy()


def test_a_flush_waits_for_a_channel_that_moves(cluster: UnderRoost, loaded: MilvusClient) -> None:
    table.insert(loaded, range(100))
    nodes = cluster.having("streamingnode")
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    loaded.flush(NAME, **WAITING)
    assert keys_once_served(loaded) == set(range(100))
