"""A cluster of real nodes that moves onto Roost while it serves, with the steps of the manual."""

import itertools
import json
import os
import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import grpc
import servers
import table
from deployment import FIRST_PORT, PROXY_URI, Milvus, Node, forwards
from local_cluster import NODES
from moving import META, Moving, etcdctl
from object_stores import place
from processes import PATIENCE_SECONDS, eventually
from protocol import message_type

START = ("migrate", "start", "--yes", "--etcd", servers.ETCD)
CUTOVER = ("migrate", "cutover", "--yes")
ABORT = ("migrate", "abort", "--yes")
# Docker's first delay before it starts a container again.
RESTART_SECONDS = 0.1
LOADED_SEGMENT = re.compile(r'"load segment\.\.\.".*?segmentID=(\d+)')
WATCHED_CHANNEL = re.compile(r'"received watch channel request".*?\[channel=([\w-]+)')


class Mixcoord(Node):
    """Is started again whenever it ends, as with Compose's `restart: unless-stopped`."""

    def supervise(self) -> None:
        self.restarts = 0
        self._removed = threading.Event()
        self._supervisor = threading.Thread(target=self._keep_running)
        self._supervisor.start()

    def end_supervision(self) -> None:
        self._removed.set()
        self._supervisor.join()

    def activations(self) -> int:
        return self.log.read_text().count("register ACTIVE mixcoord")

    def _keep_running(self) -> None:
        while not self._removed.wait(RESTART_SECONDS):
            if not self.running:
                self.start()
                self.restarts += 1


class LiveMoving(Moving):
    """Clients stay at the proxy. Only the mixcoords are supervised, so the end of another process is noticed."""

    def start(self) -> None:
        self._numbers = itertools.count(len(self._roles))
        self._roostctl = place("ROOSTCTL")
        super().start()

    def start_mixcoord(self, settings: dict[str, str]) -> None:
        self.mixcoord: Mixcoord = self.add_mixcoord(servers.ETCD)

    def add_mixcoord(self, etcd: str) -> Mixcoord:
        """It is a standby while another one is active."""
        number = next(self._numbers)
        milvus = self._installation(etcd)
        milvus = replace(milvus, settings=milvus.settings | {"ROOTCOORD_PORT": str(FIRST_PORT + 2 * number)})
        mixcoord = Mixcoord(milvus, self.home, "mixcoord", number, etcd)
        self._stack.callback(mixcoord.kill)
        mixcoord.supervise()
        self._stack.callback(mixcoord.end_supervision)
        return mixcoord

    def roll(self, etcd: str) -> None:
        """Gives all processes of Milvus another etcd, one by one."""
        self.roll_mixcoord(etcd)
        for node in list(self.nodes):
            self.roll_node(node, etcd)

    def roll_mixcoord(self, etcd: str) -> None:
        old, self.mixcoord = self.mixcoord, self.add_mixcoord(etcd)
        self.mixcoord.wait_until_ready()
        old.end_supervision()
        old.stop()
        eventually("the new mixcoord is active", self.mixcoord.activations)
        eventually("the proxy serves", partial(forwards, PROXY_URI))

    def roll_node(self, old: Node, etcd: str) -> None:
        """As in Kubernetes, the successor starts first. Only a proxy needs the port of its predecessor."""
        if old.role == "proxy":
            old.stop()
        new = Node(self._installation(etcd), self.home, old.role, next(self._numbers), etcd)
        self.serve(new)
        old.stop()
        self.nodes[self.nodes.index(old)] = new
        eventually("the proxy serves", partial(forwards, PROXY_URI))

    def _installation(self, etcd: str) -> Milvus:
        return self._plain if etcd == servers.ETCD else self._logging_in

    def status(self) -> Any:
        return self.ctl("migrate", "status")

    def wait_for_stage(self, stage: str) -> None:
        def is_reached() -> bool:
            done = self.try_ctl("migrate", "status")
            return done.returncode == 0 and json.loads(done.stdout)["stage"] == stage

        eventually(f"the move's stage is {stage}", is_reached)

    def wait_until_ready_to_cut(self) -> None:
        eventually("nothing blocks the cut", lambda: not self.status()["blockers"])

    def try_ctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        with self.running_ctl(*arguments) as command:
            output, errors = command.communicate(timeout=PATIENCE_SECONDS)
        return subprocess.CompletedProcess(arguments, command.returncode, output, errors)

    @contextmanager
    def running_ctl(self, *arguments: str) -> Iterator[subprocess.Popen[str]]:
        """Runs roostctl without scripts/cluster, so that a test can kill it."""
        endpoints = ",".join(self.roost.internal(node) for node in NODES)
        with subprocess.Popen(
            [self._roostctl, "--endpoint", endpoints, "-o", "json", *arguments],
            env=os.environ | {"ROOST_CLUSTER_SECRET": (self.roost.home / "secret").read_text()},
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        ) as command:
            try:
                yield command
            finally:
                command.kill()

    def assert_no_node_has_ended(self) -> None:
        assert not [str(node.log) for node in self.nodes if not node.running]

    @contextmanager
    def keeping_all_loaded(self) -> Iterator[None]:
        """No node may end, and no segment or channel that is loaded at the beginning may be loaded again."""
        held = table.distributions(self)
        segments = {str(segment.ID) for each in held for segment in each.segments}
        channels = {channel.channel for each in held for channel in each.channels}
        logs = {node.log: node.log.read_text() for node in self.having("querynode") + self.having("streamingnode")}
        assert segments and channels
        assert segments | channels <= loads("".join(logs.values())), "the logs must show each load"
        yield
        self.assert_no_node_has_ended()
        again = (segments | channels) & loads("".join(log.read_text()[len(text) :] for log, text in logs.items()))
        assert not again, f"loaded again: {again}"


def loads(log: str) -> set[str]:
    """Returns the segments that query nodes have begun to load, and the channels that they were told to watch."""
    return {*LOADED_SEGMENT.findall(log), *WATCHED_CHANNEL.findall(log)}


def last_write() -> int:
    """Returns the old etcd's newest revision of a key. Unlike its own revision, that ignores expiring sessions."""
    found = json.loads(etcdctl("get", "-w", "json", "--keys-only", "--from-key", ""))
    return max(int(row["mod_revision"]) for row in found["kvs"])


@contextmanager
def watching_the_fence() -> Iterator[Iterator[object]]:
    """Yields the writes of sessions in the old etcd. While no process starts, the next one is the fence of a cut."""
    sessions = {"key": f"{META}session/".encode(), "range_end": f"{META}session0".encode(), "filters": ["NODELETE"]}
    request = message_type("etcdserverpb.WatchRequest")(create_request=sessions).SerializeToString()
    with grpc.insecure_channel(servers.ETCD, [("grpc.enable_http_proxy", 0)]) as channel:
        responses = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([request]), timeout=PATIENCE_SECONDS)
        assert message_type("etcdserverpb.WatchResponse").FromString(next(responses)).created
        yield responses
