#!/usr/bin/env python3
"""Stands in for `roost-sim run` in `scripts/chaos --milvus`: real Milvus nodes behind the API of proto/roost/sim.proto.

WORKER_PROGRAM, WORKER_CONFIGS and WORKER_LIBRARIES name the installation. Logs are in `milvus`, beside the store.
"""

import argparse
import json
import logging
import os
import re
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Any

import grpc
from deployment import PROXY_PORT, ROLES, Milvus, Node, assert_isolated, link_doubled_root
from protocol import ask, message_type, pool

# In the order of `WORKERS` in tests/chaos/src/plan.
WORKERS = [role for role in ROLES for _ in range(2)]
RUNNING, PAUSED, CRASHED, STOPPED = POWERS = range(1, 5)
# Roost's `milvus.password` in tests/chaos/src/site.
MILVUS_PASSWORD = "the-password-of-milvus"
# The last node of a role cannot hand its work over, and would wait for half an hour.
STOP_SECONDS = 6
# The caller waits 10 s for the list of nodes, which may take two calls to each of Roost's nodes.
ETCD_SECONDS = 1
PANIC = re.compile(r"^(panic: |fatal error: |SIG[A-Z]+: ).*", re.MULTILINE)
# A starting node panics if etcd or its coordinator does not answer.
OUTAGE = re.compile("code = Unavailable|deadline exceeded|etcdserver: (request timed out|no leader|leader changed)")
Fields = dict[str, Any]


class Refusal(Exception):
    """Its arguments are a gRPC status code and a reason."""


class PoweredNode(Node):
    power = RUNNING
    _kill_at = inf
    _log_offset = 0

    def start(self) -> None:
        if self._command[0] != "setpriv":
            self._command = ["setpriv", "--pdeathsig", "KILL", "--", *self._command]
        self._kill_at = inf
        self._log_offset = self.log.stat().st_size if self.log.exists() else 0
        super().start()

    def switch(self, power: int) -> None:
        """Does not wait for a graceful stop, because the caller's other troubles would wait too."""
        self.power = power
        if power == CRASHED:
            self.kill()
        self._child.send_signal(signal.SIGSTOP if power == PAUSED else signal.SIGCONT)
        if power == STOPPED and self._kill_at == inf:
            self._kill_at = time.monotonic() + STOP_SECONDS
            self._child.terminate()

    def supervise(self) -> str | None:
        """Starts a node again that has ended by itself. Returns its panic, unless a trouble has caused that."""
        if time.monotonic() > self._kill_at:
            self.kill()
        if self.power != RUNNING or self.running:
            return None
        was_stopped = self._kill_at != inf
        panic = PANIC.search(self.log.read_bytes()[self._log_offset :].decode(errors="replace"))
        logging.warning("%s has ended with %s, and starts again", self.home.name, self._child.returncode)
        self.start()
        return f"{self.home.name}: {panic[0]}" if panic and not (was_stopped or OUTAGE.search(panic[0])) else None


def client_port(number: int) -> int:
    return PROXY_PORT + number


def start_node(store: Path, etcd: list[str], number: int, role: str) -> PoweredNode:
    settings = {f"{name.upper()}_IP": "127.0.0.1" for name in ROLES} | {
        "ETCD_AUTH_ENABLED": "true",
        "ETCD_AUTH_USERNAME": "root",
        "ETCD_AUTH_PASSWORD": MILVUS_PASSWORD,
        "PROXY_PORT": str(client_port(number)),
        "COMMON_SESSION_TTL": "15",
        "COMMON_STORAGETYPE": "local",
        # Otherwise a query node that starts deletes the caches of the others.
        "COMMON_ENABLEPOSIXMODE": "true",
        # Milvus 2.6.20 panics at a batch of inserts with and without an added field.
        "QUERYNODE_DATASYNC_DMLMICROBATCH_MAXMSGNUM": "1",
        "LOCALSTORAGE_PATH": str(store),
        "WOODPECKER_STORAGE_TYPE": "local",
        "WOODPECKER_STORAGE_FORCELOCALSTORAGE": "true",
        "WOODPECKER_STORAGE_ROOTPATH": str(store / "wp"),
    }
    program, configs, libraries = (os.environ[f"WORKER_{name}"] for name in ("PROGRAM", "CONFIGS", "LIBRARIES"))
    milvus = Milvus(Path(program), Path(configs), libraries, "woodpecker", settings)
    link_doubled_root(store, store)
    node = PoweredNode(milvus, store.parent / "milvus", role, number, ",".join(etcd))
    # With a local store, Milvus 2.6 keeps scalar and text indexes below its working directory.
    for folder in ("index_files", "text_log"):
        (store / folder).mkdir(parents=True, exist_ok=True)
        with suppress(FileExistsError):
            (node.home / folder).symlink_to(store / folder)
    return node


