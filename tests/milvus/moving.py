"""A cluster of real nodes that moves from Milvus' coordinators to Roost and back, with the steps of the manual."""

import json
import os
import re
import signal
import subprocess
import time
from dataclasses import replace
from functools import partial
from typing import Any

import servers
from deployment import PROXY_URI, ROOT, Node, UnderRoost, forwards
from local_cluster import NODES
from processes import PATIENCE_SECONDS, eventually
from pymilvus import MilvusClient

META = "by-dev/meta/"
# As `docker compose stop` does. The last query node would wait 30 minutes for another to take its segments.
GRACE_SECONDS = 10
# Each side's GC deletes all unused files, but only when the test triggers it.
ROOST_COLLECTS = {
    "ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS": "0",
    "ROOST_OBJECT_STORAGE_GC_MISSING_TOLERANCE_MS": "0",
    "ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS": "1000",
}
MILVUS_COLLECTS = {
    "DATACOORD_GC_INTERVAL": "1",
    "DATACOORD_GC_SCANINTERVAL": "0.0005",
    "DATACOORD_GC_DROPTOLERANCE": "0",
    # With 0, Milvus 3.0 deletes the files of its own running tasks. Those from before the move are older than this.
    "DATACOORD_GC_MISSINGTOLERANCE": "15",
}


def etcdctl(*arguments: str) -> str:
    command = ["etcdctl", "--endpoints", servers.ETCD, "--command-timeout", f"{PATIENCE_SECONDS}s", *arguments]
    environment = {"PATH": os.environ["PATH"], "ETCDCTL_API": "3"}
    return subprocess.run(command, env=environment, check=True, capture_output=True, text=True).stdout


def keys(prefix: str) -> set[str]:
    return set(etcdctl("get", "--prefix", "--keys-only", META + prefix).split())


def revision() -> int:
    return int(json.loads(etcdctl("get", "-w", "json", META))["header"]["revision"])


def sessions() -> set[str]:
    return keys("session/") - {f"{META}session/id", f"{META}session/version"}


class Moving(UnderRoost):
    def start(self) -> None:
        """Roost runs beside the old cluster from the beginning, and has the same object store."""
        self._plain = self.milvus
        self.start_roost(ROOST_COLLECTS)
        self._logging_in = self.milvus
        self.start_etcd("old")
        self.start_under_mixcoord()

    def start_etcd(self, name: str) -> None:
        self.etcd = servers.etcd(self.home / f"etcd-{name}")
        self.serve(self.etcd)

    def start_under_mixcoord(self) -> None:
        self.milvus = self._plain
        self.uri = PROXY_URI
        self.start_mixcoord({})
        self.start_nodes(servers.ETCD)
        self.mixcoord.wait_until_ready()
        eventually("the proxy serves", partial(forwards, PROXY_URI))

    def start_mixcoord(self, settings: dict[str, str]) -> None:
        milvus = replace(self._plain, settings=self._plain.settings | settings)
        self.mixcoord = Node(milvus, self.home, "mixcoord", len(self._roles), servers.ETCD)
        self._stack.callback(self.mixcoord.kill)

    def start_under_roost(self) -> None:
        self.milvus = self._logging_in
        self.uri = self.roost.uri(NODES[0])
        self.start_nodes(",".join(self.roost.uri(node).removeprefix("http://") for node in NODES))
        self.wait_for_proxy()

    def send(self, role: str, number: signal.Signals) -> None:
        for node in self.having(role):
            os.kill(node.pid, number)

    def stop(self) -> None:
        """Asks all processes of Milvus to end, and kills those that do not."""
        assert all(node.running for node in self.nodes), f"a process of Milvus has ended; see {self.home}"
        running = [node for node in (*self.nodes, self.mixcoord) if node.running]
        for node in running:
            os.kill(node.pid, signal.SIGTERM)
        deadline = time.monotonic() + GRACE_SECONDS
        eventually("they end", lambda: time.monotonic() > deadline or not any(node.running for node in running))
        self.kill()

    def kill(self) -> None:
        for node in (self.mixcoord, *self.nodes):
            node.kill()
        self.nodes.clear()

    @property
    def root(self) -> str:
        return ROOT

    def client(self, token: str = ROOT, database: str = "default") -> MilvusClient:
        """Shares no connection with earlier clients, whose proxy may have been another process."""
        return MilvusClient(self.uri, token=token, db_name=database, dedicated=True, timeout=PATIENCE_SECONDS)

    def try_ctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.roost.run("ctl", "-o", "json", "--timeout", f"{PATIENCE_SECONDS:.0f}", *arguments)

    def ctl(self, *arguments: str) -> Any:
        done = self.try_ctl(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    def collect_under_roost(self, garbage: set[str]) -> None:
        """Releases the GC hold that the import set, and runs GC until the files in `garbage` are gone."""
        assert self.try_ctl("gc", "run").returncode != 0, "deletions wait for an operator"
        dry = self.ctl("gc", "run", "--dry-run", "--wait")
        assert (dry["errors"], dry["missing_files"], dry["foreign_files"]) == ([], 0, 0), dry
        self.ctl("--yes", "gc", "release")

        def is_collected() -> bool:
            assert self.ctl("--yes", "gc", "run", "--wait")["errors"] == []
            return not garbage & servers.files("files/")

        eventually("Roost deletes the garbage", is_collected)

    def collect_under_mixcoord(self, garbage: set[str]) -> None:
        """Restarts the mixcoord, because its garbage collector reads the settings only at startup."""
        os.kill(self.mixcoord.pid, signal.SIGTERM)
        self.mixcoord.wait_until_ended()
        self.start_mixcoord(MILVUS_COLLECTS)
        self.mixcoord.wait_until_ready()
        eventually("Milvus deletes the garbage", lambda: not garbage & servers.files("files/"))
        ends = ("recycleUnusedIndexFiles(V0)? done", "recycleUnusedJSONStatsFiles done")
        counts = {end: self._count_logged(end) for end in ends}
        for end, count in counts.items():
            eventually(f"a whole further round: {end}", partial(self._has_logged, end, count + 2))

    def _count_logged(self, pattern: str) -> int:
        return len(re.findall(pattern, self.mixcoord.log.read_text()))

    def _has_logged(self, pattern: str, times: int) -> bool:
        return self._count_logged(pattern) >= times
