"""A three-node test cluster with its own directory and ports, driven through scripts/cluster as a user would."""

import itertools
import json
import os
import random
import re
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from pymilvus import MilvusClient, MilvusException

CHECKOUT = Path(__file__).resolve().parents[2]
CALL_SECONDS = 10.0
RECONNECT_SECONDS = 60.0
# First client, internal, peer and HTTP port, and the step from node to node: as in scripts/lib/nodes.sh.
PORTS = ((19530, 10), (22125, 10), (23125, 10), (9091, 1))
# The ports of the simulated proxy, and of roost-sim.
OTHER_PORTS = (19560, 22199)
NODES = (1, 2, 3)
# The port offset of the clusters in tests/released. Nodes started from their data connect to these ports.
RELEASED_OFFSET = 5000
# A backup would add files to the store, and keep those whose deletion a test awaits.
NO_BACKUPS = {"ROOST_BACKUP_URL": "", "ROOST_BACKUP_SCHEDULE": "", "ROOST_BACKUP_EXTERNAL": "true"}
# On a busy machine, unoptimised nodes can miss the shipped timeouts, and the elections then delay calls for seconds.
SLOW_ELECTIONS = {
    "ROOST_RAFT_HEARTBEAT_MS": "250",
    "ROOST_RAFT_ELECTION_MIN_MS": "1000",
    "ROOST_RAFT_ELECTION_MAX_MS": "1500",
    "ROOST_RAFT_QUORUM_LOSS_PROBE_MS": "3000",
}
# For tests that hash hundreds of passwords. The default cost takes 64 times as long.
CHEAP_HASHES = {"ROOST_SECURITY_BCRYPT_COST": "4"}
SECURED = CHEAP_HASHES | {"ROOST_SECURITY_AUTHORIZATION_ENABLED": "true"}
# Few enough to fit into the lines that .ci/run repeats for a failed part.
WARNINGS_SHOWN = 25
SLOW_SYNCS = re.compile(r"node \d (syncs its (?:Raft )?log [^;]*; |waits for a processor )[^;]*(; )?")

# Ports are reused as late as possible: gRPC would still be backing off from the stopped cluster that had them.
_offsets = itertools.cycle(sorted(range(100, 9000, 100), key=lambda _: random.random()))


