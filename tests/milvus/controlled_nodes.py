#!/usr/bin/env python3
"""Stands in for `roost-sim run` in `scripts/chaos --milvus`: real Milvus nodes behind the API of proto/roost/sim.proto.

WORKER_PROGRAM, WORKER_CONFIGS and WORKER_LIBRARIES name the installation. Logs are in `milvus`, beside the store.
"""

import argparse
import json
import logging
import os
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import grpc
from deployment import PROXY_PORT, Milvus, Node, assert_isolated, link_doubled_root
from protocol import ask, message_type, pool
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc

ROLES = ("streamingnode", "streamingnode", "querynode", "querynode", "datanode")
RUNNING, PAUSED, CRASHED, STOPPED = POWERS = range(1, 5)
DIMENSIONS = 8
# The caller waits 10 s for a switch or for rows, and 60 s for a write or a flush.
NODE_STOP_SECONDS, PROXY_STOP_SECONDS, READ_SECONDS, WRITE_SECONDS = 6, 2, 10, 50
Fields = dict[str, Any]


class Refusal(Exception):
    """Its arguments are a gRPC status code and a reason."""


class PoweredNode(Node):
    power = RUNNING

    def start(self) -> None:
        if self._command[0] != "setpriv":
            self._command = ["setpriv", "--pdeathsig", "KILL", "--", *self._command]
        super().start()

    def switch(self, power: int) -> None:
        if power == PAUSED and self.power != RUNNING:
            return
        if power != CRASHED:
            self._child.send_signal(signal.SIGSTOP if power == PAUSED else signal.SIGCONT)
        if power == CRASHED:
            self.kill()
        elif power == STOPPED:
            self.stop_within(PROXY_STOP_SECONDS if self.role == "proxy" else NODE_STOP_SECONDS)
        elif power == RUNNING and self.power in (CRASHED, STOPPED):
            self.start()
        self.power = power

    def supervise(self) -> None:
        if self.power == RUNNING and not self.running:
            logging.warning("%s ended by itself with %s, and is restarted", self.home.name, self._child.returncode)
            self.start()


