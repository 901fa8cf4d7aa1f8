"""What `roostctl problems` must report during each fault.

    with TROUBLES[name](cluster):
        check_problem(cluster, name)
"""

import json
import re
import shlex
import tarfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

from troubles import FULL_NODE, UNINDEXED
from waiting import wait_for
from watched_cluster import BUCKET, COLLECTION, WatchedCluster, data_dir

# Maximum time from a fault's start, or from the last contact before it, to the `check_problem` call.
ONSET_MS_MAX = 120_000


@dataclass(frozen=True)
class Expected:
    kind: str
    state: str
    title: str
    cause: str
    remedy: str
    collection: str | None = None


def expected(cluster: WatchedCluster, trouble: str) -> Expected:
    """The texts are patterns."""
    return {
        "no_quorum": Expected(
            "no_quorum", "Unhealthy", "only 1 of 3",
            f"node 2 does not answer at {cluster.internal(2)}.*node 3 does not answer",
            "Start roostd again on node 2 and node 3",
        ),
        "query_node_dead": Expected(
            "collection_unserved", "Unhealthy",
            f"No query node is left, so collection default.{COLLECTION} cannot be searched",
            r"Query node \d+ \(host roost-sim, 127.0.0.1:\d+\)", "Start that query node", COLLECTION,
        ),
        "index_fails": Expected(
            "index_failing", "Degraded", f"DISKANN index embedding of collection default.{UNINDEXED}",
            r"data node \d+ .*No space left on device", r"on data node \d+.*drop the index", UNINDEXED,
        ),
        "wrong_store_key": Expected(
            "object_store", "Degraded", "refuses Roost's access key",
            rf"{cluster.store.address} \(bucket {BUCKET}\) answers: InvalidAccessKeyId",
            "object_storage.access_key_id and object_storage.secret_access_key.*SIGHUP",
        ),
        "disk_full": Expected(
            "disk_full", "Degraded", f"disk of Roost node {FULL_NODE} is nearly full",
            rf"Only \d+ MiB are free at {re.escape(str(data_dir(cluster.home, FULL_NODE)))}", "until 192 MiB are free",
        ),
    }[trouble]


def samples(cluster: WatchedCluster, node: int = 1) -> dict[str, float]:
    """Returns the samples of /metrics by their names with labels."""
    with build_opener(ProxyHandler({})).open(f"http://{cluster.http(node)}/metrics", timeout=10) as answer:
        lines = [line.rpartition(" ") for line in answer.read().decode().splitlines() if not line.startswith("#")]
    return {name: float(value) for name, _, value in lines}


def only_problem(cluster: WatchedCluster, kind: str, cause: str = "", node: int = 1) -> Any:
    """Waits until the node shows this problem, and no other."""

    def find() -> Any:
        problems = cluster.ctl("problems", node=node)["problems"]
        return [one["kind"] for one in problems] == [kind] and re.search(cause, problems[0]["cause"]) and problems[0]

    return wait_for(find, lambda: cluster.ctl("problems", node=node))


def check_problem(cluster: WatchedCluster, trouble: str) -> None:
    want = expected(cluster, trouble)
    gauge = f'roost_problems{{kind="{want.kind}",state="{want.state}"}}'
    # Before the first call, which makes the checks more frequent.
    wait_for(lambda: samples(cluster)[gauge] == 1, gauge)
    problem = only_problem(cluster, want.kind, want.cause)
    assert (problem["state"], problem["collection"]) == (want.state, want.collection)
    assert re.search(want.title, problem["title"]) and re.search(want.remedy, problem["remedy"]), problem
    assert 0 <= time.time() * 1000 - problem["since_ms"] < ONSET_MS_MAX

    done = cluster.try_ctl("problems")
    answer = json.loads(done.stdout)
    assert (done.returncode, answer["state"], answer["complete"]) == (6, want.state, trouble != "no_quorum")
    assert cluster.try_ctl("problems", "--allow-degraded").returncode == (0 if want.state == "Degraded" else 6)
    assert problem["commands"]
    for line in problem["commands"]:
        program, *arguments = shlex.split(line)
        assert program == "roostctl" and cluster.ctl(*arguments), line

    PARTICULARS[trouble](cluster)
    wait_for(lambda: cluster.ctl("problems")["checked_ms"] > answer["checked_ms"], "the checks are not repeated")
    assert only_problem(cluster, want.kind)["since_ms"] == problem["since_ms"]


