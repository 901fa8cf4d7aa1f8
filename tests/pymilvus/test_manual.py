"""A new user's first steps: the quick start, the example as docs/try-it.md prints it, and Milvus' tutorial."""

import json
import re
import subprocess
import sys

import pytest
from local_cluster import CALL_SECONDS, CHECKOUT, LocalCluster
from pymilvus import MilvusClient

DIMENSION = 768


def run(cluster, *command, **variables):
    done = subprocess.run(
        command, cwd=CHECKOUT, env=cluster.environment() | variables,
        stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def quickstart(cluster):
    # The programs under test, so that nothing is built.
    programs = run(cluster, "bash", "-c", 'source scripts/lib/places.sh && echo "$BIN_DIR"').strip()
    return run(cluster, "scripts/quickstart", ROOST_BIN_DIR=programs)


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    cluster = LocalCluster(tmp_path_factory.mktemp("quickstart"))
    cluster.settings.clear()
    try:
        # The quick start fails if a search result is wrong.
        quickstart(cluster)
        yield cluster
    finally:
        cluster.command("down", "--wipe")


def test_the_quick_start_replaces_the_leader_and_leaves_a_healthy_cluster(started):
    assert json.loads(started.command("ctl", "-o", "json", "leader", "show"))["term"] > 1
    assert started.health_findings() == []
    assert json.loads(started.command("ctl", "-o", "json", "backup", "list"))["backups"]


SLOW_DISK = "node 1 syncs its Raft log in 40 ms (p99); more than 25 ms endangers its leases"
STARVED_CPU = "node 2 waits for a processor 97 % of the time"


@pytest.mark.parametrize(("findings", "is_accepted"), [
    (SLOW_DISK, True),
    (STARVED_CPU, True),
    (f"{SLOW_DISK}; {STARVED_CPU}", True),
    (f"{STARVED_CPU}; node 3 does not answer", False),
    (f"{STARVED_CPU}\ncoordinator  datacoord  Degraded  5.6ms  a checkpoint lags", False),
    ("node 3 does not answer", False),
])
def test_the_quick_start_accepts_a_slow_machine_and_no_other_finding(findings, is_accepted):
    report = f"cluster  members  Degraded  159.8ms  {findings}\nroostctl: the cluster is degraded"
    check = 'source scripts/lib/places.sh && source scripts/lib/nodes.sh && only_slow_syncs "$0"'
    assert subprocess.run(["bash", "-c", check, report], cwd=CHECKOUT).returncode == (0 if is_accepted else 1)


def vector(row):
    """The nearer two rows' ids are, the smaller is the angle between their vectors."""
    return [1.0, row / 4] + [0.0] * (DIMENSION - 2)


def test_the_steps_of_milvus_first_tutorial_work(started):
    client = MilvusClient(started.uri(1), timeout=CALL_SECONDS)
    name = "demo_collection"
    fields = ["text", "subject"]
    subjects = ["history"] * 3 + ["biology"] * 3
    rows = [{"id": row, "vector": vector(row), "text": f"text {row}", "subject": subjects[row]} for row in range(6)]

    def shown(row):
        return {"text": f"text {row}", "subject": subjects[row]}

    def search(**options):
        [hits] = client.search(name, data=[vector(0)], limit=2, output_fields=fields, **options)
        return [(hit["id"], hit["entity"]) for hit in hits]

    assert not client.has_collection(name)
    client.create_collection(name, dimension=DIMENSION)
    assert client.insert(name, rows[:3])["insert_count"] == 3
    assert search() == [(0, shown(0)), (1, shown(1))]

    client.insert(name, rows[3:])
    assert search(filter="subject == 'biology'") == [(3, shown(3)), (4, shown(4))]
    history = client.query(name, filter="subject == 'history'", output_fields=fields)
    assert [dict(row) for row in history] == [{"id": row, **shown(row)} for row in range(3)]
    named = client.query(name, ids=[0, 2], output_fields=["vector", *fields])
    assert [dict(row) for row in named] == [rows[0], rows[2]]

    assert client.delete(name, ids=[0, 2])["delete_count"] == 2
    assert client.delete(name, filter="subject == 'biology'")["delete_count"] == 3
    assert search() == [(1, shown(1))]
    client.drop_collection(name)
    assert not client.has_collection(name)


def test_the_example_of_the_guide_prints_what_it_says(started):
    page = (CHECKOUT / "docs/try-it.md").read_text()
    [example] = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    own = re.sub(r"(127\.0\.0\.1):(\d+)", lambda found: f"{found[1]}:{int(found[2]) + started.offset}", example)
    promised = re.findall(r"# (\[.*\])", example)
    assert len(promised) == 2
    printed = run(started, sys.executable, "-c", own).splitlines()
    assert [line for line in printed if line.startswith("[")] == promised
