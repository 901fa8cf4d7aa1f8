"""Tests of Milvus 3.0's features, for the newest pymilvus. They share one cluster with simulated 3.0 nodes.

A test must leave the cluster as it found it: all nodes run, and no setting is changed. The fixtures `name`, `create`,
`drop` and `refused` come from the parent folder.
"""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from local_cluster import LocalCluster
from pymilvus import MilvusClient

VERSION = "3.0.0"


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster(tmp_path_factory.mktemp("milvus3")).running() as cluster:
        cluster.failed = True  # keeps the logs of a failed start
        cluster.simulate(VERSION)
        cluster.failed = False
        yield cluster


@pytest.fixture
def node(cluster: LocalCluster) -> int:
    """The node under test. Nothing here depends on it, so one is enough."""
    return 1


@pytest.fixture
def client(cluster: LocalCluster, node: int) -> MilvusClient:
    return cluster.client(node)


@pytest.fixture
def storage(cluster: LocalCluster) -> Path:
    """The root path of the cluster's object store, which is a folder."""
    return cluster.home / "storage"


@pytest.fixture
def ctl(cluster: LocalCluster) -> Callable[..., Any]:
    """Runs roostctl, which must succeed, and returns its JSON."""
    return lambda *arguments: json.loads(cluster.command("ctl", "--yes", "-o", "json", *arguments) or "null")


@pytest.fixture
def public(cluster: LocalCluster, node: int) -> Iterator[grpc.Channel]:
    """A channel to the client listener."""
    with grpc.insecure_channel(cluster.uri(node).removeprefix("http://")) as channel:
        yield channel


@pytest.fixture
def internal(cluster: LocalCluster, node: int) -> Iterator[grpc.Channel]:
    """A channel to the internal listener, which Milvus' processes call."""
    with grpc.insecure_channel(cluster.internal(node)) as channel:
        yield channel
