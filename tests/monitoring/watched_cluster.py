"""A whole cluster to watch and to break: three nodes, simulated nodes of Milvus, an S3 server and a loaded collection.

    with running(folder, ROOST_LOG_LEVEL="debug") as cluster:
        print(cluster.http(1), cluster.ctl("health"))

The simulated nodes keep their files in memory, so a scan of the S3 server by `roostctl gc run` misses them.
"""

import csv
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from local_cluster import CHECKOUT, NODES, OTHER_PORTS, FailoverCluster
from object_stores import Moto, place
from pymilvus import DataType, MilvusClient
from waiting import wait_for

PATIENCE_SECONDS = 90.0
BUCKET = "milvus"
COLLECTION = "books"
DIMENSION = 8
ROWS = 2000  # smaller segments get no index
MIB = 1 << 20
DISK_BYTES = 640 * MIB
MIN_FREE_BYTES = 128 * MIB


class SmallDisks:
    """Mounts a tmpfs at each directory. The mounts are in a user namespace, so root is not needed."""

    def __init__(self, holder: int) -> None:
        self.holder = holder

    def entering(self) -> list[str]:
        """Returns the prefix of a command that sees the disks."""
        namespaces = ["--target", str(self.holder), "--user", "--mount", "--preserve-credentials"]
        return ["nsenter", *namespaces, "env", "--chdir", os.getcwd()]

    def reach(self, folder: Path) -> Path:
        """Returns the path at which this process sees a disk."""
        return Path(f"/proc/{self.holder}/root{folder}")


@contextmanager
def small_disks(folders: list[Path]) -> Iterator[SmallDisks]:
    for folder in folders:
        folder.mkdir(parents=True)
    # The shell holds the namespace until its input is closed.
    script = f'for at; do mount -t tmpfs -o size={DISK_BYTES} disk "$at" || exit; done; echo mounted; read -r _'
    command = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", script, "sh", *map(str, folders)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
        assert holder.stdout and holder.stdout.readline(), "these tests need user namespaces"
        yield SmallDisks(holder.pid)


def data_dir(home: Path, node: int) -> Path:
    return home / f"node{node}/data"


