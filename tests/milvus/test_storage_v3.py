"""Storage V3, TEXT, an added function and milvus-backup on real nodes, under Roost and under Milvus' coordinators."""

import io
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import moving
import pytest
import servers
import table
from articles import ROWS, Articles, add_bm25, body, compact_deletes, data_segments, search_rare, search_rare_if_shown
from backup_tool import BackupTool
from books import STRONG
from deployment import PROXY_URI, ROLES, ROOT, V3_SETTINGS, Deployment, Milvus, UnderRoost, under_mixcoord, under_roost
from life import WAITING
from moving import Moving
from processes import eventually
from pymilvus import DataType, MilvusClient
from table import INDEXED_ROWS, NAME
from test_migration import EXPORT, IMPORT, assert_moved
from test_migration import SETTINGS as MOVING_SETTINGS
from test_milvus_3 import SETTINGS, collect, reload, restore

NO_FLUSH_LIMIT = {"QUOTAANDLIMITS_FLUSHRATE_ENABLED": "false"}
LOCATIONS = {"ROOST_OBJECT_STORAGE_SNAPSHOT_LOCATIONS": f'["s3://{servers.BACKUP_BUCKET}"]'}
Step = Callable[[], None]


@dataclass(frozen=True)
class Backup:
    files: dict[str, bytes]
    keys: set[int]


def with_v3(milvus: Milvus) -> Milvus:
    return replace(milvus, settings=V3_SETTINGS | NO_FLUSH_LIMIT)


def require_3(cluster: Deployment) -> None:
    if cluster.version() == "2.6":
        pytest.skip("Storage V3 needs Milvus 3.0")


@contextmanager
def roost_cluster(milvus: Milvus, home: Path, **settings: str) -> Iterator[UnderRoost]:
    with under_roost(milvus, home, ROLES, False, **LOCATIONS, **settings) as cluster:
        require_3(cluster)
        servers.allow_listings()
        # A client of the proxy outlives any node of Roost.
        cluster.uri = PROXY_URI
        yield cluster


def collect_garbage(cluster: UnderRoost) -> None:
    """Afterwards only live segments have files."""
    client = cluster.client()

    def is_collected() -> bool:
        cluster.roost.command("ctl", "--yes", "gc", "run", "--wait")
        stored = {file.split("/")[4] for file in servers.files("files/insert_log/")} - {"lobs"}
        return stored == {str(segment.segment_id) for segment in data_segments(client)}

    eventually("the garbage is deleted", is_collected)


class Life:
    """Runs steps, times them, and checks the rows after each."""

    def __init__(self, cluster: Deployment, tool: BackupTool, run: Callable[[str, Step], None] | None = None) -> None:
        self.articles = Articles(cluster.client())
        self.tool = tool
        self.run = run or (lambda _name, step: step())
        self.seconds: dict[str, float] = {}
        tool.configure(cluster.uri, servers.BACKUP_BUCKET)

    def step(self, name: str, step: Step) -> None:
        began = time.monotonic()
        self.run(name, step)
        self.seconds[name] = time.monotonic() - began
        print(f"{name}: {self.seconds[name]:.1f} s")
        if name != "restore":
            self.articles.assert_rows()
        self.articles.assert_rows_in_files()

    def until_backup(self) -> Backup:
        articles = self.articles
        for step in (articles.write, articles.delete, articles.compact, articles.add_function):
            self.step(step.__name__, step)
        # The backup has deletes both in manifests and in level 0.
        articles.remove(range(100, ROWS, 1000))
        compact_deletes(articles.client)
        articles.remove(range(200, ROWS, 1000))
        self.step("backup", partial(self.tool.run, "create", "--name", "articles"))
        store = servers.store()
        names = [file.object_name for file in store.list_objects(servers.BACKUP_BUCKET, recursive=True)]
        files = {name: store.get_object(servers.BACKUP_BUCKET, name).read() for name in names}
        for name in names:
            store.remove_object(servers.BACKUP_BUCKET, name)
        articles.client.drop_collection(NAME, **WAITING)
        return Backup(files, articles.keys)

    def restore(self, backup: Backup) -> None:
        for name, content in backup.files.items():
            servers.store().put_object(servers.BACKUP_BUCKET, name, io.BytesIO(content), len(content))
        self.articles.keys, self.articles.has_function = set(backup.keys), True
        self.step("restore", partial(self.tool.run, "restore", "--name", "articles"))
        # A delete finds its row only if the shards have kept their order.
        self.articles.remove(range(1, 50))
        compact_deletes(self.articles.client)
        self.articles.assert_rows_in_files()


