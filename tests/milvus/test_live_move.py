"""A cluster moves onto Roost with `roostctl migrate`, while its clients write and read at the proxy."""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import servers
import table
from books import STRONG, create_index
from deployment import ROLES, Milvus
from ledger import Ledger
from life import WAITING, compact
from live_moving import ABORT, CUTOVER, START, LiveMoving, last_write, watching_the_fence
from local_cluster import NODES
from processes import PATIENCE_SECONDS, eventually
from pymilvus import MilvusClient
from table import INDEXED_ROWS, NAME
from tenants import described

# Each WAL costs CPU time while it is idle, and at each restart of a streaming node.
SETTINGS = {"QUOTAANDLIMITS_FLUSHRATE_ENABLED": "false", "ROOTCOORD_DMLCHANNELNUM": "4"}
CLERK = ("clerk", "a password")
# Nobody writes to this collection, so its segment is loaded during the whole move.
IDLE = "idle"
FIRST_ROWS = 500
# The longest limit that the manual allows, so that there is time to kill a process during the cut.
LONG_CUT = (*CUTOVER, "--limit", "6s")

Kill = Callable[[subprocess.Popen[str]], None]
Victim = Callable[[LiveMoving], AbstractContextManager[Kill]]


@pytest.fixture
def cluster(milvus: Milvus, tmp_path: Path) -> Iterator[LiveMoving]:
    with ExitStack() as stack:
        cluster = LiveMoving(replace(milvus, settings=SETTINGS), tmp_path, stack, ROLES, captured=False)
        cluster.start()
        yield cluster


@pytest.fixture
def ledger(cluster: LiveMoving) -> Ledger:
    """Its calls are those of a user with a grant, so the proxy needs the coordinator for rights too."""
    root = cluster.client()
    table.create(root, shards=2)
    table.insert(root, range(FIRST_ROWS))
    table.flush_and_sort(root)
    table.load(root)
    create_and_search(root, IDLE)
    root.create_user(*CLERK, **WAITING)
    root.create_role("clerks", **WAITING)
    root.grant_role(CLERK[0], "clerks", **WAITING)
    root.grant_privilege_v2("clerks", "CollectionReadWrite", NAME, "default", **WAITING)
    return Ledger(cluster.client(":".join(CLERK)), FIRST_ROWS)


def create_and_search(client: MilvusClient, name: str) -> None:
    client.create_collection(name, schema=table.schema(), **WAITING)
    client.insert(name, [table.row(key) for key in range(INDEXED_ROWS)], **WAITING)
    client.flush(name, **WAITING)
    create_index(client, name, field_name="vector", index_type="IVF_FLAT", metric_type="L2", params={"nlist": 4})
    client.load_collection(name, **WAITING)
    assert_searchable(client, name)


def assert_searchable(client: MilvusClient, name: str) -> None:
    assert client.search(name, [table.row(7)["vector"]], limit=1, **STRONG)[0][0]["id"] == 7


def start_and_roll(cluster: LiveMoving, ledger: Ledger) -> None:
    with ledger.step("migrate start"):
        assert cluster.ctl(*START)["outcome"] == "started"
    # The only proxy restarts too.
    with ledger.step("the rolling restart", may_fail=True):
        cluster.roll(cluster.endpoints())
        cluster.wait_until_ready_to_cut()


def cut_over(cluster: LiveMoving) -> None:
    status = cluster.ctl(*CUTOVER)
    print(f"held for {status['held_for_ms']} ms", flush=True)
    assert status["stage"] == "done"


def assert_all_works(cluster: LiveMoving, ledger: Ledger) -> None:
    """The traffic has ended. A compaction and a new load make the nodes read all rows and deletes from files."""
    root = cluster.client()
    ledger.assert_rows(root)
    assert_searchable(root, IDLE)
    table.flush_and_sort(root)

    def are_deletes_compacted() -> bool:
        compact(root, NAME, is_l0=True)
        return all(segment.level_name != "L0" for segment in table.segments(root))

    eventually("the deletes are compacted", are_deletes_compacted)
    compact(root, NAME)
    root.release_collection(NAME, **WAITING)
    root.load_collection(NAME, **WAITING)
    ledger.assert_rows(root)
    create_and_search(root, "later")
    root.create_partition(NAME, "later", **WAITING)
    root.drop_collection("later", **WAITING)
    cluster.assert_no_node_has_ended()
    assert cluster.ctl("doctor")["findings"] == []


def test_a_cluster_moves_while_it_serves(cluster: LiveMoving, ledger: Ledger) -> None:
    catalogue = [described(cluster.client(), name) for name in (NAME, IDLE)]
    with ledger.running():
        start_and_roll(cluster, ledger)
        assert all(process["uses_roost"] for process in cluster.status()["processes"])
        assert cluster.mixcoord.restarts == 0
        with cluster.keeping_all_loaded():
            with ledger.step("forwarding"):
                pass
            with ledger.step("THE CUT"):
                cut_over(cluster)
            fenced = last_write()
            with ledger.step("a mixcoord starts on each etcd"):
                eventually("the supervisor starts the mixcoord again", lambda: cluster.mixcoord.restarts)
                stray = cluster.add_mixcoord(servers.ETCD)
                stray.wait_until_listening()
                cluster.mixcoord.wait_until_listening()
            assert last_write() == fenced
            with ledger.step("the old etcd is retired"):
                cluster.etcd.kill()
            assert (cluster.mixcoord.activations(), stray.activations()) == (1, 0)
        assert [described(cluster.client(), name) for name in (NAME, IDLE)] == catalogue
        # The successor recovers each channel from the keys that have moved. Calls may fail, as in the rolling restart.
        with ledger.step("the streaming node is replaced under Roost", may_fail=True):
            cluster.roll_node(cluster.having("streamingnode")[0], cluster.endpoints())
    assert cluster.ctl(*CUTOVER)["stage"] == "done"
    assert cluster.try_ctl(*ABORT).returncode != 0
    cluster.wait_for_proxy()
    cluster.uri = cluster.roost.uri(NODES[0])
    assert_all_works(cluster, ledger)
    assert (cluster.mixcoord.activations(), cluster.mixcoord.restarts) == (1, 1)


