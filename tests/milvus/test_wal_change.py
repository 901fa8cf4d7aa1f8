"""The WAL changes between Woodpecker and a broker while clients insert, delete and search."""

import itertools
import json
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import servers
import table
from books import STRONG
from deployment import ROLES, ROOT, Milvus, UnderRoost, alter_wal, under_roost
from life import WAITING
from local_cluster import CHECKOUT, NODES
from processes import PATIENCE_SECONDS, eventually
from pymilvus import MilvusClient
from table import NAME
from test_restore import assert_rows, ctl, restart_milvus, restore
from traffic import BATCH, CALL_SECONDS, FAILURES, keys_once_served

WOODPECKER = "woodpecker"
CHANNELS = 2
FLUSHED_ROWS = 2000
# What the leader logs when a channel enters each stage.
STEPS = ("step=Flush", "step=Hold", "step=Close", "step=Switch")


@contextmanager
def started(milvus: Milvus, home: Path, first: str, *more_roles: str) -> Iterator[UnderRoost]:
    """Starts a cluster on this WAL. It has a loaded collection with a shard on each channel."""
    nodes = replace(milvus, log=first, settings={"ROOTCOORD_DMLCHANNELNUM": str(CHANNELS)})
    settings = {
        "ROOST_QUOTA_FLUSH": "{enabled: false}",
        "ROOST_BACKUP_URL": f"s3://{servers.BUCKET}/backups",
        "ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS": "5000",
    }
    with under_roost(nodes, home, (*ROLES, *more_roles), False, **settings) as cluster:
        client = cluster.client()
        table.create(client, shards=CHANNELS)
        table.insert(client, range(FLUSHED_ROWS))
        table.flush_and_sort(client)
        table.load(client)
        yield cluster


def start_broker(cluster: UnderRoost, kind: str) -> None:
    cluster.broker = servers.broker(kind, cluster.home / kind)
    assert cluster.broker
    cluster.serve(cluster.broker)


def has_three_after(times: list[float], moment: float) -> bool:
    return sum(at > moment for at in times) >= 3


