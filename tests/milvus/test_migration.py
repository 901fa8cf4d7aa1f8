"""A cluster moves from Milvus' coordinators to Roost and back. Its users must notice nothing but a pause."""

import json
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import books
import moving
import pytest
import servers
import table
from deployment import ROLES, Milvus
from life import WAITING
from moving import Moving
from processes import eventually
from pymilvus import DataType, MilvusClient
from tenants import SHOP, Tenants, insert_logs, segments
from traffic import CALL_SECONDS, FAILURES, once_served

IMPORT = ("import", "milvus", "--etcd", servers.ETCD)
EXPORT = ("export", "milvus", "--yes", "--etcd", servers.ETCD)
SETTINGS = {
    "QUOTAANDLIMITS_FLUSHRATE_ENABLED": "false",
    # Ensures that the segments with deletes are still there when the cluster moves.
    "DATACOORD_COMPACTION_ENABLEAUTOCOMPACTION": "false",
    # By default, JSON field statistics are built up to a minute after a flush.
    "DATACOORD_TASKCHECKINTERVAL": "1",
    # With a larger value, Milvus 2.6.20 panics at a batch of inserts with and without an added field.
    "QUERYNODE_DATASYNC_DMLMICROBATCH_MAXMSGNUM": "1",
}


@pytest.fixture
def cluster(milvus: Milvus, tmp_path: Path) -> Iterator[Moving]:
    with ExitStack() as stack:
        cluster = Moving(replace(milvus, settings=SETTINGS), tmp_path, stack, ROLES)
        servers.allow_listings()
        cluster.start()
        yield cluster


@pytest.fixture
def tenants(cluster: Moving) -> Tenants:
    """Some rows and deletes are flushed, and others are only in the WAL."""
    tenants = Tenants(cluster)
    with timed("the first rows"):
        tenants.settle_in()
        tenants.write()
        tenants.flush()
        eventually("JSON fields have statistics", lambda: servers.files("files/json_stats/"))
        tenants.write()
        tenants.assert_rows()
        tenants.assert_denials()
    return tenants


@contextmanager
def timed(what: str) -> Iterator[None]:
    started = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - started:.1f} s", flush=True)


def assert_moved(report: Any) -> None:
    print(json.dumps(report))
    assert (report["outcome"], report["unknown"]["lines"], report["refusals"]["lines"]) == ("done", [], [])


def start_and_write(tenants: Tenants, start: Callable[[], None]) -> None:
    with timed("  start, until the first insert"):
        start()
        tenants.connect()
        tenants.insert_books(1)


def assert_all_is_there(tenants: Tenants) -> None:
    with timed("from then until all is loaded"):
        tenants.wait_until_loaded()
    tenants.assert_rows()
    tenants.assert_denials()


def assert_the_first_flush_ends(tenants: Tenants) -> None:
    """Flushes as soon as the collection is served. The flush must finish without a later write or a client retry."""
    shop = tenants.shop()
    assert once_served(lambda: table.count(shop)) == len(tenants.rows)
    shop.delete(table.NAME, [tenants.rows.pop()], **WAITING)
    with timed("the first flush"):
        shop.flush(table.NAME, timeout=CALL_SECONDS)


def live_under_roost(cluster: Moving, tenants: Tenants) -> None:
    with timed("writes, DDL, compactions and garbage collection under Roost"):
        tenants.add_partition("under_roost")
        tenants.add_field("under_roost")
        tenants.add_user("newcomer:a third password", SHOP, table.NAME, "Search")
        tenants.root.create_collection("under_roost", dimension=2, consistency_level="Strong", **WAITING)
        tenants.root.insert("under_roost", [{"id": 1, "vector": [1, 0]}], **WAITING)
        tenants.write()
        garbage = tenants.compact()
        cluster.collect_under_roost(garbage)
        tenants.load_again()
        tenants.assert_rows()
        tenants.write()
        tenants.flush()
        tenants.write()
    assert cluster.ctl("doctor")["findings"] == []


def drop_a_collection_with_files(tenants: Tenants) -> set[str]:
    """Returns the files."""
    root = tenants.root
    root.create_collection("dropped", schema=table.schema(), **WAITING)
    root.insert("dropped", [table.row(1)], **WAITING)
    root.flush("dropped", **WAITING)
    files = insert_logs(segment.segment_id for segment in segments(root, "dropped"))
    assert files
    root.drop_collection("dropped", **WAITING)
    return files