def without_leader(cluster: UnderRoost, name: str, step: Step) -> None:
    """Kills the leader as soon as the step has written a file, and collects all garbage after the step."""
    bucket = servers.BACKUP_BUCKET if name == "backup" else servers.BUCKET
    folder = "/_delta/" if name == "delete" else "/_data/"

    def files() -> set[str]:
        prefix = "" if name == "backup" else "files/insert_log/"
        listed = servers.store().list_objects(bucket, prefix, recursive=True)
        return {file.object_name for file in listed if folder in file.object_name}

    before, leader = files(), cluster.roost.leader()
    with ThreadPoolExecutor() as pool:
        running = pool.submit(step)
        eventually("the step writes a file", lambda: running.done() or files() - before)
        was_running = not running.done()
        cluster.roost.kill(leader)
        running.result()
    assert was_running
    cluster.roost.command("up")
    collect_garbage(cluster)


def test_results_and_times_equal_those_of_milvus(milvus: Milvus, backup_tool: BackupTool, tmp_path: Path) -> None:
    """Each side restores the other's backup."""
    with roost_cluster(with_v3(milvus), tmp_path / "first") as first:
        ours = Life(first, backup_tool)
        our_backup = ours.until_backup()
    with under_mixcoord(with_v3(milvus), tmp_path / "milvus", captured=False) as cluster:
        theirs = Life(cluster, backup_tool)
        their_backup = theirs.until_backup()
        theirs.restore(our_backup)
    with roost_cluster(with_v3(milvus), tmp_path / "second", **SETTINGS) as second:
        restored = Life(second, backup_tool)
        restored.restore(their_backup)
        collect_garbage(second)
        restored.articles.assert_rows_in_files()
    seconds = ours.seconds | restored.seconds
    for name, took in seconds.items():
        print(f"{name}: Roost {took:.1f} s, Milvus {theirs.seconds[name]:.1f} s, {took / theirs.seconds[name]:.2f}x")
    assert [name for name, took in seconds.items() if took > 1.5 * theirs.seconds[name] + 1] == []


def test_each_step_outlives_its_leader(milvus: Milvus, backup_tool: BackupTool, tmp_path: Path) -> None:
    with roost_cluster(with_v3(milvus), tmp_path / "first", **SETTINGS) as first:
        backup = Life(first, backup_tool, partial(without_leader, first)).until_backup()
        collect(first, servers.files("files/insert_log/"))
    with roost_cluster(with_v3(milvus), tmp_path / "second", **SETTINGS) as second:
        Life(second, backup_tool, partial(without_leader, second)).restore(backup)


def add_function_behind_its_backfill(cluster: UnderRoost, keys: set[int]) -> None:
    """Searches of the output fail or find all rows, while other calls go on. Adds the keys that it inserts."""
    clients = [cluster.client(), MilvusClient(PROXY_URI, token=ROOT)]
    cluster.roost.command("ctl", "config", "set", "compaction.enabled=false")
    add_bm25(clients[0])
    for client in clients:
        # Without any output, a delegator would return an empty result.
        assert search_rare_if_shown(client) is None
        new = max(keys) + 1
        table.insert(client, [new], title="a rare bird")
        keys.add(new)
        assert search_rare_if_shown(client) is None
        assert client.search(NAME, [[float(new), 0.0]], anns_field="vector", limit=1, **STRONG)[0][0]["id"] == new
        assert "vector" in client.list_indexes(NAME)
        client.load_collection(NAME, **WAITING)
    cluster.roost.command("ctl", "config", "unset", "compaction.enabled")

    def all_find_all() -> bool:
        found = [search_rare_if_shown(client) for client in clients]
        assert all(each in (None, keys) for each in found)
        return None not in found

    eventually("V2 segments get the output too", all_find_all)


