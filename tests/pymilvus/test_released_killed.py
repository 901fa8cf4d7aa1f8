"""The current build must replay what a released build acknowledged, but had applied on no disk when the power failed.

record_killed.py makes the disks, and records the replies.
"""

import json
import shutil
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
import pytest
from aetcd.rpc import rpc_pb2, rpc_pb2_grpc
from local_cluster import CALL_SECONDS, CHECKOUT, NODES, RELEASED_OFFSET, LocalCluster
from releases import IDS_PER_CALL, RELEASED, alloc_ids, alloc_timestamp, contents, differences

OLDEST_RELEASE = "7270784"
# No cluster serves at a lower one.
SERVING_APPLY_VERSION = 12


@dataclass
class Killed:
    cluster: LocalCluster
    recorded: dict[str, Any]


@contextmanager
def unpacked(release: str, home: Path) -> Iterator[Killed]:
    """Unpacks the disks, and ends the nodes that the caller has started on them."""
    with tarfile.open(RELEASED / release / "killed.tar.xz") as disks:
        disks.extractall(home, filter="data")
    cluster = LocalCluster(home, ROOST_STORAGE_BALLAST_BYTES="0")
    cluster.offset = RELEASED_OFFSET
    try:
        yield Killed(cluster, json.loads((RELEASED / release / "killed.json").read_text()))
    finally:
        # A graceful stop would take seconds.
        cluster.command("kill", "all")


@pytest.mark.parametrize("release", sorted(folder.name for folder in RELEASED.iterdir()))
def test_acknowledged_calls_are_replayed(release: str, tmp_path: Path) -> None:
    with unpacked(release, tmp_path) as killed:
        for node in NODES:
            check_unapplied(killed, node)
        killed.cluster.command("up")
        killed.cluster.wait_for_apply_version()
        check_replies(killed, NODES)
        check_hashes(killed.cluster)


def test_a_majority_replays_and_serves_without_the_former_leader(tmp_path: Path) -> None:
    with unpacked(OLDEST_RELEASE, tmp_path) as killed:
        cluster = killed.cluster
        majority = tuple(node for node in NODES if node != killed.recorded["leader"])
        start(cluster, majority)
        check_replies(killed, majority)
        cluster.client(majority[0]).create_database("later")
        assert min(apply_versions(cluster)) >= SERVING_APPLY_VERSION

        cluster.command("up")
        cluster.wait_for_apply_version()
        assert "later" in cluster.client(killed.recorded["leader"]).list_databases()
        check_hashes(cluster)


def start(cluster: LocalCluster, nodes: tuple[int, ...]) -> None:
    """Starts only these nodes, for which scripts/cluster has no command."""
    script = """set -e; source say.sh; source places.sh; source nodes.sh
        for node; do node_start "$node"; done; nodes_wait_ready "$@" """
    command = ["bash", "-c", script, "start", *map(str, nodes)]
    subprocess.run(command, cwd=CHECKOUT / "scripts/lib", env=cluster.environment(), check=True)


def apply_versions(cluster: LocalCluster) -> list[int]:
    nodes = json.loads(cluster.command("ctl", "-o", "json", "cluster", "status", check=False))["nodes"]
    return [node["status"]["apply_version"] for node in nodes if node["status"]]


def check_unapplied(killed: Killed, node: int) -> None:
    """Every recorded call must be missing from the disk's state. `cluster recover` reads the indexes from a copy."""
    copy = shutil.copytree(killed.cluster.home / f"node{node}/data", killed.cluster.home / f"copy{node}")
    disk = json.loads(killed.cluster.command("ctl", "-o", "json", "-y", "cluster", "recover", f"--data-dir={copy}"))
    assert disk["applied_index"] <= killed.recorded["last_index_before_calls"] < disk["last_log_index"]


def check_replies(killed: Killed, nodes: tuple[int, ...]) -> None:
    cluster = killed.cluster
    recorded = killed.recorded
    # The leader answers fastest. The state hashes compare the other nodes with it.
    leader = cluster.leader()
    assert list(differences(contents(cluster, leader), recorded["contents"], "")) == []
    check_revisions(cluster.uri(leader), recorded["replies"])
    for node in nodes:
        assert alloc_ids(cluster, node) > max(acknowledged_ids(recorded))
        assert alloc_timestamp(cluster, node) > recorded["timestamp"]


def check_revisions(uri: str, replies: dict[str, Any]) -> None:
    """Each key must have changed at exactly the revision of its reply. A deleted key has the value None."""
    with grpc.insecure_channel(uri.removeprefix("http://")) as channel:
        etcd = rpc_pb2_grpc.KVStub(channel)

        def value_at(key: str, revision: int) -> str | None:
            found = etcd.Range(rpc_pb2.RangeRequest(key=key.encode(), revision=revision), timeout=CALL_SECONDS)
            return found.kvs[0].value.decode() if found.kvs else None

        for name, reply in replies.items():
            if name.startswith("etcd"):
                assert value_at(reply["key"], reply["revision"]) == reply["value"], name
                assert value_at(reply["key"], reply["revision"] - 1) != reply["value"], name


def acknowledged_ids(recorded: dict[str, Any]) -> Iterator[int]:
    for name, reply in recorded["replies"].items():
        if name.startswith("alloc_ids"):
            yield from range(reply, reply + IDS_PER_CALL)
    for collections in recorded["contents"]["ids"].values():
        for ids in collections.values():
            yield from (ids["collection"], *ids["partitions"].values(), *ids["indexes"].values())


def check_hashes(cluster: LocalCluster) -> None:
    hashes = json.loads(cluster.command("ctl", "-o", "json", "state", "hash", "--all"))
    assert (hashes["equal"], len(hashes["nodes"])) == (True, len(NODES))
