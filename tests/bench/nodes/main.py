"""Runs real nodes of Milvus for roost-bench, which runs Roost or etcd itself. Also makes the calls about rows.

Each line of the input names a method of `Bench` and its arguments, as JSON. A line of the output has the result.
All processes end with the input.
"""

import argparse
import json
import logging
import os
import signal
import sys
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import grpc
import servers
from backup_tool import BackupTool
from changes import time_changes
from deployment import Deployment, Milvus, Node, alter_wal, forwards
from live_move import LiveMove
from moving import GRACE_SECONDS
from outage import Outage
from processes import eventually
from protocol import ask
from rows import Collection
from scenarios import Scenarios, distribution, seconds_of
from session import Session

# Smaller segments get no index.
ROWS = 2000
ROWS_OF_IDLE = 100
# Each loader mostly waits for the nodes' periodic tasks.
LOADERS = 64
MIXCOORD_PORT = 22125
# roost-bench writes it to see that a cluster is ready.
READY_KEY = b"bench/ready"


class Bench:
    def __init__(self, deployment: Deployment, stack: ExitStack) -> None:
        self._deployment = deployment
        self._stack = stack
        self._mixcoords: list[Node] = []

    def variables(self) -> dict[str, str]:
        """Returns the settings that Roost shares with the nodes."""
        return self._deployment.milvus.variables()

    def start(self, etcd: str, mixcoords: int, entries: list[str]) -> str:
        """Starts the nodes and waits until each endpoint serves. A second mixcoord is standby. Returns the version."""
        self._etcd_port = int(etcd.rpartition(":")[2])
        start_mixcoord = partial(self._start_mixcoord, etcd, standby=mixcoords > 1)
        # The mixcoord may wait for a streaming node before it reports that it is healthy.
        if mixcoords:
            start_mixcoord()
        self._deployment.start_nodes(etcd)
        for entry in entries:
            eventually(f"{entry} serves", partial(forwards, f"http://{entry}"))
        if mixcoords > 1:
            start_mixcoord()
        for mixcoord in self._mixcoords:
            mixcoord.wait_until_ready()
        return self._deployment.version()

    def mixcoord(self) -> int:
        """Returns the pid of the active mixcoord."""
        return self._mixcoords[0].pid

    def node_pids(self) -> list[int]:
        return [node.pid for node in self._deployment.nodes]

    def stop_mixcoord(self) -> None:
        self._mixcoords[0].stop()

    def start_mixcoord_again(self) -> None:
        self._mixcoords[0].start()

    def stop_active_mixcoord(self, entry: str) -> dict[str, object]:
        """Measures the outage of a graceful stop, at which a standby need not wait for a session to expire."""
        with connect(entry) as channel:
            return prepare_outage(channel).measure(partial(os.kill, self.mixcoord(), signal.SIGTERM))

    def cut_over(self, entry: str, old_etcd: str, roost: str, roostctl: list[str], secret: str) -> dict[str, object]:
        """Measures the outage at the cut of a live move. No collection exists yet, so all processes restart at once."""
        # A move needs an empty cluster.
        ask(int(roost.rpartition(":")[2]), "etcdserverpb.KV/DeleteRange", key=READY_KEY)
        move = LiveMove(roostctl, secret)
        move.start(old_etcd)
        for node in self._deployment.nodes + self._mixcoords:
            node.stop_within(GRACE_SECONDS)
        mixcoords = len(self._mixcoords)
        self._deployment.nodes.clear()
        self._mixcoords.clear()
        self.start(roost, mixcoords, [entry])
        with connect(entry) as channel:
            outage = move.measure_cut(prepare_outage(channel))
        # The cut has ended them.
        self._mixcoords.clear()
        self.check()
        return outage

    def live(self, entry: str, name: str) -> dict[str, float]:
        with connect(entry) as channel:
            return Collection(channel, name).live(ROWS)

    def change(self, entry: str, clients: int, count: int) -> float:
        with connect(entry) as channel:
            return time_changes(channel, clients, count)

    def load(self, entry: str, count: int) -> None:
        """Creates and loads the given number of collections, each with a flushed segment."""
        with connect(entry) as channel, ThreadPoolExecutor(LOADERS) as loaders:
            collections = [Collection(channel, f"idle_{number}", poll_seconds=0.5) for number in range(count)]
            list(loaders.map(lambda collection: collection.live(ROWS_OF_IDLE), collections))

    def scenario(self, entry: str, name: str, size: int) -> list[float]:
        with connect(entry) as channel:
            return list(getattr(Scenarios(self._deployment, channel, is_roost=not self._mixcoords), name)(size))

    def time_backup_tool(self, entry: str, name: str, rows: int, program: str) -> float:
        """Fills a collection and backs it up. Returns the seconds in which milvus-backup restores it beside itself."""
        with connect(entry) as channel:
            Collection(channel, name, dimensions=128).live(rows)
        tool = BackupTool(Path(program).resolve(), self._deployment.home)
        tool.configure(entry, servers.BUCKET)
        tool.run("create", "--name", name)
        return seconds_of(partial(tool.run, "restore", "--name", name, "--suffix", "_of_backup"))

    def outage(self, entry: str, victim: int | str, hangs: bool) -> dict[str, object]:
        """`victim` is a pid, or a role whose busiest node will fail."""
        with connect(entry) as channel:
            outage = prepare_outage(channel)

            def fail() -> None:
                process, port = self._find(victim)
                if port:
                    Session(self._etcd_port, port).wait_until_between_renewals()
                os.kill(process, signal.SIGSTOP if hangs else signal.SIGKILL)

            return outage.measure(fail)

    def change_wal(self, entry: str, roost: list[str] | None, target: str) -> dict[str, object]:
        """`roost` has the address of Roost's management routes, and its secret."""
        if broker := servers.broker(target, self._deployment.home / target):
            self._deployment.serve(broker)
        address, secret = roost or (f"127.0.0.1:{self._mixcoords[0].monitoring_port}", "")
        with connect(entry) as channel, ThreadPoolExecutor(1) as caller:
            collection = Collection(channel, "outage")
            collection.live(ROWS, shards=2)
            answers: list[Future[tuple[int, str]]] = []
            outage = Outage(collection, ROWS).measure(
                lambda: answers.append(caller.submit(alter_wal, address, target, secret)), lambda: answers[0].done()
            )
            assert answers[0].result() == (200, "OK"), answers[0].result()
            return outage

    def check(self) -> None:
        """Fails if a node has exited, which would leave its cores and its work to the others."""
        for node in self._deployment.nodes + self._mixcoords:
            assert node.running, f"{node.home.name} ended:\n{node.log.read_text()[-3000:]}"

    def _start_mixcoord(self, etcd: str, standby: bool) -> None:
        number = len(self._mixcoords)
        own = {"ROOTCOORD_PORT": str(MIXCOORD_PORT + number), "MIXCOORD_ENABLEACTIVESTANDBY": str(standby).lower()}
        milvus = replace(self._deployment.milvus, settings=self._deployment.milvus.settings | own)
        # Worker nodes have numbers below 50.
        self._mixcoords.append(Node(milvus, self._deployment.home, "mixcoord", 50 + number, etcd))
        self._stack.callback(self._mixcoords[-1].kill)

    def _find(self, victim: int | str) -> tuple[int, int | None]:
        """Returns the victim's pid and the port in its session. Roost's leader has no session that must expire."""
        if isinstance(victim, int):
            return victim, MIXCOORD_PORT if self._mixcoords else None
        node = self._busiest(victim)
        return node.pid, node.query_port if victim == "querynode" else node.port

    def _busiest(self, role: str) -> Node:
        def holdings(node: Node) -> int:
            held = distribution(node)
            return len(held.channels if role == "streamingnode" else held.segments)

        busiest = max(self._deployment.having(role), key=holdings)
        assert holdings(busiest), f"no {role} serves the collection"
        return busiest