def test_a_serving_cluster_turns_v3_on_and_off(milvus: Milvus, tmp_path: Path) -> None:
    upgrades = {"ROOST_COMPACTION_STORAGE_UPGRADE_INTERVAL_MS": "2000"}
    with under_roost(milvus, tmp_path, ROLES, False, **SETTINGS, **upgrades) as cluster:
        require_3(cluster)
        client = cluster.client()
        schema = table.schema()
        schema.add_field("title", DataType.VARCHAR, max_length=100, enable_analyzer=True)
        table.create(client, schema, shards=2)
        table.load(client)
        keys = set(range(INDEXED_ROWS))
        table.insert(client, keys, title="a rare bird")
        table.flush_and_sort(client)
        add_function_behind_its_backfill(cluster, keys)

        def serves_only(version: int) -> bool:
            oldest, new = min(keys), max(keys) + 1
            table.insert(client, [new], title="a rare bird")
            client.delete(NAME, [oldest], **WAITING)
            keys.symmetric_difference_update({oldest, new})
            compact_deletes(client)
            assert set(table.versions(client)) == keys
            return {segment.storage_version for segment in data_segments(client)} == {version}

        cluster.roost.command("ctl", "config", "set", "common.storage.useLoonFFI=true")
        eventually("all segments are V3", partial(serves_only, 3))
        cluster.roost.command("ctl", "config", "set", "common.storage.useLoonFFI=false")
        cluster.roost.command("ctl", "config", "set", "compaction.storage_upgrade=true")
        eventually("all segments are V2", partial(serves_only, 2))
        reload(client)
        assert search_rare(client) == keys


def test_v3_segments_and_a_snapshot_move_in_and_the_segments_move_back(milvus: Milvus, tmp_path: Path) -> None:
    with ExitStack() as stack:
        cluster = Moving(replace(milvus, settings=MOVING_SETTINGS | with_v3(milvus).settings), tmp_path, stack, ROLES)
        cluster.start()
        require_3(cluster)
        servers.allow_listings()
        articles = Articles(cluster.client())
        articles.write()
        articles.delete()
        articles.client.create_snapshot("early", NAME, **WAITING)
        early = set(articles.keys)
        cluster.stop()
        eventually("the sessions end", lambda: not moving.sessions())
        assert_moved(cluster.ctl(*IMPORT))

        cluster.start_under_roost()
        client = articles.client = cluster.client()
        articles.assert_rows_in_files()
        articles.compact()
        cluster.collect_under_roost(set())
        restore(client, "early", "restored")
        client.load_collection("restored", **WAITING)
        found = client.query("restored", "id >= 0", ["body"], **STRONG)
        assert {row["id"] for row in found if row["body"] == body(row["id"])} == early
        client.drop_snapshot("early", NAME, **WAITING)
        articles.remove(range(100, ROWS, 1000))
        compact_deletes(client)

        cluster.etcd.kill()
        cluster.start_etcd("new")
        cluster.stop()
        eventually("the sessions end", lambda: not cluster.ctl("node", "list")["nodes"])
        assert_moved(cluster.ctl(*EXPORT))
        cluster.roost.command("down")
        cluster.start_under_mixcoord()
        articles.client = cluster.client()
        articles.remove(range(200, ROWS, 1000))
        compact_deletes(articles.client)
        articles.assert_rows_in_files()