def move_back(cluster: Moving, tenants: Tenants) -> None:
    catalogue = tenants.catalogue()
    cluster.etcd.kill()
    cluster.start_etcd("new")
    assert cluster.ctl(*EXPORT, "--dry-run")["outcome"] == "checked"
    assert cluster.try_ctl(*EXPORT).returncode == 1, "Milvus' processes still run"
    assert moving.keys("") == set()
    with timed("WRITES WERE AWAY during the rollback"):
        with timed("  stop, until the sessions have ended"):
            cluster.stop()
            eventually("the sessions end", lambda: not cluster.ctl("node", "list")["nodes"])
        with timed("  export"):
            assert_moved(cluster.ctl(*EXPORT))
        cluster.roost.command("down")
        start_and_write(tenants, cluster.start_under_mixcoord)
    assert_all_is_there(tenants)
    assert tenants.catalogue() == catalogue
    assert tenants.root.query("under_roost", "id >= 0", ["id"], **WAITING) == [{"id": 1}]
    newcomer = cluster.client("newcomer:a third password", SHOP)
    assert newcomer.search(table.NAME, [[0, 0]], limit=1, **books.STRONG)[0][0]["id"] == min(tenants.rows)


def live_under_mixcoord(cluster: Moving, tenants: Tenants, garbage: set[str]) -> None:
    with timed("writes, DDL, compactions and garbage collection under Milvus"):
        tenants.add_partition("under_milvus")
        tenants.root.drop_collection("under_roost", **WAITING)
        tenants.write()
        cluster.collect_under_mixcoord(garbage | tenants.compact())
        tenants.load_again()
        tenants.assert_rows()
    assert all(node.running for node in cluster.nodes)


def test_a_cluster_moves_in_and_out(cluster: Moving, tenants: Tenants) -> None:
    catalogue = tenants.catalogue()
    dry = cluster.ctl(*IMPORT, "--dry-run")
    assert (dry["outcome"], dry["moved"]["collections"], dry["unknown"]["lines"]) == ("checked", 2, [])
    refused = cluster.try_ctl(*IMPORT, "--yes")
    assert refused.returncode == 1
    assert "streamingnode" in refused.stdout + refused.stderr
    assert cluster.ctl("import", "milvus", "--status")["phase"] == "none"

    with timed("WRITES WERE AWAY on the way in"):
        with timed("  stop, until the sessions have ended"):
            cluster.stop()
            eventually("the sessions end", lambda: not moving.sessions())
        revision = moving.revision()
        with timed("  import"):
            assert_moved(cluster.ctl(*IMPORT))
        start_and_write(tenants, cluster.start_under_roost)
    assert_the_first_flush_ends(tenants)
    assert_all_is_there(tenants)
    assert tenants.catalogue() == catalogue
    assert cluster.ctl(*IMPORT)["outcome"] == "done_before"
    assert moving.revision() == revision + 1, "only the fence is written"

    live_under_roost(cluster, tenants)
    garbage = drop_a_collection_with_files(tenants)
    move_back(cluster, tenants)
    live_under_mixcoord(cluster, tenants, garbage)


def begin_ddl(call: Callable[[], object]) -> None:
    """Returns when the coordinator has stored the broadcast. The call fails later."""

    def attempt() -> None:
        with suppress(*FAILURES, ValueError):
            call()

    known = moving.keys("streamingcoord-meta/broadcast-task/")
    threading.Thread(target=attempt, daemon=True).start()
    eventually("the broadcast is stored", lambda: moving.keys("streamingcoord-meta/broadcast-task/") - known)


def kill_the_coordinator_at_work(cluster: Moving, tenants: Tenants) -> str:
    """Pauses the nodes that must respond, so that no operation can finish. Returns the bulk import job."""
    tenants.root.create_collection("doomed", schema=table.schema(), **WAITING)
    job = tenants.begin_import()
    eventually("the import has segments", lambda: moving.keys("datacoord-meta/import-task/"))
    cluster.send("datanode", signal.SIGSTOP)
    tenants.root.compact(books.NAME, **WAITING)
    eventually("the compaction is stored", lambda: moving.keys("datacoord-meta/compaction-task/MixCompaction/"))

    root = cluster.client()
    shop = tenants.shop()
    cluster.send("streamingnode", signal.SIGSTOP)
    begin_ddl(lambda: root.create_collection("late", schema=table.schema(), **WAITING))
    begin_ddl(lambda: root.drop_collection("doomed", **WAITING))
    begin_ddl(lambda: shop.create_partition(table.NAME, "late", **WAITING))
    cluster.mixcoord.kill()
    # Closed clients do not retry their calls on a later proxy.
    root.close()
    shop.close()
    cluster.kill()
    return job


