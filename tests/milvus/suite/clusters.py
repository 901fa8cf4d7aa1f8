"""The two clusters of the suite. They have the same nodes and settings, and differ in their coordinators."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import urlsplit

import servers
from deployment import ROLES, ROOT, Deployment, Milvus, UnderRoost, forwards, under_mixcoord, under_roost
from local_cluster import NODES

from suite.verdicts import Side

# Under its own coordinators too, Milvus 2.6.20 panics at a batch of inserts with and without an added field.
SETTINGS = {"QUERYNODE_DATASYNC_DMLMICROBATCH_MAXMSGNUM": "1"}
LOCATIONS = {"ROOST_OBJECT_STORAGE_SNAPSHOT_LOCATIONS": f'["s3://{servers.BUCKET}"]'}
# Nothing reads the requests, and their capture would take CPU time.
CAPTURED = False


@dataclass(frozen=True)
class RealCluster:
    deployment: Deployment

    def options(self) -> dict[str, object]:
        port = urlsplit(self.deployment.uri).port
        return {"host": "localhost", "port": port, "token": ROOT, "minio_bucket": servers.BUCKET}

    def trouble(self) -> str | None:
        deployment = self.deployment
        ended = [process.home.name for process in deployment.processes() if not process.running]
        if isinstance(deployment, UnderRoost):
            ended += [f"node {node} of Roost" for node in NODES if not deployment.roost.alive(node)]
        if ended:
            return f"{', '.join(ended)} ended; see {deployment.home}"
        return None if forwards(deployment.uri) else f"root reaches no query node; see {deployment.home}"


@contextmanager
def started(milvus: Milvus, folder: Path, side: Side, query_nodes: int) -> Iterator[RealCluster]:
    """The logs stay in a new folder within `folder`."""
    folder.mkdir(exist_ok=True)
    home = Path(tempfile.mkdtemp(prefix=f"{len(list(folder.iterdir())):03}-{side}-", dir=folder))
    # Each replica needs a streaming node and a query node of its own.
    roles = (*ROLES, "streamingnode", *["querynode"] * (query_nodes - 1))
    under = under_roost if side == Side.ROOST else under_mixcoord
    milvus = replace(milvus, settings=milvus.settings | SETTINGS | LOCATIONS)
    try:
        with under(milvus, home, roles, CAPTURED) as deployment:
            yield RealCluster(deployment)
    finally:
        for data in [*home.glob("*/data"), *home.glob("roost/*/data"), *home.glob("etcd/*.etcd")]:
            shutil.rmtree(data, ignore_errors=True)
