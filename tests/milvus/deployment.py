"""A cluster of real Milvus nodes with MinIO, under Roost or under Milvus' own coordinators.

Its ports are fixed, so it needs the private network of scripts/lib/isolated. Milvus and Roost read the same config
directory and get the same environment variables, which override the machine-specific settings: addresses, ports,
directories, the WAL and the object store credentials.
"""

import base64
import json
import os
import re
import secrets
import shutil
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import grpc
import pulsar
import servers
from capture import Capture
from local_cluster import NODES, FailoverCluster, LocalCluster
from processes import PATIENCE_SECONDS, Process, answers, eventually, listens
from pymilvus import MilvusClient, MilvusException
from pymilvus.grpc_gen.milvus_pb2 import QueryRequest
from pymilvus.grpc_gen.milvus_pb2_grpc import MilvusServiceStub

ROOT = "root:Milvus"
PROXY_PORT = 19530
PROXY_URI = f"http://127.0.0.1:{PROXY_PORT}"
# Each process has two ports for other processes, and one for monitoring. No cluster of Roost uses these.
FIRST_PORT = 18100
FIRST_MONITORING_PORT = 18200
ROLES = ("streamingnode", "querynode", "datanode", "proxy")
SERVERS = {
    "ETCD_USE_EMBED": "false",
    "COMMON_STORAGETYPE": "remote",
    "MINIO_ADDRESS": "localhost:9000",
    "MINIO_PORT": "9000",
    "MINIO_ACCESSKEYID": "minioadmin",
    "MINIO_SECRETACCESSKEY": "minioadmin",
    "MINIO_USESSL": "false",
    "MINIO_USEIAM": "false",
    "MINIO_USEVIRTUALHOST": "false",
    "KAFKA_BROKERLIST": servers.KAFKA,
    "PULSAR_ADDRESS": f"pulsar://127.0.0.1:{pulsar.PORT}",
    "PULSAR_WEBPORT": str(pulsar.WEB_PORT),
    "PROXY_PORT": str(PROXY_PORT),
}
# Applied only without a user configuration. The timeout is the value from the manual.
WITHOUT_CONFIGURATION = {"COMMON_SECURITY_AUTHORIZATIONENABLED": "true", "GRPC_CLIENT_KEEPALIVETIMEOUT": "2000"}
V3_SETTINGS = {"COMMON_STORAGE_USELOONFFI": "true", "DATACOORD_COMPACTION_BUMPSCHEMAVERSION_ENABLED": "true"}


@dataclass(frozen=True)
class Milvus:
    """A Milvus installation, and the WAL backend that its nodes use."""

    program: Path
    configs: Path
    libraries: str
    log: str
    settings: dict[str, str] = field(default_factory=dict)  # further environment variables, which Roost gets too
    configuration: Path | None = None  # a user's folder, whose files lie beside the shipped ones or replace them

    def variables(self) -> dict[str, str]:
        """Returns the variables that all processes have in common."""
        chosen = {} if self.configuration else WITHOUT_CONFIGURATION
        return SERVERS | {"MQ_TYPE": self.log} | chosen | self.settings

    def configured_in(self, folder: Path) -> Milvus:
        """Puts the user's files and the shipped ones into one folder, as the Helm chart does."""
        if not self.configuration:
            return self
        shutil.copytree(self.configs, folder)
        for file in self.configuration.glob("*.yaml"):
            shutil.copyfile(file, folder / file.name)
        return replace(self, configs=folder)


class Node(Process):
    """A process of Milvus."""

    def __init__(self, milvus: Milvus, home: Path, role: str, number: int, etcd: str) -> None:
        self.role = role
        self.port = FIRST_PORT + 2 * number
        # A streaming node contains a query node.
        self.query_port = self.port + 1
        monitoring_port = self.monitoring_port = FIRST_MONITORING_PORT + number
        name = f"{role}{number}"
        settings = milvus.variables() | {
            "MILVUSCONF": str(milvus.configs),
            "LD_LIBRARY_PATH": milvus.libraries,
            "AWS_EC2_METADATA_DISABLED": "true",
            "ETCD_ENDPOINTS": etcd,
            "LOG_FILE_ROOTPATH": "",
            "LOCALSTORAGE_PATH": milvus.settings.get("LOCALSTORAGE_PATH", str(home / name / "data")),
            "FUNCTION_ANALYZER_LOCAL_RESOURCE_PATH": str(home / name / "analyzer"),
            "METRICS_PORT": str(monitoring_port),
            "PROXY_INTERNALPORT": str(self.port),
            "STREAMINGNODE_PORT": str(self.port),
            "DATANODE_PORT": str(self.port),
            "QUERYNODE_PORT": str(self.query_port),
        }
        command = [str(milvus.program), "run", role, "--alias", name]
        super().__init__(home / name, command, settings, lambda: answers(monitoring_port, "/healthz"))

    def wait_until_listening(self) -> None:
        """From here on the process is Milvus itself, and no longer a script that starts it."""
        eventually(f"{self.home.name} listens", lambda: listens(self.monitoring_port))

    def version(self) -> str:
        """Returns the minor version, such as 2.6."""
        return ".".join(self.release().split(".")[:2])

    def release(self) -> str:
        """Returns the whole version, such as 2.6.20."""
        with closing(HTTPConnection("127.0.0.1", self.monitoring_port, timeout=PATIENCE_SECONDS)) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        found = re.search(r'^milvus_build_info\{.*version="v?(\d+(?:\.\d+)+)', metrics, re.MULTILINE)
        assert found, f"{self.home.name} tells no version"
        return found[1]