class LocalCluster:
    DEFAULT_SETTINGS = NO_BACKUPS | SLOW_ELECTIONS

    def __init__(self, home: Path, **settings: str):
        """`settings` are environment variables of the nodes: ROOST_SECTION_KEY."""
        self.home = home
        self.settings = self.DEFAULT_SETTINGS | settings
        self.offset = free_port_offset()
        self.acknowledged: set[str] = set()  # names of the collections that must be there
        self.findings: list[str] = []  # measurements, printed at the end of the run
        self.failed = False  # whether any test has failed
        self._clients: dict[int, MilvusClient] = {}

    def environment(self) -> dict[str, str]:
        """Makes the scripts use this cluster."""
        own = {"ROOST_HOME": str(self.home), "ROOST_PORT_OFFSET": str(self.offset)}
        return os.environ | own | self.settings

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [CHECKOUT / "scripts/cluster", *arguments],
            env=self.environment(), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180,
        )

    def command(self, *arguments: str, check: bool = True) -> str:
        done = self.run(*arguments)
        assert done.returncode == 0 or not check, f"scripts/cluster {arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    @contextmanager
    def running(self, wipe: bool = True) -> Iterator[Self]:
        """Runs the nodes with all their features enabled. Without `wipe`, their data and logs stay."""
        try:
            self.command("up")
            self.wait_for_apply_version()
            yield self
        finally:
            # The logs of a failure are worth keeping; pytest names the directory.
            self.command("down", *(["--wipe"] if wipe and not self.failed else []))

    def simulate(self, version: str) -> None:
        """Starts simulated nodes of this version: 1 to 3 streaming nodes, 4 a query node, 5 a data node, 6 a proxy."""
        self.command("milvus", f"--simulated={version}")

    def replace_simulated(self, number: int, version: str) -> None:
        """Stops a simulated node gracefully, and waits until it has registered with this version."""
        self.command("sim", "switch", str(number), "--milvus-version", version)
        deadline = time.monotonic() + RECONNECT_SECONDS
        while self.command("sim", "nodes").splitlines()[number].split("\t")[1] == "0":
            assert time.monotonic() < deadline, f"simulated node {number} does not register"
            time.sleep(0.05)

    def pid(self, node: int) -> int:
        return int((self.home / f"node{node}/roostd.pid").read_text())

    def config(self, node: int) -> Path:
        return self.home / f"node{node}/roost.yaml"

    def ports(self, node: int) -> list[int]:
        return [first + step * (node - 1) + self.offset for first, step in PORTS]

    def alive(self, node: int) -> bool:
        try:
            state = Path(f"/proc/{self.pid(node)}/stat").read_text().rpartition(") ")[2][:1]
        except (FileNotFoundError, ProcessLookupError):
            return False
        # A container may have no init process that reaps zombies.
        return state not in "XZ"

    def leader(self) -> int:
        return int(json.loads(self.command("ctl", "-o", "json", "leader", "show"))["leader"])

    def kill(self, node: int) -> None:
        pid = self.pid(node)
        os.kill(pid, signal.SIGKILL)
        while self.alive(node):
            time.sleep(0.001)
        self._clients.pop(node, None)

    def uri(self, node: int) -> str:
        return f"http://127.0.0.1:{19530 + 10 * (node - 1) + self.offset}"

    def internal(self, node: int) -> str:
        return f"127.0.0.1:{22125 + 10 * (node - 1) + self.offset}"

    def client(self, node: int) -> MilvusClient:
        """Returns the node's client, which is reused across tests, as an application would reuse it."""
        if node not in self._clients:
            self._clients[node] = MilvusClient(uri=self.uri(node), timeout=CALL_SECONDS)
        return self._clients[node]

    def wait_for_clients(self) -> None:
        """Waits until pymilvus reaches every node. gRPC's reconnect backoff grows with each failure."""
        deadline = time.monotonic() + RECONNECT_SECONDS
        for node in NODES:
            while True:
                try:
                    self.client(node).get_server_version(timeout=CALL_SECONDS)
                    break
                except MilvusException:
                    assert time.monotonic() < deadline, f"pymilvus does not reach node {node} again"
                    self._clients.pop(node, None)
                    time.sleep(0.2)

    def wait_for_apply_version(self) -> None:
        """Waits until a new cluster enables all its nodes' features, which needs every node to report its version."""
        deadline = time.monotonic() + RECONNECT_SECONDS
        while True:
            nodes = json.loads(self.command("ctl", "-o", "json", "cluster", "status"))["nodes"]
            told = [node["status"] for node in nodes]
            if all(own and own["apply_version"] == own["apply_version_supported"] for own in told):
                return
            assert time.monotonic() < deadline, told
            time.sleep(0.1)

    def health_findings(self) -> list[str]:
        """Returns what `roostctl health` finds, except slow syncs: only the machine and its load decide those."""
        checks = json.loads(self.command("ctl", "-o", "json", "health", check=False))["checks"]
        assert {"members", "nodes", "querycoord"} <= {check["name"] for check in checks}
        messages = [check["message"] for check in checks if check["state"] != "Healthy"]
        return [message for message in messages if SLOW_SYNCS.sub("", message)]

    def logs(self) -> str:
        return self.command("logs")

    def last_warnings(self) -> str:
        """Returns the latest warnings and errors of all nodes in order of time, which begins each line."""
        lines = [
            line.replace(" ", f" {log.parent.name} ", 1)
            for log in self.home.glob("node*/roostd.log")
            for line in log.read_text(errors="replace").splitlines()
            if " WARN " in line or " ERROR " in line
        ]
        return "\n".join(sorted(lines)[-WARNINGS_SHOWN:])


class FailoverCluster(LocalCluster):
    """Has the shipped election timeouts, for the tests that measure a failover or meet real nodes."""

    DEFAULT_SETTINGS = NO_BACKUPS


def free_port_offset() -> int:
    """Returns an offset whose ports are all free and below the ephemeral port range."""
    for offset in itertools.islice(_offsets, 100):
        ports = ports_at(offset)
        unreserved = set(ports) - set(ports_at(RELEASED_OFFSET))
        if len(unreserved) == len(ports) and all(is_free(port) for port in ports):
            return offset
    raise RuntimeError("no free ports for three nodes")


def ports_at(offset: int) -> list[int]:
    ports = [first + step * index for first, step in PORTS for index in range(len(NODES))]
    return [port + offset for port in (*ports, *OTHER_PORTS)]


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