def assert_refused(cluster: LiveMoving, command: tuple[str, ...], uses_roost: bool) -> None:
    """The command names a process that it waits for, and the status names all."""
    refused = cluster.try_ctl(*command, "--wait-timeout", "3s")
    status = cluster.status()
    names = [process["name"] for process in status["processes"] if process["uses_roost"] == uses_roost]
    assert refused.returncode != 0 and any(name in refused.stderr for name in names), refused
    assert {name.partition("-")[0] for name in names} >= {*ROLES, "mixcoord"}
    assert status["stage"] == "forwarding"


def test_a_move_is_aborted_and_begins_again(cluster: LiveMoving, ledger: Ledger) -> None:
    with ledger.running():
        assert cluster.ctl(*START)["outcome"] == "started"
        assert_refused(cluster, CUTOVER, uses_roost=False)
        start_and_roll(cluster, ledger)
        with cluster.keeping_all_loaded(), ledger.step("a cut exceeds its limit"):
            assert cluster.try_ctl(*CUTOVER, "--limit", "1ms").returncode != 0
            cluster.wait_for_stage("forwarding")
            assert cluster.status()["failure"]
            assert_refused(cluster, ABORT, uses_roost=True)
        assert cluster.mixcoord.restarts == 0

        with ledger.step("the processes roll back", may_fail=True):
            cluster.roll(servers.ETCD)
        with cluster.keeping_all_loaded(), ledger.step("migrate abort"):
            assert cluster.ctl(*ABORT)["stage"] == "none"
            cluster.roost.command("down")
            create_and_search(cluster.client(), "between")
            cluster.roost.command("up")

        start_and_roll(cluster, ledger)
        standby = cluster.add_mixcoord(cluster.endpoints())
        standby.wait_until_ready()
        with cluster.keeping_all_loaded(), ledger.step("THE CUT, with a standby"):
            cut_over(cluster)
    assert_searchable(cluster.client(), "between")
    assert_all_works(cluster, ledger)
    assert (cluster.mixcoord.activations(), standby.activations()) == (1, 0)


@contextmanager
def leader(cluster: LiveMoving) -> Iterator[Kill]:
    """A victim yields the function that kills it during a command, and starts again afterwards."""
    node = cluster.roost.leader()
    yield lambda _: cluster.roost.kill(node)
    eventually("another node leads", lambda: cluster.try_ctl("migrate", "status").returncode == 0)
    cluster.roost.command("up")


@contextmanager
def roostctl(_: LiveMoving) -> Iterator[Kill]:
    yield lambda command: command.kill()


@contextmanager
def old_etcd(cluster: LiveMoving) -> Iterator[Kill]:
    yield lambda _: cluster.etcd.kill()
    cluster.etcd.start()
    cluster.etcd.wait_until_ready()


@contextmanager
def streaming_node(cluster: LiveMoving) -> Iterator[Kill]:
    [node] = cluster.having("streamingnode")
    yield lambda _: node.kill()
    node.start()


def kill_while_the_mixcoord_should_end(cluster: LiveMoving, victim: Victim) -> None:
    """The mixcoord hangs from the fence on, so the cut waits for its end, and must not take over beside it."""
    with ExitStack() as hang:
        with watching_the_fence() as fences, victim(cluster) as kill, cluster.running_ctl(*LONG_CUT) as command:
            next(fences)
            hang.enter_context(cluster.mixcoord.paused())
            cluster.wait_for_stage("ending")
            kill(command)
        # The command has ended, so nobody tries the cut again.
        cluster.wait_for_stage("forwarding")


def kill_while_calls_are_held(cluster: LiveMoving, victim: Victim) -> None:
    with watching_the_fence() as fences, cluster.running_ctl(*LONG_CUT) as command:
        with victim(cluster) as kill:
            next(fences)
            kill(command)
        output, errors = command.communicate(timeout=PATIENCE_SECONDS)
    print(f"the command ended with {command.returncode}: {errors}", flush=True)
    if victim is leader:
        assert command.returncode == 0 and json.loads(output)["stage"] == "done"


@pytest.mark.parametrize("victim", [leader, roostctl, old_etcd, streaming_node])
def test_a_process_is_killed_in_each_step(cluster: LiveMoving, ledger: Ledger, victim: Victim) -> None:
    may_fail = victim is not roostctl
    with ledger.running():
        with ledger.step("killed at the start", may_fail), victim(cluster) as kill:
            with cluster.running_ctl(*START) as start:
                cluster.wait_for_stage("forwarding")
                kill(start)
        start_and_roll(cluster, ledger)
        # An abort waits for as long as processes use Roost.
        with ledger.step("killed while forwarding", may_fail), victim(cluster) as kill:
            with cluster.running_ctl(*ABORT) as abort:
                assert abort.stderr and abort.stderr.readline()
                kill(abort)
        cluster.wait_until_ready_to_cut()
        # A hung coordinator fails calls in any case.
        with ledger.step("killed while the mixcoord should end", may_fail=True):
            kill_while_the_mixcoord_should_end(cluster, victim)
        cluster.assert_no_node_has_ended()
        cluster.wait_until_ready_to_cut()
        with ledger.step("killed while calls are held", may_fail):
            kill_while_calls_are_held(cluster, victim)
            cut_over(cluster)
    assert_all_works(cluster, ledger)
