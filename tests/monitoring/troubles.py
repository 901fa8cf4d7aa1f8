"""Five real faults, as context managers. Each is injected on entry and fixed on exit as `roostctl problems` recommends.

    with TROUBLES["disk_full"](cluster):
        ...  # the cluster notices it within seconds; node 1 always answers
"""

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from object_stores import element
from waiting import wait_for
from watched_cluster import BUCKET, MIN_FREE_BYTES, WatchedCluster, data_dir

KILLED_NODES = (2, 3)
FULL_NODE = 3
UNINDEXED = "articles"


@contextmanager
def no_quorum(cluster: WatchedCluster) -> Iterator[None]:
    for node in KILLED_NODES:
        cluster.kill(node)
    try:
        yield
    finally:
        cluster.command("up")
        cluster.wait_until_well()


@contextmanager
def query_node_dead(cluster: WatchedCluster) -> Iterator[None]:
    number, _ = cluster.simulated("querynode")
    cluster.sim("switch", number, "crash")
    try:
        yield
    finally:
        cluster.sim("switch", number, "run")
        cluster.wait_until_well()


@contextmanager
def index_fails(cluster: WatchedCluster) -> Iterator[None]:
    """The only data node has no space for the files of a DISKANN index, however often it tries."""
    number, _ = cluster.simulated("datanode")
    cluster.create_with_rows(UNINDEXED)
    cluster.sim("switch", number, "--full-disk")
    try:
        cluster.create_index(UNINDEXED, "DISKANN", wait=False)
        yield
    finally:
        cluster.sim("switch", number)
        # The next attempt may be a minute away. A new index is built at once.
        cluster.client().drop_index(UNINDEXED, "embedding")
        cluster.create_index(UNINDEXED, "DISKANN")
        cluster.wait_until_well()
        cluster.client().drop_collection(UNINDEXED)


@contextmanager
def wrong_store_key(cluster: WatchedCluster) -> Iterator[None]:
    """The store's owner replaces the key, and the nodes still have the old one."""
    store = cluster.store
    store.manage(Action="DeleteAccessKey", UserName=BUCKET, AccessKeyId=store.key_id)
    created = store.manage(Action="CreateAccessKey", UserName=BUCKET)
    store.key_id, store.key = element("AccessKeyId", created), element("SecretAccessKey", created)
    try:
        yield
    finally:
        cluster.configure_store_key()
        cluster.command("restart", "all")
        cluster.wait_for_clients()
        cluster.wait_until_well()


@contextmanager
def disk_full(cluster: WatchedCluster) -> Iterator[None]:
    """Another program's file leaves so little space that the node stops following the Raft log."""
    disk = cluster.disks.reach(data_dir(cluster.home, FULL_NODE))
    space, filler = os.statvfs(disk), disk / "filler"
    with filler.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, space.f_bavail * space.f_frsize - MIN_FREE_BYTES // 3)
    try:
        wait_for(lambda: cluster.ctl("alarm", "list")["alarms"], "no alarm is raised")
        yield
    finally:
        filler.unlink()
        cluster.wait_until_well()


TROUBLES: dict[str, Callable[[WatchedCluster], AbstractContextManager[None]]] = {
    "no_quorum": no_quorum,
    "query_node_dead": query_node_dead,
    "index_fails": index_fails,
    "wrong_store_key": wrong_store_key,
    "disk_full": disk_full,
}