def link_doubled_root(store: Path, root_path: Path) -> None:
    """Milvus 3.0.0 and 3.0.1 repeat a local store's root path below it. The links put files where 3.0.2 has them."""
    doubled = store / root_path.relative_to("/")
    doubled.mkdir(parents=True, exist_ok=True)
    for folder in ("insert_log", "index_files", "text_log", "json_stats"):
        (store / folder).mkdir(exist_ok=True)
        with suppress(FileExistsError):
            (doubled / folder).symlink_to(os.path.relpath(store / folder, doubled))


def assert_isolated() -> None:
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "start these tests with scripts/test --milvus"


class Deployment:
    def __init__(
        self, milvus: Milvus, home: Path, stack: ExitStack, roles: tuple[str, ...], captured: bool = True
    ) -> None:
        """Starts the servers that the nodes need; `stack` stops them. Packet capture costs a benchmark CPU time."""
        assert_isolated()
        self.milvus = milvus.configured_in(home / "configs")
        self.home = home
        self.nodes: list[Node] = []
        self.uri = PROXY_URI
        self._roles = roles
        self._stack = stack
        self._served: list[Process] = []
        self.store = servers.minio(home / "minio")
        self.serve(self.store)
        # Milvus' nodes create the bucket that a user's configuration names.
        if not milvus.configuration:
            servers.store().make_bucket(servers.BUCKET)
        self.broker = servers.broker(milvus.log, home / milvus.log)
        if self.broker:
            self.serve(self.broker)
        if captured:
            ports = {FIRST_PORT + index: roles[index // 2] for index in range(2 * len(roles))}
            self.capture = stack.enter_context(Capture(ports, lambda: [node.pid for node in self.nodes]))

    def serve(self, process: Process) -> None:
        self._stack.callback(process.kill)
        self._served.append(process)
        process.wait_until_ready()

    def processes(self) -> list[Process]:
        """Returns all started processes except Roost's."""
        return [*self._served, *self.nodes]

    def start_nodes(self, etcd: str) -> None:
        for number, role in enumerate(self._roles):
            self.nodes.append(Node(self.milvus, self.home, role, number, etcd))
            self._stack.callback(self.nodes[-1].kill)
        for node in self.nodes:
            node.wait_until_ready()

    def replace_node(self, number: int, program: Milvus, etcd: str) -> None:
        """Stops a node gracefully, and replaces it with the binary of another installation."""
        self.nodes[number].stop()
        milvus = replace(program, settings=self.milvus.settings)
        self.nodes[number] = Node(milvus, self.home, self._roles[number], number, etcd)
        self.serve(self.nodes[number])

    def version(self) -> str:
        return self.nodes[0].version()

    def release(self) -> str:
        return self.nodes[0].release()

    def having(self, role: str) -> list[Node]:
        return [node for node in self.nodes if node.role == role]

    def consumed(self, event: str, subject: str = "") -> int:
        """Counts how often the streaming nodes have logged the given change to their recovery state."""
        lines = [line for node in self.having("streamingnode") for line in node.log.read_text().splitlines()]
        return sum(f'["{event}"]' in line and subject in line for line in lines)

    def client(self, token: str = ROOT) -> MilvusClient:
        return MilvusClient(self.uri, token=token, timeout=PATIENCE_SECONDS)


class UnderRoost(Deployment):
    def start_roost(self, settings: dict[str, str]) -> None:
        self.roost = FailoverCluster(self.home / "roost", **(self.milvus.variables() | settings))
        password = configure(self.roost, self.milvus.configs)
        self._stack.callback(self.roost.command, "down")
        self.roost.command("up")
        self.roost.wait_for_apply_version()
        login = {"ETCD_AUTH_ENABLED": "true", "ETCD_AUTH_USERNAME": "root", "ETCD_AUTH_PASSWORD": password}
        self.milvus = replace(self.milvus, settings=self.milvus.settings | login)
        self.uri = self.roost.uri(NODES[0])

    def endpoints(self) -> str:
        return ",".join(self.roost.uri(node).removeprefix("http://") for node in NODES)

    def wait_for_proxy(self) -> None:
        """Waits until every node of Roost forwards calls to the proxy."""
        for node in NODES:
            eventually(f"node {node} finds the proxy", partial(forwards, self.roost.uri(node)))


def configure(roost: LocalCluster, configs: Path) -> str:
    """Writes Raft-only configs; those of scripts/cluster would override Milvus' settings. Returns its password."""
    secret = secrets.token_hex(32)
    password = secrets.token_hex(32)
    listeners = ("client", "internal", "peer", "http")
    listen = {
        node: {name: f"127.0.0.1:{port}" for name, port in zip(listeners, roost.ports(node), strict=True)}
        for node in NODES
    }
    members = [{"id": node} | {name: listen[node][name] for name in listeners[:3]} for node in NODES]
    for node in NODES:
        file = roost.config(node)
        settings = {
            "node": {"id": node, "data_dir": str(file.parent / "data")},
            "listen": listen[node],
            "cluster": {"secret": secret, "trusted_networks": ["127.0.0.1"], "initial_members": members},
            "milvus": {"config_dir": str(configs), "password": password},
        }
        file.parent.mkdir(parents=True)
        file.touch(0o600)
        file.write_text(json.dumps(settings, indent=2))
    (roost.home / "secret").write_text(secret)
    return password


def forwards(uri: str, token: str = ROOT) -> bool:
    """Whether calls reach a proxy and a query node. Milvus' /healthz already succeeds before any role has started."""
    try:
        client = MilvusClient(uri, token=token, timeout=PATIENCE_SECONDS)
        client.run_analyzer("a word", {"tokenizer": "standard"}, timeout=PATIENCE_SECONDS)
        return reaches_proxy(uri, token)
    except (MilvusException, grpc.RpcError):
        return False


def reaches_proxy(uri: str, token: str) -> bool:
    """Roost can run an analyzer without a proxy, but only a proxy looks for the collection of a query."""
    request = QueryRequest(collection_name="no_such_collection")
    login = [("authorization", base64.b64encode(token.encode()))]
    with grpc.insecure_channel(uri.removeprefix("http://")) as channel:
        answer = MilvusServiceStub(channel).Query(request, metadata=login, timeout=PATIENCE_SECONDS)
    return request.collection_name in answer.status.reason


def alter_wal(address: str, target: str, secret: str = "") -> tuple[int, str]:
    """Calls Milvus' route that changes the WAL. Returns the HTTP status and the message."""
    headers = {"Authorization": f"Bearer {secret}"} if secret else {}
    with closing(HTTPConnection(address, timeout=PATIENCE_SECONDS)) as connection:
        connection.request("POST", "/management/wal/alter", json.dumps({"target_wal_name": target}), headers)
        response = connection.getresponse()
        return response.status, json.load(response)["msg"]


@contextmanager
def under_roost(
    milvus: Milvus, home: Path, roles: tuple[str, ...] = ROLES, captured: bool = True, /, **settings: str
) -> Iterator[UnderRoost]:
    """`settings` are environment variables of Roost's nodes."""
    with ExitStack() as stack:
        deployment = UnderRoost(milvus, home, stack, roles, captured)
        deployment.start_roost(settings)
        deployment.start_nodes(deployment.endpoints())
        deployment.wait_for_proxy()
        yield deployment


@contextmanager
def under_mixcoord(
    milvus: Milvus, home: Path, roles: tuple[str, ...] = ROLES, captured: bool = True
) -> Iterator[Deployment]:
    with ExitStack() as stack:
        deployment = Deployment(milvus, home, stack, roles, captured)
        deployment.serve(servers.etcd(home / "etcd"))
        # The mixcoord may wait for a streaming node before it reports that it is healthy.
        mixcoord = Node(deployment.milvus, home, "mixcoord", len(roles), servers.ETCD)
        stack.callback(mixcoord.kill)
        deployment.start_nodes(servers.ETCD)
        deployment.serve(mixcoord)
        eventually("the proxy serves", partial(forwards, PROXY_URI))
        yield deployment