def start_node(store: Path, etcd: list[str], number: int, role: str) -> PoweredNode:
    settings = {f"{name.upper()}_IP": "127.0.0.1" for name in (*ROLES, "proxy")} | {
        "COMMON_SECURITY_AUTHORIZATIONENABLED": "false",
        "COMMON_STORAGETYPE": "local",
        # Otherwise a query node that starts deletes the caches of the others.
        "COMMON_ENABLEPOSIXMODE": "true",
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


class Cluster:
    def __init__(self, store: Path, etcd: list[str]) -> None:
        self._etcd = etcd
        # A child is killed when its parent thread exits, so one long-lived thread starts and switches all nodes.
        self._parent = ThreadPoolExecutor(1)
        roles = enumerate((*ROLES, "proxy"), 1)
        *self._nodes, self._proxy = self._parent.map(lambda numbered: start_node(store, etcd, *numbered), roles)

    def supervise(self) -> None:
        for node in (*self._nodes, self._proxy):
            self._parent.submit(node.supervise).result()

    def nodes(self, _: Any) -> Fields:
        ids, nodes = self._server_ids(), []
        for number, node in enumerate(self._nodes, 1):
            address = f"127.0.0.1:{node.query_port if node.role == 'querynode' else node.port}"
            server_id = ids.get(address, 0) if node.running else 0
            nodes.append(dict(number=number, server_id=server_id, address=address, power=node.power, role=node.role))
        return {"nodes": nodes}

    def _server_ids(self) -> dict[str, int]:
        """Returns the newest registration of each address."""
        keys = {"key": b"by-dev/meta/session/", "range_end": b"by-dev/meta/session0"}
        for endpoint in self._etcd:
            with suppress(grpc.RpcError):
                found = ask(int(endpoint.rpartition(":")[2]), "etcdserverpb.KV/Range", 2, **keys)
                sessions = [json.loads(pair.value) for pair in found.kvs if b"node-" in pair.key]
                return dict(sorted((session["Address"], session["ServerID"]) for session in sessions))
        return {}

    def switch(self, request: Any) -> None:
        if not 1 <= request.number <= len(self._nodes):
            raise Refusal(grpc.StatusCode.NOT_FOUND, f"there is no node {request.number}")
        if request.knobs.ByteSize() or request.metrics.ByteSize() or request.milvus_version:
            raise Refusal(grpc.StatusCode.UNIMPLEMENTED, "only the power of a real node can be switched")
        if request.power in POWERS:
            self._parent.submit(self._power, self._nodes[request.number - 1], request.power).result()
        elif request.power:
            raise Refusal(grpc.StatusCode.INVALID_ARGUMENT, "no such power")

    def _power(self, node: PoweredNode, power: int) -> None:
        node.switch(power)
        all_are_down = all(other.power in (CRASHED, STOPPED) for other in self._nodes)
        self._proxy.switch(power if all_are_down else RUNNING)


def call(method: str, seconds: float, **fields: object) -> Any:
    """Calls the proxy once. MilvusClient would retry an insert whose outcome is unknown."""
    request = getattr(milvus_pb2, f"{method}Request")(**fields)
    with grpc.insecure_channel(f"127.0.0.1:{PROXY_PORT}", [("grpc.enable_http_proxy", 0)]) as channel:
        answer = getattr(milvus_pb2_grpc.MilvusServiceStub(channel), method)(request, timeout=seconds)
    if answer.status.code or answer.status.error_code:
        raise Refusal(grpc.StatusCode.UNAVAILABLE, f"{method}: code {answer.status.code}: {answer.status.reason}")
    return answer


def names_of(collection_id: int) -> Fields:
    described = call("DescribeCollection", READ_SECONDS, collectionID=collection_id)
    return {"db_name": described.db_name, "collection_name": described.schema.name}


def write(request: Any) -> None:
    names, partition = names_of(request.collection_id), ""
    if request.partition_id:
        shown = call("ShowPartitions", READ_SECONDS, **names)
        partition = dict(zip(shown.partitionIDs, shown.partition_names, strict=True)).get(request.partition_id, "")
        if not partition:
            raise Refusal(grpc.StatusCode.NOT_FOUND, f"there is no partition {request.partition_id}")
    if keys := list(request.inserts):
        values = [key % (101 + axis) for key in keys for axis in range(DIMENSIONS)]
        vectors = {"dim": DIMENSIONS, "float_vector": {"data": values}}
        columns = [
            {"field_name": "id", "type": "Int64", "scalars": {"long_data": {"data": keys}}},
            {"field_name": "vector", "type": "FloatVector", "vectors": vectors},
        ]
        call("Insert", WRITE_SECONDS, **names, partition_name=partition, fields_data=columns, num_rows=len(keys))
    if request.deletes:
        call("Delete", WRITE_SECONDS, **names, expr=f"id in {list(request.deletes)}")


def flush(request: Any) -> Fields:
    deadline = time.monotonic() + WRITE_SECONDS
    names = names_of(request.collection_id)
    name = names["collection_name"]
    sealed = call("Flush", WRITE_SECONDS, db_name=names["db_name"], collection_names=[name])
    ids = list(sealed.coll_segIDs[name].data)
    while not call("GetFlushState", READ_SECONDS, **names, segmentIDs=ids, flush_ts=sealed.coll_flush_ts[name]).flushed:
        if time.monotonic() > deadline:
            raise Refusal(grpc.StatusCode.DEADLINE_EXCEEDED, f"the flush of the segments {ids} has not ended")
        time.sleep(0.5)
    return {"segment_ids": ids}


def rows(request: Any) -> Fields:
    # Only a query without a limit returns more than 16,384 rows, and it needs a filter.
    query = names_of(request.collection_id) | {"expr": "id < 0 or id >= 0", "consistency_level": "Strong"}

    def column(name: str) -> list[int]:
        found = call("Query", READ_SECONDS, **query, output_fields=[name]).fields_data
        return [value for field in found if field.field_name == name for value in field.scalars.long_data.data]

    # A query merges rows with the same key, but a count does not.
    keys, count = column("id"), sum(column("count(*)"))
    if count != len(keys):
        raise Refusal(grpc.StatusCode.ABORTED, f"{len(keys)} keys, but {count} rows: some are doubled, or just changed")
    return {"keys": sorted(keys)}


def serve(name: str, method: Callable[[Any], Fields | None], request: bytes, context: Any) -> Any:
    try:
        fields = method(message_type(f"roost.sim.v1.{name}Request").FromString(request))
        return message_type(f"roost.sim.v1.{name}Response")(**fields or {}).SerializeToString()
    except Refusal as refusal:
        context.abort(*refusal.args)
    except grpc.RpcError as error:
        context.abort(error.code(), f"the proxy: {error.details()}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other arguments are ignored.", allow_abbrev=False)
    parser.add_argument("--control", required=True)
    parser.add_argument("--store", required=True, type=Path)
    parser.add_argument("--etcd-endpoint", required=True, action="append")
    options, _ = parser.parse_known_args()
    assert_isolated()
    logging.basicConfig(format="%(asctime)s %(message)s")
    pool()
    cluster = Cluster(options.store.absolute(), options.etcd_endpoint)
    methods: Fields = dict(Nodes=cluster.nodes, Switch=cluster.switch, Write=write, Flush=flush, Rows=rows)
    methods["Wals"] = lambda _: None
    handlers = {name: grpc.unary_unary_rpc_method_handler(partial(serve, name, methods[name])) for name in methods}
    server = grpc.server(ThreadPoolExecutor(32), [grpc.method_handlers_generic_handler("roost.sim.v1.Sim", handlers)])
    server.add_insecure_port(options.control)
    server.start()
    while True:
        time.sleep(1)
        cluster.supervise()


if __name__ == "__main__":
    main()
