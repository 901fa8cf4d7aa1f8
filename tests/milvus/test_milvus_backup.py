"""milvus-backup saves and restores rows, indexes and grants: by copying their files, and on 3.0 through snapshots."""

import json
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import books
import pytest
import servers
from backup_tool import BackupTool
from books import NAME, book
from deployment import PROXY_URI, UnderRoost
from life import WAITING
from local_cluster import NODES
from processes import PATIENCE_SECONDS
from pymilvus import MilvusClient

pytestmark = pytest.mark.real_nodes

ROWS = 3000
USER = "archivist"
PASSWORD = "a password"
ROLE = "archivists"


def paused(cluster: UnderRoost) -> list[int]:
    listed = json.loads(cluster.roost.command("ctl", "-o", "json", "gc", "list"))
    return [int(pause["collection_id"]) for pause in listed["pauses"]]


class Relay(HTTPServer):
    """Passes the tool's requests to a node's management routes, and records the paused collections after each."""

    def __init__(self, cluster: UnderRoost) -> None:
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.cluster = cluster
        self.pauses: list[list[int]] = []


class Forwarder(BaseHTTPRequestHandler):
    server: Relay

    def do_GET(self) -> None:
        port = self.server.cluster.roost.ports(NODES[1])[-1]
        with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)) as connection:
            connection.request("GET", self.path)
            answer = connection.getresponse()
            body = answer.read()
        self.server.pauses.append(paused(self.server.cluster))
        self.send_response(answer.status)
        self.send_header("Content-Type", answer.getheader("Content-Type", ""))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def relay(cluster: UnderRoost) -> Iterator[Relay]:
    with Relay(cluster) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def fill(client: MilvusClient) -> set[int]:
    """Returns the keys of the rows. The last insert and the deletes are left for the tool to flush."""
    client.create_collection(NAME, schema=books.schema(), num_shards=2, num_partitions=2, **WAITING)
    for index in books.INDEXES:
        books.create_index(client, NAME, **index)
    client.insert(NAME, [book(key) for key in range(ROWS - 100)], **WAITING)
    client.flush(NAME, **WAITING)
    client.insert(NAME, [book(key) for key in range(ROWS - 100, ROWS)], **WAITING)
    deleted = range(0, ROWS, 50)
    client.delete(NAME, ids=list(deleted), **WAITING)
    return set(range(ROWS)) - set(deleted)


def indexes(client: MilvusClient) -> dict[str, tuple[str, str]]:
    described = [client.describe_index(NAME, name, **WAITING) for name in client.list_indexes(NAME, **WAITING)]
    return {index["index_name"]: (index["field_name"], index["index_type"]) for index in described}


def drop_user_and_role(client: MilvusClient) -> None:
    client.drop_user(USER, **WAITING)
    client.drop_role(ROLE, force_drop=True, **WAITING)


@pytest.mark.parametrize("way", [[], ["--use_v2_restore"]], ids=["grpc", "rest"])
def test_a_backup_returns_rows_indexes_and_grants(
    backup_tool: BackupTool, relay: Relay, cluster: UnderRoost, client: MilvusClient, way: list[str]
) -> None:
    if cluster.version() != "2.6":
        pytest.skip("the tool exports snapshots")
    backup_tool.configure(cluster.uri, servers.BUCKET, gc_port=relay.server_port)
    keys = fill(client)
    client.create_user(USER, PASSWORD, **WAITING)
    client.create_role(ROLE, **WAITING)
    client.grant_role(USER, ROLE, **WAITING)
    client.grant_privilege_v2(ROLE, "CollectionReadOnly", NAME, "default", **WAITING)
    collection = client.describe_collection(NAME, **WAITING)["collection_id"]
    saved_indexes = indexes(client)
    name = f"of_{collection}"

    backup_tool.run("create", "--name", name, "--rbac")
    assert relay.pauses == [[collection], []]

    client.drop_collection(NAME, **WAITING)
    drop_user_and_role(client)
    backup_tool.run("restore", "--name", name, "--rebuild_index", "--rbac", *way)
    assert indexes(client) == saved_indexes
    client.load_collection(NAME, **WAITING)
    reader = cluster.client(f"{USER}:{PASSWORD}")
    assert books.search(reader) == books.expected_search(keys)
    assert books.filter_rows(reader) == books.expected_filter(keys)
    drop_user_and_role(client)


@pytest.mark.parametrize("through_proxy", [False, True], ids=["roost", "proxy"])
def test_a_snapshot_returns_from_another_bucket(
    backup_tool: BackupTool, cluster: UnderRoost, client: MilvusClient, through_proxy: bool
) -> None:
    if cluster.version() == "2.6":
        pytest.skip("snapshots need Milvus 3.0")
    backup_tool.configure(PROXY_URI if through_proxy else cluster.uri, servers.BACKUP_BUCKET)
    keys = fill(client)
    saved_indexes = indexes(client)
    name = f"of_{client.describe_collection(NAME, **WAITING)['collection_id']}"

    backup_tool.run("create", "--name", name)
    files = servers.store().list_objects(servers.BACKUP_BUCKET, f"backup/{name}/", recursive=True)
    assert any("/snapshots/" in file.object_name for file in files)

    client.drop_collection(NAME, **WAITING)
    backup_tool.run("restore", "--name", name)
    assert indexes(client) == saved_indexes
    client.load_collection(NAME, **WAITING)
    assert books.search(client) == books.expected_search(keys)
    assert books.filter_rows(client) == books.expected_filter(keys)
