"""The disk of Roost's leader fails under inserts and strong counts. Milvus must move to the next leader in time."""

import struct
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import table
from deployment import ROOT, UnderRoost
from life import WAITING
from local_cluster import CHECKOUT
from processes import eventually
from pymilvus import MilvusClient
from traffic import Counts, Traffic, assert_nothing_is_lost

pytestmark = pytest.mark.real_nodes

FAILING, SOUND = 1, 2
# Field offsets in `struct control` of tests/chaos/shim.c.
DISK_HANGS, DISK_IS_UNREADABLE = 64, 72
# An election takes a second, and Milvus must resume within 3 s of it.
PAUSE_SECONDS_MAX = 4.0
# The fault lasts for this many rounds, so that every Milvus process encounters it.
ROUNDS = 30

SetFlag = Callable[[int, bool], None]


@pytest.fixture
def set_disk(cluster: UnderRoost, tmp_path: Path) -> Iterator[SetFlag]:
    """Restarts a node with the library that lets its disk fail, and makes it the leader."""
    library, control = tmp_path / "shim.so", tmp_path / "control"
    subprocess.run(["cc", "-shared", "-fPIC", CHECKOUT / "tests/chaos/shim.c", "-ldl", "-o", library], check=True)
    control.write_bytes(bytes(DISK_IS_UNREADABLE + 8))
    roost, settings = cluster.roost, cluster.roost.settings

    def set_flag(offset: int, is_set: bool) -> None:
        with control.open("r+b") as file:
            file.seek(offset)
            file.write(struct.pack("q", is_set))

    def leads() -> bool:
        roost.command("ctl", "--yes", "leader", "transfer", str(FAILING), check=False)
        return roost.leader() == FAILING

    roost.kill(FAILING)
    roost.settings = settings | {"LD_PRELOAD": str(library), "ROOST_SHIM_CONTROL": str(control)}
    roost.command("up")
    roost.settings = settings
    eventually("the node leads", leads)
    cluster.wait_for_proxy()
    yield set_flag
    if roost.alive(FAILING):
        roost.kill(FAILING)
    roost.command("up")
    cluster.wait_for_proxy()


def assert_milvus_goes_on(cluster: UnderRoost, begin_trouble: Callable[[], None]) -> None:
    client = MilvusClient(cluster.roost.uri(SOUND), token=ROOT, **WAITING)
    table.create(client, shards=2)
    table.load(client)
    traffic = Traffic(client)
    counts = Counts(traffic)
    with traffic.running(), counts.running():
        counts.wait_for(5)
        begin_trouble()
        counts.wait_for(ROUNDS)
        traffic.wait_for_progress()
    print(f"the longest pause of inserts and strong counts was {counts.longest_pause():.1f} s")
    assert counts.hidden_rows == 0
    assert counts.longest_pause() < PAUSE_SECONDS_MAX
    assert_nothing_is_lost(client, traffic)


@pytest.mark.usefixtures("client")
def test_the_disk_of_the_leader_hangs(cluster: UnderRoost, set_disk: SetFlag) -> None:
    assert_milvus_goes_on(cluster, lambda: set_disk(DISK_HANGS, True))


@pytest.mark.usefixtures("client")
def test_the_leader_meets_a_bad_sector(cluster: UnderRoost, set_disk: SetFlag) -> None:
    def find_damage() -> None:
        set_disk(DISK_IS_UNREADABLE, True)
        # The first node serves this command, which makes it read all its stored rows.
        cluster.roost.command("ctl", "doctor", check=False)
        eventually("the node ends", lambda: not cluster.roost.alive(FAILING))

    assert_milvus_goes_on(cluster, find_damage)
