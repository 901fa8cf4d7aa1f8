"""Processes are killed while clients write and flush. No acknowledged row may be lost."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import table
from deployment import ROLES, ROOT, UnderRoost
from life import WAITING
from local_cluster import NODES
from pymilvus import MilvusClient
from table import NAME
from traffic import Traffic, assert_nothing_is_lost, keys_once_served

pytestmark = pytest.mark.real_nodes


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


def test_the_broker_is_killed_while_channels_must_move(cluster: UnderRoost, loaded: MilvusClient) -> None:
    if cluster.milvus.log == "woodpecker":
        pytest.skip("Woodpecker has no broker")
    assert cluster.broker
    victims = (cluster.broker, *cluster.having("streamingnode"))
    traffic = Traffic(loaded)
    with traffic.running():
        traffic.wait_for_progress()
        for process in victims:
            process.kill()
        for process in victims:
            process.start()
        for process in victims:
            process.wait_until_ready()
        traffic.wait_for_progress()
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


@contextmanager
def lost(cluster: UnderRoost, node: int) -> Iterator[None]:
    """Simulates a machine that vanishes without closing connections: the process hangs, and packets are dropped."""
    ports = cluster.roost.ports(node)
    drops = [f"pref 10 ipproto tcp {end} {port} blackhole" for port in ports for end in ("sport", "dport")]
    # Rules that precede the `local` routing table also apply to loopback.
    change_routes(["add pref 100 table local", "del pref 0", *(f"add {drop}" for drop in drops)])
    cluster.roost.command("pause", str(node))
    try:
        yield
    finally:
        change_routes([*(f"del {drop}" for drop in drops), "add pref 0 table local", "del pref 100"])
        cluster.roost.command("resume", str(node))


def change_routes(rules: list[str]) -> None:
    subprocess.run(["ip", "-batch", "-"], input="".join(f"rule {rule}\n" for rule in rules), text=True, check=True)


def test_the_leader_of_roost_hangs(cluster: UnderRoost, loaded: MilvusClient) -> None:
    leader = cluster.roost.leader()
    survivor = next(node for node in NODES if node != leader)
    client = MilvusClient(cluster.roost.uri(survivor), token=ROOT, **WAITING)
    traffic = Traffic(client)
    with traffic.running():
        traffic.wait_for_progress()
        with lost(cluster, leader):
            began = time.monotonic()
            traffic.wait_for_progress()
            keys_once_served(client)
            gap = time.monotonic() - began
    print(f"inserts, flushes and a Strong query work {gap:.1f} s after the leader hung")
    # With Milvus' default keepalive timeout, the gap is over 20 s.
    assert gap < 18
    cluster.wait_for_proxy()
    assert_nothing_is_lost(client, traffic)


def test_a_flush_waits_for_a_channel_that_moves(cluster: UnderRoost, loaded: MilvusClient) -> None:
    table.insert(loaded, range(100))
    nodes = cluster.having("streamingnode")
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    loaded.flush(NAME, **WAITING)
    assert keys_once_served(loaded) == set(range(100))