def unpacked_bundle(cluster: WatchedCluster, *options: str) -> dict[str, str]:
    """Returns the files of a new bundle by their names."""
    file = Path(cluster.home / cluster.ctl("debug", "bundle", *options)["file"])
    assert file.stat().st_mode & 0o777 == 0o600
    with tarfile.open(file) as archive:
        opened = {member.name.partition("/")[2]: archive.extractfile(member) for member in archive}
        files = {name: content.read().decode() for name, content in opened.items() if content}
    file.unlink()
    return files


def a_survivor_still_tells(cluster: WatchedCluster) -> None:
    assert samples(cluster)['roost_health{scope="cluster",name="members"}'] == 2
    assert [node["reachable"] for node in cluster.ctl("status")["nodes"]] == [True, False, False]
    assert cluster.ctl("alarm", "list")["alarms"] == []
    assert cluster.ctl("config", "show")["current"] is False
    workers = cluster.ctl("node", "list", "--stale")
    assert workers["stale"] and "querynode" in {worker["role"] for worker in workers["nodes"]}
    events = cluster.try_ctl("event", "list", "--stale", "--last", "1")
    assert json.loads(events.stdout)["stale"] and "warning" in events.stderr

    files = unpacked_bundle(cluster, "--timeout", "3s")
    assert "no_quorum" in files["problems.json"] and "roost_problems" in files["node-1/metrics.txt"]
    assert {"workers.json", "events.jsonl", "node-1/log.txt", "node-1/settings.json"} <= files.keys()
    assert re.search("^loads.json: .+", files["missing.txt"], re.MULTILINE)
    assert re.search("^node-2/log.txt: .*refused", files["missing.txt"], re.MULTILINE)


def the_dead_node_is_remembered(cluster: WatchedCluster) -> None:
    only_problem(cluster, "collection_unserved", r"Query node \d+ .* its session has ended")
    (load,) = [load for load in cluster.ctl("load", "list")["loads"] if load["collection"] == COLLECTION]
    assert (load["replicas"], load["answering"]) == (1, 0) and "no query node" in load["error"]
    assert samples(cluster)['roost_health{scope="coordinator",name="querycoord"}'] == 2


def a_new_leader_knows_it_too(cluster: WatchedCluster) -> None:
    cluster.ctl("leader", "transfer")
    elected_ms = time.time() * 1000

    def has_checked() -> bool:
        answer = cluster.ctl("problems")
        # Without a leader's report, the time is that of the node's own checks.
        return bool(answer["complete"] and answer["checked_ms"] > elected_ms)

    wait_for(has_checked, "the new leader checks nothing")


def no_key_is_shown(cluster: WatchedCluster) -> None:
    everything = "".join(unpacked_bundle(cluster).values())
    assert "InvalidAccessKeyId" in everything
    for part in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY"):
        assert cluster.settings[f"ROOST_OBJECT_STORAGE_{part}"] not in everything


def the_full_node_knows_it_too(cluster: WatchedCluster) -> None:
    only_problem(cluster, "disk_full", node=FULL_NODE)
    wait_for(lambda: cluster.ctl("problems", node=FULL_NODE)["complete"], "the full node lacks the leader's report")


PARTICULARS: dict[str, Callable[[WatchedCluster], None]] = {
    "no_quorum": a_survivor_still_tells,
    "query_node_dead": the_dead_node_is_remembered,
    "index_fails": a_new_leader_knows_it_too,
    "wrong_store_key": no_key_is_shown,
    "disk_full": the_full_node_knows_it_too,
}