class WatchedCluster(FailoverCluster):
    """Node 1 stays up during every fault."""

    def __init__(self, home: Path, store: Moto, disks: SmallDisks, **settings: str) -> None:
        own = {
            "ROOST_SECURITY_DEFAULT_ROOT_PASSWORD": "a-password-for-root",
            "ROOST_STORAGE_MIN_FREE_BYTES": str(MIN_FREE_BYTES),
            "ROOST_STORAGE_BALLAST_BYTES": str(8 * MIB),
            "ROOST_OBJECT_STORAGE_KIND": "remote",
            "ROOST_OBJECT_STORAGE_ADDRESS": store.address,
            "ROOST_OBJECT_STORAGE_BUCKET": BUCKET,
            "ROOST_OBJECT_STORAGE_ROOT_PATH": "files",
            "ROOST_OBJECT_STORAGE_REGION": "us-east-1",
            "ROOST_OBJECT_STORAGE_IAM": "false",
            "ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS": "3000",
        }
        super().__init__(home, **own | settings)
        self.store, self.disks = store, disks
        self.roostctl, self.roost_sim = place("ROOSTCTL"), place("ROOST_SIM")
        self.configure_store_key()

    def configure_store_key(self) -> None:
        """Gives the store's current key to the nodes that start from now on."""
        self.settings["ROOST_OBJECT_STORAGE_ACCESS_KEY_ID"] = self.store.key_id
        self.settings["ROOST_OBJECT_STORAGE_SECRET_ACCESS_KEY"] = self.store.key

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*self.disks.entering(), CHECKOUT / "scripts/cluster", *arguments],
            env=self.environment(), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180,
        )

    def http(self, node: int = 1) -> str:
        """Returns host:port of the node's HTTP listener."""
        return f"127.0.0.1:{self.ports(node)[3]}"

    def log(self, node: int) -> str:
        return (self.home / f"node{node}/roostd.log").read_text()

    def secret(self) -> str:
        return (self.home / "secret").read_text()

    def try_ctl(self, *arguments: str, node: int = 1) -> subprocess.CompletedProcess[str]:
        """Runs `roostctl -o json` at one node."""
        return subprocess.run(
            [self.roostctl, "--endpoint", self.internal(node), "--yes", "-o", "json", *arguments],
            env=os.environ | {"ROOST_CLUSTER_SECRET": self.secret()},
            cwd=self.home, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180,
        )

    def ctl(self, *arguments: str, node: int = 1) -> Any:
        """Returns a command's JSON output. Exit code 6, which reports an unhealthy cluster, is not a failure."""
        done = self.try_ctl(*arguments, node=node)
        assert done.returncode in (0, 6), f"roostctl {arguments}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout)

    def sim(self, command: str, *arguments: str) -> str:
        control = f"127.0.0.1:{OTHER_PORTS[1] + self.offset}"
        return subprocess.check_output([self.roost_sim, command, "--control", control, *arguments], text=True)

    def simulated(self, role: str) -> tuple[str, int]:
        """Returns the number in roost-sim, and the server id, of the first simulated node with this role."""
        rows = csv.DictReader(self.sim("nodes").splitlines(), delimiter="\t")
        return next((row["number"], int(row["server id"])) for row in rows if row["role"] == role)

    def client(self, node: int = 1) -> MilvusClient:
        """Logs in as root, in case the settings require that."""
        if node not in self._clients:
            password = self.settings["ROOST_SECURITY_DEFAULT_ROOT_PASSWORD"]
            self._clients[node] = MilvusClient(uri=self.uri(node), token=f"root:{password}", timeout=PATIENCE_SECONDS)
        return self._clients[node]

    def create_with_rows(self, name: str) -> None:
        """Creates a collection with flushed rows, and without an index."""
        schema = MilvusClient.create_schema(auto_id=False)
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("embedding", DataType.FLOAT_VECTOR, dim=DIMENSION)
        rows = [{"id": row, "embedding": [float(row)] * DIMENSION} for row in range(ROWS)]
        self.client().create_collection(name, schema=schema, timeout=PATIENCE_SECONDS)
        self.client().insert(name, rows, timeout=PATIENCE_SECONDS)
        self.client().flush(name, timeout=PATIENCE_SECONDS)

    def create_index(self, collection: str, kind: str, wait: bool = True) -> None:
        """The index has the name of its field, `embedding`."""
        index = MilvusClient.prepare_index_params()
        index.add_index("embedding", index_type=kind, metric_type="L2")
        self.client().create_index(collection, index, sync=wait, timeout=PATIENCE_SECONDS)

    def wait_until_well(self) -> None:
        """Waits until fresh checks pass, and no node shows a problem any more."""

        def is_well(node: int) -> bool:
            done = self.try_ctl("problems", node=node)
            return done.returncode == 0 and json.loads(done.stdout)["complete"]

        wait_for(lambda: self.try_ctl("health").returncode == 0, lambda: self.try_ctl("health"))
        wait_for(lambda: all([is_well(node) for node in NODES]), lambda: self.try_ctl("problems"))

    def populate(self) -> None:
        # `scripts/cluster milvus` would also walk a client through all calls, which takes long and has no password.
        script = "for part in say places nodes sim; do source scripts/lib/$part.sh; done; sim_join"
        subprocess.run(["bash", "-euc", script], cwd=CHECKOUT, env=self.environment(), check=True)
        self.create_with_rows(COLLECTION)
        self.create_index(COLLECTION, "HNSW")
        self.client().load_collection(COLLECTION, timeout=PATIENCE_SECONDS)
        self.wait_until_well()


@contextmanager
def running(folder: Path, **settings: str) -> Iterator[WatchedCluster]:
    """Runs a cluster in an empty folder, where its logs stay. `settings` are variables: ROOST_SECTION_KEY."""
    home, store = folder.resolve() / "cluster", Moto(folder.resolve() / "store")
    store.home.mkdir(parents=True)
    with store.running(), small_disks([data_dir(home, node) for node in NODES]) as disks:
        store.create(BUCKET)
        with WatchedCluster(home, store, disks, **settings).running(wipe=False) as cluster:
            cluster.populate()
            yield cluster
