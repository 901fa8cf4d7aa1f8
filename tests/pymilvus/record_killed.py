"""Records a cluster of a release that loses power under writes: record_killed.py PROGRAMS tests/released/COMMIT

PROGRAMS is a folder with the release's roostd and roostctl. The results are killed.tar.xz, with the three disks, and
killed.json, with the replies and with what clients read just before the power failed.

A node's Raft log and state share one WAL, so every sync also saves what was applied before it. Only an entry of the
last sync can be acknowledged and yet unapplied on every disk. Slow disks make that entry large: all calls queue behind
one put, and share the next entry. No later sync completes.

This needs an idle machine. test_released_killed.py tells whether the calls are indeed unapplied; if not, record again.
"""

import json
import struct
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import grpc
from aetcd.rpc import rpc_pb2, rpc_pb2_grpc
from local_cluster import CALL_SECONDS, CHEAP_HASHES, CHECKOUT, NODES, RELEASED_OFFSET, LocalCluster
from pymilvus import DataType, MilvusClient, MilvusException
from releases import alloc_ids, alloc_timestamp, contents

Calls = dict[str, Callable[[], Any]]

# Each client has its own objects, and calls one node. All their commands must fit into one entry, which takes 256.
CLIENTS = range(6)
# Long enough for all calls to reach the leader during one sync.
SYNC_SECONDS = 1.2
NEVER_SECONDS = 3600
# With a recording from the future, only the stored bound keeps later timestamps above the acknowledged one.
AHEAD_SECONDS = 30 * 365 * 24 * 3600
# Timestamps must last while no entry commits.
TSO_WINDOW_SECONDS = 10
# Where these numbers are in `struct control` of tests/chaos/shim.c.
CLOCK_STEP_NS_OFFSET = 0
SYNC_DELAY_US_OFFSET = 8
SETTINGS = CHEAP_HASHES | {
    "ROOST_STORAGE_BALLAST_BYTES": "0",
    "ROOST_TSO_WINDOW_MS": str(TSO_WINDOW_SECONDS * 1000),
}
# The clients share it, because a cluster has at most ten roles.
ROLE = "staff"
INVALID_PARAMETER = 1100


def main(programs: Path, folder: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        home = Path(scratch)
        cluster = LocalCluster(home, ROOST_BIN_DIR=str(programs), **SETTINGS)
        cluster.offset = RELEASED_OFFSET
        configure(cluster)
        preload_shim(cluster)
        set_clocks_ahead(cluster, AHEAD_SECONDS)
        with cluster.running(wipe=False):
            try:
                recorded = record(cluster)
            finally:
                for node in NODES:
                    cluster.kill(node)
        drop_unsynced_writes(home)
        with tarfile.open(folder / "killed.tar.xz", "w:xz") as archive:
            for name in ("secret", *(f"node{node}/data" for node in NODES)):
                archive.add(home / name, name, filter=without_text_logs)
    (folder / "killed.json").write_text(json.dumps(recorded, indent=1, sort_keys=True) + "\n")


def configure(cluster: LocalCluster) -> None:
    """Writes node files that every release accepts. Those of scripts/cluster have newer settings."""
    secret = "0" * 64
    (cluster.home / "secret").write_text(secret)
    listeners = {
        node: {
            name: f"127.0.0.1:{port}"
            for name, port in zip(("client", "internal", "peer", "http"), cluster.ports(node), strict=True)
        }
        for node in NODES
    }
    members = [
        {"id": node} | {name: listen[name] for name in ("client", "internal", "peer")}
        for node, listen in listeners.items()
    ]
    for node in NODES:
        config = cluster.config(node)
        config.parent.mkdir()
        config.write_text(json.dumps({
            "node": {"id": node, "data_dir": str(config.parent / "data")},
            "listen": listeners[node],
            "cluster": {"secret": secret, "initial_members": members},
            "etcd": {"enabled": True},
        }))


def preload_shim(cluster: LocalCluster) -> None:
    shim = cluster.home / "shim.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", shim, CHECKOUT / "tests/chaos/shim.c", "-ldl"], check=True)
    (cluster.home / "control").write_bytes(bytes(4096))
    cluster.settings |= {
        "LD_PRELOAD": str(shim),
        "ROOST_SHIM_CONTROL": str(cluster.home / "control"),
        "ROOST_SYNC_JOURNAL": str(cluster.home / "journal"),
    }