def prepare_outage(channel: grpc.Channel) -> Outage:
    collection = Collection(channel, "outage")
    collection.live(ROWS, shards=2)
    return Outage(collection, ROWS)


def connect(entry: str) -> grpc.Channel:
    return grpc.insecure_channel(entry, [("grpc.enable_http_proxy", 0), ("grpc.enable_retries", 0)])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("program", "configs", "home"):
        parser.add_argument(f"--{name}", type=Path, required=True)
    parser.add_argument("--libraries", default="")
    parser.add_argument("--log", required=True)
    parser.add_argument("roles", nargs="+")
    options = parser.parse_args()
    # pymilvus logs each retry with a traceback.
    logging.getLogger("pymilvus").setLevel(logging.CRITICAL)
    # roost-bench's workload does not authenticate.
    settings = {"COMMON_SECURITY_AUTHORIZATIONENABLED": "false"}
    milvus = Milvus(options.program, options.configs, options.libraries, options.log, settings)
    with ExitStack() as stack:
        bench = Bench(Deployment(milvus, options.home, stack, tuple(options.roles), captured=False), stack)
        for line in sys.stdin:
            method, arguments = json.loads(line)
            print(json.dumps(getattr(bench, method)(**arguments)), flush=True)


if __name__ == "__main__":
    main()