def test_the_old_coordinator_was_killed_at_work(cluster: Moving, tenants: Tenants, tmp_path: Path) -> None:
    job = kill_the_coordinator_at_work(cluster, tenants)
    snapshot = str(tmp_path / "killed.db")
    moving.etcdctl("snapshot", "save", snapshot)
    report = cluster.ctl("import", "milvus", "--snapshot", snapshot, "--yes")
    assert_moved(report)
    unfinished = "".join(report["unfinished"]["lines"]).lower().replace(" ", "")
    for work in ("createcollection", "dropcollection", "createpartition", "compaction", job):
        assert work in unfinished

    start_and_write(tenants, cluster.start_under_roost)
    tenants.wait_until_loaded()
    tenants.finish_import(job)
    assert_all_is_there(tenants)
    assert sorted(tenants.root.list_collections(**WAITING)) == [books.NAME, "late"]
    tenants.root.insert("late", [table.row(1)], **WAITING)
    tenants.root.flush("late", **WAITING)
    assert tenants.root.get_collection_stats("late", **WAITING)["row_count"] == 1
    tenants.partitions.append("late")
    tenants.write()
    tenants.assert_rows()

    live_under_roost(cluster, tenants)
    move_back(cluster, tenants)
    live_under_mixcoord(cluster, tenants, set())


def change_without_nodes(cluster: Moving) -> None:
    """Leaves five collections, each with one message that is not in any WAL yet."""
    root = cluster.client()
    for name in ("dropped", "parted", "unparted", "widened"):
        root.create_collection(name, schema=table.schema(), num_shards=2, **WAITING)
        root.create_partition(name, "old", **WAITING)
        root.insert(name, [table.row(0)], partition_name="old", **WAITING)
        root.flush(name, **WAITING)
    cluster.stop()
    eventually("the sessions end", lambda: not cluster.ctl("node", "list")["nodes"])
    root.create_collection("created", schema=table.schema(), num_shards=2, **WAITING)
    root.drop_collection("dropped", **WAITING)
    root.create_partition("parted", "new", **WAITING)
    root.drop_partition("unparted", "old", **WAITING)
    root.add_collection_field("widened", "added", DataType.INT64, nullable=True, **WAITING)


def rows_after_one_more(root: MilvusClient, name: str, partition: str = "", **fields: object) -> int:
    # Creating a partition waits until the collection's pending broadcast has ended.
    root.create_partition(name, "later", **WAITING)
    root.insert(name, [table.row(1) | fields], partition_name=partition, **WAITING)
    root.flush(name, **WAITING)
    return int(root.get_collection_stats(name, **WAITING)["row_count"])


def test_milvus_delivers_the_messages_that_roost_still_owed(cluster: Moving) -> None:
    cluster.stop()
    eventually("the sessions end", lambda: not moving.sessions())
    assert_moved(cluster.ctl(*IMPORT))
    cluster.start_under_roost()
    change_without_nodes(cluster)
    cluster.etcd.kill()
    cluster.start_etcd("new")
    assert_moved(cluster.ctl(*EXPORT))
    assert len(moving.keys("streamingcoord-meta/broadcast-task/")) == 5
    cluster.roost.command("down")
    cluster.start_under_mixcoord()

    root = cluster.client()
    root.create_collection("dropped", schema=table.schema(), **WAITING)
    assert rows_after_one_more(root, "dropped") == 1
    assert rows_after_one_more(root, "created") == 1
    assert rows_after_one_more(root, "parted", "new") == 2
    assert rows_after_one_more(root, "unparted") == 1
    assert rows_after_one_more(root, "widened", added=1) == 2
    eventually("both shards drop the collection", lambda: cluster.consumed("drop collection") >= 2)
    eventually("both shards drop the partition", lambda: cluster.consumed("drop partition") >= 2)
    assert all(node.running for node in (cluster.mixcoord, *cluster.nodes))