def set_control(cluster: LocalCluster, offset: int, number: int) -> None:
    with (cluster.home / "control").open("r+b") as control:
        control.seek(offset)
        control.write(struct.pack("q", number))


def set_clocks_ahead(cluster: LocalCluster, seconds: int) -> None:
    set_control(cluster, CLOCK_STEP_NS_OFFSET, seconds * 10**9)


def delay_syncs(cluster: LocalCluster, seconds: float) -> None:
    """A sync that has begun keeps its delay."""
    set_control(cluster, SYNC_DELAY_US_OFFSET, int(seconds * 10**6))


def drop_unsynced_writes(home: Path) -> None:
    """Cuts each WAL where it was last synced. A kill alone keeps the page cache."""
    lines = [line.split("\t") for line in (home / "journal").read_text().splitlines()]
    synced = {Path(fields[2]): int(fields[1]) for fields in lines if fields[0] == "S"}
    for wal in home.glob("node*/data/db/*.log"):
        wal.write_bytes(wal.read_bytes()[: synced.get(wal, 0)])


def without_text_logs(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    return None if Path(member.name).name.startswith("LOG") else member


def record(cluster: LocalCluster) -> dict[str, Any]:
    leader = cluster.leader()
    etcd = rpc_pb2_grpc.KVStub(grpc.insecure_channel(cluster.uri(leader).removeprefix("http://")))
    cluster.client(leader).create_role(ROLE)
    calls: Calls = {}
    for number in CLIENTS:
        node = NODES[number % len(NODES)]
        client = cluster.client(node)
        prepare(client, etcd, number)
        own = catalog_calls(client, number) | access_calls(client, number) | etcd_calls(etcd, number)
        own["alloc_ids"] = partial(alloc_ids, cluster, node)
        calls |= {f"{name} {number}": call for name, call in own.items()}

    with ThreadPoolExecutor(len(calls) + 1) as threads:
        delay_syncs(cluster, SYNC_SECONDS)
        first = etcd.Put.future(rpc_pb2.PutRequest(key=b"first"), timeout=CALL_SECONDS)
        # Nothing shows that a call is queued, so the steps have fixed times within this sync.
        time.sleep(SYNC_SECONDS / 20)
        replies = {name: threads.submit(reply_of, call) for name, call in calls.items()}
        time.sleep(SYNC_SECONDS / 3)
        # The next timestamp needs a new bound. Newer releases give it an entry of its own, before that of the calls.
        set_clocks_ahead(cluster, AHEAD_SECONDS + 2 * TSO_WINDOW_SECONDS)
        timestamp = threads.submit(alloc_timestamp, cluster, leader)
        time.sleep(SYNC_SECONDS / 10)
        before = status(cluster, leader)
        assert not first.done(), "the calls may be in the Raft log already; try again on an idle machine"
    delay_syncs(cluster, NEVER_SECONDS)
    return {
        "apply_version": before["apply_version"],
        "leader": leader,
        "last_index_before_calls": before["last_log_index"],
        "replies": {name: reply.result() for name, reply in replies.items()},
        "timestamp": timestamp.result(),
        "contents": contents(cluster, leader),
    }


def status(cluster: LocalCluster, node: int) -> Any:
    return json.loads(cluster.command("ctl", "-o", "json", "cluster", "status"))["nodes"][node - 1]["status"]


def reply_of(call: Callable[[], Any]) -> Any:
    """A rejection is a reply too: a later apply version may accept the same command."""
    try:
        return call()
    except MilvusException as error:
        if error.code != INVALID_PARAMETER:
            raise
        return {"rejected": error.message}


def schema() -> Any:
    fields = MilvusClient.create_schema(enable_dynamic_field=True)
    fields.add_field("id", DataType.INT64, is_primary=True)
    fields.add_field("title", DataType.VARCHAR, max_length=200)
    fields.add_field("embedding", DataType.FLOAT_VECTOR, dim=8)
    return fields


def create_index(client: MilvusClient, collection: str) -> None:
    index = MilvusClient.prepare_index_params("embedding", index_type="HNSW", metric_type="L2")
    client.create_index(collection, index, sync=False)


def prepare(client: MilvusClient, etcd: Any, number: int) -> None:
    """Creates what the calls change or drop."""
    for name in ("altered", "renamed", "dropped", "indexed"):
        client.create_collection(f"{name}{number}", schema=schema())
    client.create_partition(f"altered{number}", "old")
    create_index(client, f"indexed{number}")
    for name in ("altered", "dropped"):
        client.create_database(f"{name}{number}")
    for name in ("member", "dropped"):
        client.create_user(f"{name}{number}", "password")
    client.grant_privilege(ROLE, "Collection", "Search", f"altered{number}")
    for name in ("overwritten", "deleted"):
        etcd.Put(rpc_pb2.PutRequest(key=f"{name}{number}".encode(), value=b"old"), timeout=CALL_SECONDS)


def catalog_calls(client: MilvusClient, number: int) -> Calls:
    ttl = {"collection.ttl.seconds": 60}
    return {
        "create_database": lambda: client.create_database(f"created{number}"),
        "alter_database": lambda: client.alter_database_properties(f"altered{number}", {"database.max.collections": 9}),
        "drop_database": lambda: client.drop_database(f"dropped{number}"),
        # Apply version 9 changed the choice among equally used pchannels.
        "create_collection": lambda: client.create_collection(f"created{number}", schema=schema(), num_shards=3),
        "alter_collection": lambda: client.alter_collection_properties(f"altered{number}", ttl),
        # Apply version 8 rejects the empty key, and later ones accept it.
        "set_empty_key": lambda: client.alter_collection_properties(f"altered{number}", {"": "value"}),
        "alter_field": lambda: client.alter_collection_field(f"altered{number}", "title", {"max_length": 300}),
        "rename_collection": lambda: client.rename_collection(f"renamed{number}", f"new_name{number}"),
        "drop_collection": lambda: client.drop_collection(f"dropped{number}"),
        "create_partition": lambda: client.create_partition(f"altered{number}", "new"),
        "drop_partition": lambda: client.drop_partition(f"altered{number}", "old"),
        "create_index": lambda: create_index(client, f"altered{number}"),
        "drop_index": lambda: client.drop_index(f"indexed{number}", "embedding"),
        "create_alias": lambda: client.create_alias(f"altered{number}", f"alias{number}"),
    }


def access_calls(client: MilvusClient, number: int) -> Calls:
    return {
        "create_user": lambda: client.create_user(f"created{number}", "password"),
        "drop_user": lambda: client.drop_user(f"dropped{number}"),
        "create_role": lambda: client.create_role(f"created{number}"),
        "grant_role": lambda: client.grant_role(f"member{number}", ROLE),
        "grant_privilege": lambda: client.grant_privilege(ROLE, "Collection", "Query", f"altered{number}"),
        "revoke_privilege": lambda: client.revoke_privilege(ROLE, "Collection", "Search", f"altered{number}"),
        "create_privilege_group": lambda: client.create_privilege_group(f"group{number}"),
    }


def etcd_calls(etcd: Any, number: int) -> Calls:
    def put(key: str) -> dict[str, Any]:
        reply = etcd.Put(rpc_pb2.PutRequest(key=key.encode(), value=b"new"), timeout=CALL_SECONDS)
        return {"key": key, "value": "new", "revision": reply.header.revision}

    def delete(key: str) -> dict[str, Any]:
        reply = etcd.DeleteRange(rpc_pb2.DeleteRangeRequest(key=key.encode()), timeout=CALL_SECONDS)
        return {"key": key, "value": None, "revision": reply.header.revision}

    def compete() -> dict[str, Any]:
        """Only the first client in the entry creates the key `winner`. Each other one writes a key of its own."""
        value = str(number)
        loser = f"loser{number}"
        request = rpc_pb2.TxnRequest()
        request.compare.add(key=b"winner", target=rpc_pb2.Compare.VERSION, version=0)
        request.success.add(request_put=rpc_pb2.PutRequest(key=b"winner", value=value.encode()))
        request.failure.add(request_put=rpc_pb2.PutRequest(key=loser.encode(), value=value.encode()))
        reply = etcd.Txn(request, timeout=CALL_SECONDS)
        return {"key": "winner" if reply.succeeded else loser, "value": value, "revision": reply.header.revision}

    return {
        "etcd_put_new": lambda: put(f"created{number}"),
        "etcd_put_again": lambda: put(f"overwritten{number}"),
        "etcd_delete": lambda: delete(f"deleted{number}"),
        "etcd_put_in_txn": compete,
    }


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]))
