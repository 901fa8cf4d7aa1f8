"""Roost is no way around proxies that check users, and reports proxies that are a way around it."""

from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import grpc
from deployment import PROXY_URI, ROLES, ROOT, Milvus, UnderRoost, forwards, under_roost
from life import WAITING
from local_cluster import NODES
from processes import eventually
from pymilvus import MilvusClient
from pymilvus.grpc_gen.milvus_pb2 import DropCollectionRequest
from pymilvus.grpc_gen.milvus_pb2_grpc import MilvusServiceStub
from table import NAME

AUTHORIZATION = "COMMON_SECURITY_AUTHORIZATIONENABLED"


def wait_for_problem(cluster: UnderRoost, text: str) -> None:
    eventually(text, lambda: text in cluster.roost.command("ctl", "problems", check=False))


def is_refused(uri: str) -> bool:
    """Tries to drop the collection without a password."""
    with grpc.insecure_channel(uri.removeprefix("http://")) as channel:
        try:
            MilvusServiceStub(channel).DropCollection(DropCollectionRequest(collection_name=NAME), **WAITING)
        except grpc.RpcError as error:
            return bool(error.code() == grpc.StatusCode.UNAUTHENTICATED)
    return False


def test_an_open_roost_serves_no_client_beside_proxies_that_check_users(milvus: Milvus, tmp_path: Path) -> None:
    with ExitStack() as stack:
        cluster = UnderRoost(milvus, tmp_path, stack, ROLES, captured=False)
        cluster.start_roost({AUTHORIZATION: "false"})
        cluster.start_nodes(cluster.endpoints())
        eventually("the proxy serves", lambda: forwards(PROXY_URI))
        root = MilvusClient(PROXY_URI, token=ROOT, **WAITING)
        wait_for_problem(cluster, "Roost serves no clients")
        uris = [cluster.roost.uri(node) for node in NODES]
        eventually("every node has probed the proxy", lambda: all(map(is_refused, uris)))
        root.create_collection(NAME, dimension=2, **WAITING)
        assert all(map(is_refused, uris))
        assert root.list_collections(**WAITING) == [NAME]


def test_an_open_proxy_beside_a_closed_roost_is_a_problem(milvus: Milvus, tmp_path: Path) -> None:
    milvus = replace(milvus, settings={AUTHORIZATION: "false"})
    with under_roost(milvus, tmp_path, ROLES, False, **{AUTHORIZATION: "true"}) as cluster:
        assert is_refused(cluster.uri) and not is_refused(PROXY_URI)
        wait_for_problem(cluster, "directly to a proxy need no password")
