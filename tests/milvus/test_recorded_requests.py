"""Roost's requests to simulated nodes, compared with the recorded ones of Milvus' coordinators. Needs no Milvus."""

import base64
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import books
import calls
import differences
import grpc
import pytest
from books import NAME
from calls import Call, Connection
from deployment import ROOT
from life import WAITING, Life
from local_cluster import NODES, OTHER_PORTS, LocalCluster
from object_stores import place
from processes import Process, listens
from protocol import ask
from pymilvus import MilvusClient
from pymilvus.grpc_gen.milvus_pb2 import ShowPartitionsRequest
from pymilvus.grpc_gen.milvus_pb2_grpc import MilvusServiceStub

SIM = "roost.sim.v1.Sim"
RELEASES = {"2.6": "2.6.20", "3.0": "3.0.0"}
ROOST_SETTINGS = {
    "ROOST_SECURITY_AUTHORIZATION_ENABLED": "true",
    "ROOST_OBJECT_STORAGE_KIND": "remote",
    "ROOST_OBJECT_STORAGE_ROOT_PATH": "files",
}


class SimulatedLife(Life):
    """The simulated proxy supports neither functions nor partition keys, so bare keys are written to the WALs."""

    # Enough for an index on each segment, and too few for a simulated node to seal one by itself.
    rows = newer_rows = 4400
    quiet_seconds = 0.3

    def __init__(self, roost: LocalCluster, control: int, received: Path, version: str) -> None:
        super().__init__(MilvusClient(roost.uri(1), token=ROOT, **WAITING))
        self.version = version
        self._address = roost.uri(1).removeprefix("http://")
        self._control = control
        self._received = received
        self._roles = {node.address.rpartition(":")[2]: node.role for node in ask(control, f"{SIM}/Nodes").nodes}
        self._connections: dict[Path, Connection] = {}
        self._calls: list[Call] = []

    def calls(self) -> list[Call]:
        for file in self._received.iterdir():
            connection = self._connections.setdefault(file, Connection(self._roles[file.name.partition("-")[0]]))
            self._calls += connection.feed(file.read_bytes()[connection.received :])
        # These calls belong to the client port, which is a separate port on a real proxy.
        return [call for call in self._calls if "MilvusService/" not in call.method]

    def insert(self, name: str, keys: range, row: Callable[[int], books.Row]) -> None:
        partitions = self._partition_ids()
        half = len(keys) // 2
        for partition, part in zip(partitions, (keys[:half], keys[half:]), strict=True):
            self._write(partition_id=partition, inserts=part)

    def delete(self, keys: range) -> None:
        self._write(deletes=keys)

    def read(self, when: str) -> None:
        assert list(ask(self._control, f"{SIM}/Rows", collection_id=self._id()).keys) == sorted(self.keys), when

    def _write(self, **rows: object) -> None:
        ask(self._control, f"{SIM}/Write", collection_id=self._id(), **rows)

    def _partition_ids(self) -> list[int]:
        request = ShowPartitionsRequest(collection_name=NAME)
        login = [("authorization", base64.b64encode(ROOT.encode()))]
        with grpc.insecure_channel(self._address, [("grpc.enable_http_proxy", 0)]) as channel:
            return list(MilvusServiceStub(channel).ShowPartitions(request, metadata=login, **WAITING).partitionIDs)

    def _id(self) -> int:
        return int(self.client.describe_collection(NAME, **WAITING)["collection_id"])


def simulate(roost: LocalCluster, home: Path, control: int, version: str) -> Process:
    command = [str(place("ROOST_SIM")), "run", "--control", f"127.0.0.1:{control}", "--record", str(home / "received")]
    command += ["--nodes=1", "--query-nodes=1", "--data-nodes=1", "--proxies=1", "--register=etcd", "--ttl=60"]
    command += [f"--proxy-port={OTHER_PORTS[0] + roost.offset}", f"--milvus-version={RELEASES[version]}"]
    for node in NODES:
        command.append(f"--etcd-endpoint={roost.uri(node).removeprefix('http://')}")
        command.append(f"--endpoint={roost.internal(node)}")
    (home / "received").mkdir(parents=True)
    secret = {"ROOST_CLUSTER_SECRET": (roost.home / "secret").read_text()}

    def registered() -> bool:
        return listens(control) and all(node.server_id for node in ask(control, f"{SIM}/Nodes").nodes)

    return Process(home, command, secret, registered)


@pytest.fixture(params=RELEASES)
def life(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[SimulatedLife]:
    with ExitStack() as stack:
        # Requests must name a remote store. This port is reserved and refuses connections.
        store = stack.enter_context(socket.socket())
        store.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{store.getsockname()[1]}"
        roost = LocalCluster(tmp_path / "roost", **ROOST_SETTINGS, ROOST_OBJECT_STORAGE_ADDRESS=address)
        stack.callback(roost.command, "down")
        roost.command("up")
        roost.wait_for_apply_version()
        control = OTHER_PORTS[1] + roost.offset
        simulation = simulate(roost, tmp_path / "sim", control, request.param)
        stack.callback(simulation.kill)
        simulation.wait_until_ready()
        yield SimulatedLife(roost, control, tmp_path / "sim/received", request.param)


def test_simulated_nodes_are_sent_what_milvus_sends(life: SimulatedLife, tmp_path: Path) -> None:
    try:
        life.live()
    finally:
        calls.save(life.calls(), tmp_path / "calls.jsonl.xz")
    recorded = calls.load(differences.RECORDINGS[life.version])
    differences.check(recorded, life.calls(), "simulated", RELEASES[life.version])