class Clients:
    """One thread inserts and deletes, one checks strong queries against that, and one searches."""

    def __init__(self, client: Callable[[], MilvusClient]) -> None:
        self.present = set(range(FLUSHED_ROWS))
        self.deleted: set[int] = set()
        self.failures: list[str] = []
        self.wrong: list[str] = []
        self.answered: dict[str, list[float]] = {}
        self._client = client
        self._keys = itertools.count(FLUSHED_ROWS, BATCH)
        self._stop = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        self._stop.clear()
        self.answered = {}
        threads = [threading.Thread(target=self._repeat, args=[call]) for call in (self.write, self.query, self.search)]
        for thread in threads:
            thread.start()
        try:
            self.wait_for_progress()
            yield
            self.wait_for_progress()
        finally:
            self._stop.set()
            for thread in threads:
                thread.join()
        assert not self.wrong, self.wrong[:3]

    def wait_for_progress(self) -> None:
        now = time.monotonic()
        answers = (self.answered.setdefault(name, []) for name in ("write", "query", "search"))
        for times in answers:
            eventually("all calls succeed", partial(has_three_after, times, now))

    def longest_pauses(self) -> dict[str, float]:
        return {name: round(max(b - a for a, b in itertools.pairwise(at)), 2) for name, at in self.answered.items()}

    def write(self) -> None:
        first = next(self._keys)
        keys = range(first, first + BATCH)
        self._client().insert(NAME, [table.row(key) for key in keys], timeout=CALL_SECONDS)
        self.present = self.present | set(keys)
        # One key has just been written, and the other is in a sealed segment.
        doomed = {first, first // BATCH} & self.present
        self.present = self.present - doomed
        self._client().delete(NAME, list(doomed), timeout=CALL_SECONDS)
        self.deleted = self.deleted | doomed

    def query(self) -> None:
        present, deleted = self.present, self.deleted
        rows = self._client().query(NAME, "id >= 0", ["id"], consistency_level="Strong", timeout=CALL_SECONDS)
        found = {row["id"] for row in rows}
        if (lost := (present & self.present) - found) or found & deleted:
            self.wrong.append(f"lost {sorted(lost)[:9]}, deleted but found {sorted(found & deleted)[:9]}")

    def search(self) -> None:
        assert self._client().search(NAME, [[1.0, 0.0]], limit=3, timeout=CALL_SECONDS)[0]

    def assert_nothing_is_lost(self) -> None:
        """Also after a reload, which reads all rows from files."""
        client = self._client()
        found = keys_once_served(client)
        assert (self.present - found, self.deleted & found) == (set(), set())
        table.flush_and_sort(client)
        client.release_collection(NAME, **WAITING)
        client.load_collection(NAME, **WAITING)
        assert set(table.versions(client)) == found

    def _repeat(self, call: Callable[[], None]) -> None:
        while not self._stop.wait(0.05 if call == self.write else 0.3):
            try:
                call()
                self.answered.setdefault(call.__name__, []).append(time.monotonic())
            except FAILURES as error:
                self.failures.append(f"{call.__name__}: {error}")


def kinds(cluster: UnderRoost) -> set[str]:
    return {channel["kind"] for channel in ctl(cluster, "wal", "status")["channels"]}


def assert_no_node_ended(cluster: UnderRoost) -> None:
    assert [str(node.log) for node in cluster.nodes if not node.running] == []


def loaded_versions(cluster: UnderRoost, collection: int) -> dict[int, int]:
    return {segment.ID: segment.version for segment in table.loaded_segments(cluster, collection)}


def test_there_and_back(milvus: Milvus, tmp_path: Path) -> None:
    with started(milvus, tmp_path, milvus.log, "streamingnode") as cluster:
        client = cluster.client()
        clients = Clients(lambda: client)
        address = f"127.0.0.1:{cluster.roost.ports(NODES[0])[3]}"
        secret = (cluster.roost.home / "secret").read_text()
        for kind in (WOODPECKER, milvus.log, WOODPECKER):
            before = loaded_versions(cluster, table.collection_id(client))
            with clients.running():
                if kind == WOODPECKER:
                    ctl(cluster, "wal", "change", kind)
                else:
                    assert alter_wal(address, kind, secret) == (200, "OK")
            print(f"to {kind}: the longest pauses are {clients.longest_pauses()} s")
            assert (kinds(cluster), clients.failures) == ({kind}, [])
            after = loaded_versions(cluster, table.collection_id(client))
            assert {key: after.get(key, version) for key, version in before.items()} == before, "none is loaded again"
            assert_no_node_ended(cluster)

        # Nothing needs the broker any more, although all settings still name it.
        assert cluster.broker
        for process in (cluster.broker, *cluster.nodes):
            process.kill()
        cluster.roost.command("down")
        cluster.roost.command("up")
        client = restart_milvus(cluster)
        with clients.running():
            pass
        clients.assert_nothing_is_lost()
        assert "name_mismatch" not in cluster.roost.command("ctl", "-o", "json", "problems", check=False)


def test_two_replicas_a_drop_and_a_moment(milvus: Milvus, tmp_path: Path) -> None:
    """One delegator of each shard is not on the node of its WAL."""
    with started(milvus, tmp_path, WOODPECKER, "streamingnode", "querynode") as cluster:
        start_broker(cluster, milvus.log)
        client = cluster.client()
        client.load_collection(NAME, replica_number=2, **WAITING)
        client.create_collection("dropped", dimension=2, **WAITING)
        client.insert("dropped", [{"id": key, "vector": [1.0, 0.0]} for key in range(7)], **WAITING)
        client.drop_collection("dropped", **WAITING)
        moment = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        clients = Clients(lambda: client)
        eventually("the moment is past", lambda: (datetime.now(UTC) - datetime.fromisoformat(moment)).seconds >= 1)
        with clients.running():
            ctl(cluster, "wal", "change", milvus.log)
        print(f"with two replicas, the longest pauses are {clients.longest_pauses()} s")
        assert clients.failures == []

        ctl(cluster, "collection", "undrop", "dropped")
        ctl(cluster, "collection", "restore", NAME, "--at", moment, "--as", "earlier")
        for name, rows in (("dropped", 7), ("earlier", FLUSHED_ROWS)):
            client.load_collection(name, **WAITING)
            assert client.query(name, "", ["count(*)"], **STRONG)[0]["count(*)"] == rows
        clients.assert_nothing_is_lost()
        assert_no_node_ended(cluster)


def test_a_broker_that_would_not_do_is_refused(milvus: Milvus, tmp_path: Path) -> None:
    with started(milvus, tmp_path, WOODPECKER) as cluster:

        def refusal() -> str:
            done = cluster.roost.run("ctl", "--yes", "wal", "change", milvus.log)
            assert done.returncode == 1, done.stdout
            return done.stderr

        assert "cannot write and read the topic" in refusal()
        if milvus.log == "kafka":
            cluster.serve(servers.kafka(tmp_path / "kafka", message_bytes=1 << 20))
            assert "set message.max.bytes" in refusal()
        assert kinds(cluster) == {WOODPECKER}
        assert_rows(cluster.client(), set(range(FLUSHED_ROWS)))
        assert_no_node_ended(cluster)


def begin_change(cluster: UnderRoost, kind: str) -> subprocess.Popen[bytes]:
    command = [str(CHECKOUT / "scripts/cluster"), "ctl", "--yes", "wal", "change", kind]
    return subprocess.Popen(command, env=cluster.roost.environment(), start_new_session=True)


def changes(cluster: UnderRoost, kind: str) -> bool:
    """The check fails while a killed node has its session."""
    return begin_change(cluster, kind).wait() == 0


def wait_for_step(cluster: UnderRoost, step: str) -> None:
    """Returns within milliseconds of the next such line in Roost's logs."""

    def count() -> int:
        return sum(log.read_text().count(step) for log in cluster.roost.home.glob("node*/roostd.log"))

    seen = count()
    deadline = time.monotonic() + PATIENCE_SECONDS
    while count() == seen:
        assert time.monotonic() < deadline, f"no {step}: {json.dumps(ctl(cluster, 'wal', 'status'))}"
        time.sleep(0.002)


@pytest.mark.parametrize("victim", ["leader", "streamingnode"])
def test_a_kill_in_each_step(milvus: Milvus, tmp_path: Path, victim: str) -> None:
    """Each change has one kill, which takes roostctl along. The same command then goes on."""
    with started(milvus, tmp_path, milvus.log) as cluster:
        # The client of the proxy outlives each of Roost's nodes.
        client = MilvusClient("http://127.0.0.1:19530", token=ROOT, **WAITING)
        clients = Clients(lambda: client)
        steps = ("a streaming node tries a WAL", *STEPS)
        with clients.running():
            # With an odd number of steps, each meets both directions.
            for step, kind in zip(steps * 2, itertools.cycle((WOODPECKER, milvus.log))):
                leader = cluster.roost.leader()
                command = begin_change(cluster, kind)
                wait_for_step(cluster, step)
                if victim == "leader":
                    cluster.roost.kill(leader)
                else:
                    cluster.having(victim)[0].kill()
                os.killpg(command.pid, signal.SIGKILL)
                command.wait()
                recover(cluster)
                eventually("the command succeeds", partial(changes, cluster, kind))
                assert kinds(cluster) == {kind}
                clients.wait_for_progress()
        print(f"{len(clients.failures)} calls failed; the longest pauses are {clients.longest_pauses()} s")
        assert victim != "leader" or not clients.failures
        clients.assert_nothing_is_lost()
        assert_no_node_ended(cluster)


def recover(cluster: UnderRoost) -> None:
    cluster.roost.command("up")
    for node in cluster.having("streamingnode"):
        if not node.running:
            node.start()
            node.wait_until_ready()


def newest_backup(cluster: UnderRoost) -> Any:
    return ctl(cluster, "backup", "list")["backups"][0]["name"]


@pytest.mark.parametrize("is_to_broker", [True, False])
def test_backups_from_before_and_after(milvus: Milvus, tmp_path: Path, is_to_broker: bool) -> None:
    first, target = (WOODPECKER, milvus.log) if is_to_broker else (milvus.log, WOODPECKER)
    with started(milvus, tmp_path, first) as cluster:
        if is_to_broker:
            start_broker(cluster, target)
        client = cluster.client()
        before = ctl(cluster, "backup", "now")["name"]
        table.insert(client, range(FLUSHED_ROWS, 2100))
        client.delete(NAME, list(range(10)), **WAITING)
        ctl(cluster, "wal", "change", target)
        eventually("a backup follows the change", lambda: newest_backup(cluster) != before)
        table.insert(client, range(2100, 2200))
        client.delete(NAME, list(range(10, 20)), **WAITING)

        restore(cluster, "backup", "restore")
        assert_rows(restart_milvus(cluster), set(range(20, 2200)))

        restore(cluster, "backup", "restore", before)
        client = restart_milvus(cluster)
        if not is_to_broker:
            eventually("Roost asks", lambda: "accept their loss" in json.dumps(ctl(cluster, "wal", "status")))
            ctl(cluster, "wal", "change", target)
        assert_rows(client, set(range(20, 2200) if is_to_broker else range(10, 2100)))
        eventually("all channels have followed", lambda: kinds(cluster) == {target})