def read_sessions(port: int) -> list[Fields]:
    token = ask(port, "etcdserverpb.Auth/Authenticate", ETCD_SECONDS, name="root", password=MILVUS_PASSWORD).token
    keys = {"key": b"by-dev/meta/session/", "range_end": b"by-dev/meta/session0"}
    found = ask(port, "etcdserverpb.KV/Range", ETCD_SECONDS, token, **keys)
    return [json.loads(pair.value) for pair in found.kvs if b"node-" in pair.key or b"proxy-" in pair.key]


class Cluster:
    def __init__(self, store: Path, etcd: list[str], version: str) -> None:
        self._etcd = etcd
        self._version = version
        self._panics: list[str] = []
        # A child is killed when its parent thread exits, so one long-lived thread starts and switches all nodes.
        self._parent = ThreadPoolExecutor(1)
        self._nodes = list(self._parent.map(lambda numbered: start_node(store, etcd, *numbered), enumerate(WORKERS, 1)))

    def supervise(self) -> None:
        for node in self._nodes:
            if panic := self._parent.submit(node.supervise).result():
                self._panics.append(panic)

    def nodes(self, _: Any) -> Fields:
        sessions = sorted(self._sessions(), key=lambda session: session["ServerID"])
        newest_ids = {session["Address"]: session["ServerID"] for session in sessions}
        if sessions:
            self._version = sessions[-1].get("Version", self._version)
        nodes = []
        for number, node in enumerate(self._nodes, 1):
            registered = f"127.0.0.1:{node.query_port if node.role == 'querynode' else node.port}"
            address = f"127.0.0.1:{client_port(number)}" if node.role == "proxy" else registered
            server_id = newest_ids.get(registered, 0) if node.running else 0
            described = dict(number=number, server_id=server_id, address=address, power=node.power, role=node.role)
            nodes.append(described | {"milvus_version": self._version})
        return {"nodes": nodes, "violations": self._panics}

    def _sessions(self) -> list[Fields]:
        """Returns none while Roost does not answer."""
        for endpoint in self._etcd:
            with suppress(grpc.RpcError):
                return read_sessions(int(endpoint.rpartition(":")[2]))
        return []

    def switch(self, request: Any) -> None:
        if not 1 <= request.number <= len(self._nodes):
            raise Refusal(grpc.StatusCode.NOT_FOUND, f"there is no node {request.number}")
        if request.knobs.ByteSize() or request.metrics.ByteSize() or request.milvus_version:
            raise Refusal(grpc.StatusCode.UNIMPLEMENTED, "only the power of a real node can be switched")
        if request.power in POWERS:
            self._parent.submit(self._nodes[request.number - 1].switch, request.power).result()
        elif request.power:
            raise Refusal(grpc.StatusCode.INVALID_ARGUMENT, "no such power")


def serve(name: str, method: Callable[[Any], Fields | None], request: bytes, context: Any) -> Any:
    try:
        fields = method(message_type(f"roost.sim.v1.{name}Request").FromString(request))
        return message_type(f"roost.sim.v1.{name}Response")(**fields or {}).SerializeToString()
    except Refusal as refusal:
        context.abort(*refusal.args)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other arguments are ignored.", allow_abbrev=False)
    parser.add_argument("--control", required=True)
    parser.add_argument("--store", required=True, type=Path)
    parser.add_argument("--etcd-endpoint", required=True, action="append")
    parser.add_argument("--milvus-version", required=True, help="reported until a node has registered")
    options, _ = parser.parse_known_args()
    assert_isolated()
    logging.basicConfig(format="%(asctime)s %(message)s")
    pool()
    cluster = Cluster(options.store.absolute(), options.etcd_endpoint, options.milvus_version)
    methods: Fields = dict(Nodes=cluster.nodes, Switch=cluster.switch, Wals=lambda _: None)
    handlers = {name: grpc.unary_unary_rpc_method_handler(partial(serve, name, methods[name])) for name in methods}
    server = grpc.server(ThreadPoolExecutor(32), [grpc.method_handlers_generic_handler("roost.sim.v1.Sim", handlers)])
    server.add_insecure_port(options.control)
    server.start()
    while True:
        time.sleep(1)
        cluster.supervise()


if __name__ == "__main__":
    main()
