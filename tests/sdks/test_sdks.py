"""Milvus' SDKs for Node.js, Java and Go, against three nodes of Roost and simulated Milvus nodes.

Each folder has a program that takes a collection through a short lifecycle, and fails at the first wrong answer. Its
arguments are an address, and `gzip` or `plain`.
"""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from local_cluster import NODES, LocalCluster
from object_stores import place

HERE = Path(__file__).parent
LIFE_SECONDS = 300


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    # A collection may be flushed only once in 10 s otherwise.
    cluster = LocalCluster(tmp_path_factory.mktemp("sdks"), ROOST_QUOTA_FLUSH="{enabled: false}")
    try:
        cluster.command("up")
        cluster.wait_for_apply_version()
        cluster.command("milvus", "--simulated")
        yield cluster
    finally:
        cluster.command("down", "--wipe")


@pytest.mark.parametrize("compression", ["plain", "gzip"])
@pytest.mark.parametrize("sdk", ["nodejs", "java", "golang"])
def test_a_collection_lives(cluster: LocalCluster, sdk: str, compression: str) -> None:
    installed = place("ROOST_SDKS")
    commands: dict[str, list[str | Path]] = {
        "nodejs": ["node", HERE / "node/life.js"],
        "java": ["java", "-cp", installed / "java/*", HERE / "java/Life.java"],
        "golang": [installed / "go/life"],
    }
    # A follower forwards calls, so its responses take the longer path.
    leader = cluster.leader()
    follower = next(node for node in NODES if node != leader)
    address = cluster.uri(follower).removeprefix("http://")
    # The user's proxy settings must not redirect the calls.
    environment = {"PATH": os.environ["PATH"], "NODE_PATH": str(installed / "node/node_modules")}
    command = [*commands[sdk], address, compression]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=LIFE_SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.endswith("dropped\n")
