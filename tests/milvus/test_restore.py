"""Roost is restored while Milvus' processes run. The rows of the backup, and all later ones, must be there."""

import json
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import clock
import pytest
import servers
import table
from busy_backup import BusyBackup
from deployment import ROLES, Milvus, UnderRoost, link_doubled_root, under_roost
from life import WAITING, compact
from local_cluster import NODES
from processes import eventually
from pymilvus import DataType, MilvusClient
from table import NAME
from traffic import Traffic, keys_once_served

SHARDS = 2
THIRTY_HOURS = 30 * 3600


@pytest.fixture
def cluster(milvus: Milvus, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[UnderRoost]:
    settings = {
        "ROOST_QUOTA_FLUSH": "{enabled: false}",
        "ROOST_BACKUP_URL": f"s3://{servers.BUCKET}/backups",
        # The restored cluster waits until the marker of the old one is stale.
        "ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS": "5000",
    }
    # By default, Woodpecker begins a new segment every 10 minutes.
    variables = {"WOODPECKER_CLIENT_SEGMENTROLLINGPOLICY_MAXINTERVAL": "5s"}
    if getattr(request, "param", "s3") == "local":
        if milvus.log != "woodpecker":
            pytest.skip("only Woodpecker keeps its WAL in the store")
        link_doubled_root(tmp_path / "store", tmp_path / "store")
        settings["ROOST_BACKUP_URL"] = "store"
        variables |= {
            "COMMON_STORAGETYPE": "local",
            "LOCALSTORAGE_PATH": str(tmp_path / "store"),
            "WOODPECKER_STORAGE_TYPE": "local",
            "WOODPECKER_STORAGE_FORCELOCALSTORAGE": "true",
        }
    with under_roost(replace(milvus, settings=variables), tmp_path, ROLES, **settings) as running:
        servers.allow_listings()
        yield running


on_both_stores = pytest.mark.parametrize("cluster", ["s3", "local"], indirect=True)


def ctl(cluster: UnderRoost, *arguments: str) -> Any:
    return json.loads(cluster.roost.command("ctl", "-o", "json", "--yes", "--timeout", "300", *arguments))


def restore(cluster: UnderRoost, *command: str) -> None:
    """Restores Roost without touching Milvus' processes."""
    for node in NODES:
        cluster.roost.kill(node)
    for node in NODES:
        ctl(cluster, *command, "--config", str(cluster.roost.config(node)))
    cluster.roost.command("up")


def restart_milvus(cluster: UnderRoost, seconds_ahead: int = 0) -> MilvusClient:
    """Restarts each process once it has exited by itself, as a supervisor would."""
    for node in cluster.nodes:
        node.wait_until_ended()
        node.start()
        if seconds_ahead:
            node.wait_until_listening()
            clock.set_ahead(node.pid, seconds_ahead)
    for node in cluster.nodes:
        node.wait_until_ready()
    cluster.wait_for_proxy()
    return cluster.client()


def wait_for_new_log_segments(cluster: UnderRoost) -> None:
    """Waits, under traffic, until Woodpecker has closed WAL segments that were opened after this call."""

    def closed() -> int:
        on_disk = list((cluster.home / "store").glob("wp/**/data.log"))
        return len(on_disk) + sum(name.endswith("/footer.blk") for name in servers.files("files/wp/"))

    enough = closed() + 3 * SHARDS
    if cluster.milvus.log == "woodpecker":
        eventually("Woodpecker begins new segments", lambda: closed() >= enough)


def release_closed_log_segments() -> None:
    """Woodpecker does this after some idle minutes. Only the lock keeps a later writer out of a closed segment."""
    for name in servers.files("files/wp/"):
        if name.endswith("/footer.blk"):
            servers.store().remove_object(servers.BUCKET, name.replace("footer.blk", "write.lock"))


def write_and_flush(client: MilvusClient, keys: range) -> None:
    table.insert(client, keys)
    table.flush_and_sort(client)


def assert_rows(client: MilvusClient, keys: set[int]) -> None:
    """Checks that each row exists exactly once, also after a reload, which reads all rows from files."""
    assert keys_once_served(client) == keys
    table.flush_and_sort(client)
    client.release_collection(NAME, **WAITING)
    client.load_collection(NAME, **WAITING)
    assert set(table.versions(client)) == keys
    assert table.count(client) == len(keys)


def test_a_backup_of_yesterday(cluster: UnderRoost) -> None:
    if cluster.milvus.log == "kafka":
        pytest.skip("with a moved clock, Milvus' client of Kafka never closes a consumer")
    client = cluster.client()
    table.create(client, shards=SHARDS)
    table.load(client)
    for first in (0, 100, 200):
        write_and_flush(client, range(first, first + 100))
    table.insert(client, range(300, 350))
    ctl(cluster, "backup", "now")

    write_and_flush(client, range(350, 400))
    compact(client, NAME)
    write_and_flush(client, range(400, 450))
    files = servers.files("files/insert_log/")
    # One GC run discards a record, and one at least 10 minutes later deletes its files.
    for seconds in (0, THIRTY_HOURS // 2, THIRTY_HOURS):
        for pid in (cluster.store.pid, *map(cluster.roost.pid, NODES), *(node.pid for node in cluster.nodes)):
            clock.set_ahead(pid, seconds)
        client.flush(NAME, **WAITING)
        ctl(cluster, "gc", "run", "--wait")

    def garbage_is_deleted() -> bool:
        ctl(cluster, "gc", "run", "--wait")
        return bool(files - servers.files("files/insert_log/"))

    eventually("segments that no backup names are deleted", garbage_is_deleted)
    table.insert(client, range(450, 500))

    # roostctl uses the machine's clock, and the store rejects requests that are dated a different day.
    clock.set_ahead(cluster.store.pid, 0)
    restore(cluster, "backup", "restore")
    for pid in (cluster.store.pid, *map(cluster.roost.pid, NODES)):
        clock.set_ahead(pid, THIRTY_HOURS)
    client = restart_milvus(cluster, THIRTY_HOURS)
    table.insert(client, range(500, 600))
    assert_rows(client, set(range(600)))


def test_a_snapshot_under_traffic(cluster: UnderRoost, tmp_path: Path) -> None:
    client = cluster.client()
    table.create(client, shards=SHARDS)
    table.load(client)
    file = str(tmp_path / "backup.roost")
    before = Traffic(client)
    with before.running():
        before.wait_for_progress()
        ctl(cluster, "snapshot", "save", file)
        wait_for_new_log_segments(cluster)
        release_closed_log_segments()
        before.wait_for_progress()
        restore(cluster, "snapshot", "restore", "--force", file)
        client = restart_milvus(cluster)
    after = Traffic(client, first_key=10**6)
    with after.running():
        after.wait_for_progress()
    found = keys_once_served(client)
    assert before.acknowledged | after.acknowledged <= found <= before.sent | after.sent
    assert_rows(client, found)


def test_a_collection_that_was_dropped_after_the_backup(cluster: UnderRoost) -> None:
    client = cluster.client()
    table.create(client, shards=SHARDS)
    table.load(client)
    write_and_flush(client, range(100))
    client.delete(NAME, filter="id < 30", **WAITING)
    ctl(cluster, "backup", "now")
    table.insert(client, range(1000, 1010))
    client.drop_collection(NAME, **WAITING)
    eventually("the drop is delivered", lambda: ctl(cluster, "broadcast", "list")["pending"] == 0)
    client.create_collection("later", schema=table.schema(), **WAITING)

    restore(cluster, "backup", "restore")
    client = restart_milvus(cluster)
    eventually("it has new channels", lambda: "undropped" in cluster.roost.command("ctl", "event", "list", check=False))
    assert client.list_collections(**WAITING) == [NAME]
    table.insert(client, range(100, 200))
    assert_rows(client, set(range(30, 200)))


def test_a_partition_and_a_field_from_after_the_backup(cluster: UnderRoost) -> None:
    client = cluster.client()
    table.create(client, shards=SHARDS)
    client.create_partition(NAME, "old", **WAITING)
    ctl(cluster, "backup", "now")
    client.insert(NAME, [table.row(0)], partition_name="old", **WAITING)
    client.drop_partition(NAME, "old", **WAITING)
    client.add_collection_field(NAME, "undone", DataType.INT64, nullable=True, **WAITING)

    restore(cluster, "backup", "restore")
    client = restart_milvus(cluster)
    eventually("it is reopened", lambda: "altered" in cluster.roost.command("ctl", "event", "list", check=False))
    table.load(client)
    client.insert(NAME, [table.row(1)], partition_name="old", **WAITING)
    assert_rows(client, {0, 1})


def test_a_backup_amid_changes_and_undrops(cluster: UnderRoost) -> None:
    """test_standalone_restore.py does the same with a local store."""
    backup = BusyBackup(cluster.client(), partial(ctl, cluster))
    backup.take(partial(wait_for_new_log_segments, cluster))
    restore(cluster, "backup", "restore")
    backup.assert_restored(restart_milvus(cluster))


@on_both_stores
@pytest.mark.skipif("config.option.log != 'woodpecker'", reason="only Woodpecker numbers its files by Roost's keys")
def test_an_empty_cluster_has_run_before_the_restore(cluster: UnderRoost) -> None:
    client = cluster.client()
    table.create(client, shards=SHARDS)
    table.load(client)
    ctl(cluster, "backup", "now")
    # These rows are only in the WAL.
    table.insert(client, range(100))

    for process in cluster.nodes:
        process.kill()
    for node in NODES:
        cluster.roost.kill(node)
        shutil.rmtree(cluster.roost.config(node).parent / "data")
    cluster.roost.command("up")
    table.create(restart_milvus(cluster), shards=16)

    restore(cluster, "backup", "restore")
    assert_rows(restart_milvus(cluster), set(range(100)))


@on_both_stores
def test_a_second_undrop_across_a_restore(cluster: UnderRoost) -> None:
    client = cluster.client()
    table.create(client, shards=SHARDS)
    table.load(client)
    write_and_flush(client, range(100))
    client.drop_collection(NAME, **WAITING)
    eventually("the drop is delivered", lambda: ctl(cluster, "broadcast", "list")["pending"] == 0)
    ctl(cluster, "backup", "now")
    ctl(cluster, "collection", "undrop", NAME)

    restore(cluster, "backup", "restore")
    client = restart_milvus(cluster)

    def all_are_assigned() -> bool:
        return all(channel["state"] == "assigned" for channel in ctl(cluster, "channel", "list")["channels"])

    eventually("the WALs are replayed", all_are_assigned)
    ctl(cluster, "collection", "undrop", NAME)
    client.load_collection(NAME, **WAITING)
    table.insert(client, range(100, 200))
    assert_rows(client, set(range(200)))

    # The release drops the vchannels of the first undrop.
    drops = cluster.consumed("drop collection")
    ctl(cluster, "gc", "run", "--dry-run", "--wait")
    ctl(cluster, "gc", "release", "--adopt")
    eventually("the nodes drop them", lambda: cluster.consumed("drop collection") >= drops + SHARDS)
    table.insert(client, range(200, 300))
    assert_rows(client, set(range(300)))


@on_both_stores
def test_a_backup_with_a_change_that_is_not_sent_yet(cluster: UnderRoost) -> None:
    client = cluster.client()
    table.create(client, shards=SHARDS)
    table.load(client)
    table.insert(client, range(100))
    partitions = ["first", "second"]

    def one_waits() -> bool:
        return any(task["waits_for"] for task in ctl(cluster, "broadcast", "list")["broadcasts"])

    ctl(cluster, "config", "set", "backup.flush_timeout_ms=100")
    [node] = cluster.having("streamingnode")
    with ThreadPoolExecutor() as pool:
        # The pause must be shorter than the node's session TTL.
        with node.paused():
            creations = [pool.submit(client.create_partition, NAME, name, **WAITING) for name in partitions]
            eventually("one creation waits for the other", one_waits)
            backup = ctl(cluster, "backup", "now")["name"]
        for creation in creations:
            creation.result()
    for key, name in enumerate(partitions, 100):
        client.insert(NAME, [table.row(key)], partition_name=name, **WAITING)

    restore(cluster, "backup", "restore", backup)
    client = restart_milvus(cluster)
    # Proxies see a partition only when its creation is acknowledged.
    eventually("the creations are acknowledged", lambda: ctl(cluster, "broadcast", "list")["pending"] == 0)
    for key, name in enumerate(partitions, 102):
        client.insert(NAME, [table.row(key)], partition_name=name, **WAITING)
    assert_rows(client, set(range(104)))
