"""Snapshots of collections: through pymilvus, and through roostctl."""

import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest
from local_cluster import NODES, LocalCluster
from pymilvus import DataType, MilvusClient, MilvusException
from pymilvus.grpc_gen import milvus_pb2
from pymilvus.grpc_gen.milvus_pb2_grpc import MilvusServiceStub
from waiting import wait_for

# Enough rows for index files in both shards.
ROWS = 2400


def failure(call: Callable[..., object], *arguments: object, **options: object) -> tuple[int, str]:
    with pytest.raises(MilvusException) as raised:
        call(*arguments, **options)
    return raised.value.code, raised.value.message


def create_books(client: MilvusClient, name: str) -> None:
    """Creates a collection with two shards, an index, a text-match field and a JSON field."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("title", DataType.VARCHAR, max_length=20, enable_analyzer=True, enable_match=True)
    schema.add_field("notes", DataType.JSON)
    client.create_collection(name, schema=schema, num_shards=2, consistency_level="Strong")
    indexes = client.prepare_index_params()
    indexes.add_index("vector", index_type="HNSW", metric_type="L2")
    client.create_index(name, indexes, sync=False)


@pytest.fixture
def books(client: MilvusClient, name: str) -> Iterator[str]:
    """An empty collection. Its copy is dropped with it."""
    create_books(client, name)
    yield name
    client.drop_collection(name)
    client.drop_collection(f"{name}_copy")


def book(key: int) -> dict[str, object]:
    return {"id": key, "vector": [key, 1], "title": "a book", "notes": {"key": key}}


def insert(client: MilvusClient, books: str, keys: range, partition: str = "") -> None:
    client.insert(books, [book(key) for key in keys], partition_name=partition)


def keys_of(client: MilvusClient, books: str, *partitions: str) -> list[int]:
    client.load_collection(books)
    return sorted(row["id"] for row in client.query(books, "id >= 0", partition_names=list(partitions)))


def ended(client: MilvusClient, job: int) -> Any:
    def state() -> Any:
        found = client.get_restore_snapshot_state(job)
        return found.state in ("RestoreSnapshotCompleted", "RestoreSnapshotFailed") and found

    return wait_for(state, "the restore ends")


def settled(ctl: Callable[..., Any], books: str) -> None:
    wait_for(lambda: not ctl("task", "list", "--collection", books)["tasks"], "no task is left")


def files_of(storage: Path, folder: str, collection_id: int) -> list[Path]:
    return [file for file in (storage / folder).rglob("*") if file.is_file() and str(collection_id) in file.parts]


def test_a_restore_has_the_rows_partitions_and_indexes_of_its_snapshot(client, ctl, books, storage):
    client.create_partition(books, "rare")
    insert(client, books, range(ROWS))
    insert(client, books, range(ROWS, ROWS + 10), "rare")
    client.delete(books, ids=[0, 1])
    client.flush(books)
    settled(ctl, books)
    client.create_snapshot(snapshot_name="before", collection_name=books, description="all books")
    client.delete(books, ids=list(range(100)))
    client.drop_partition(books, "rare")
    client.drop_index(books, "vector")
    client.truncate_collection(books)

    described = client.describe_snapshot(snapshot_name="before", collection_name=books)
    assert (described.description, described.partition_names) == ("all books", ["_default", "rare"])
    assert client.list_snapshots(collection_name=books) == ["before"]
    wait_for(lambda: ctl("storage", "list", "--match", books)["total"]["snapshot_bytes"], "storage counts the files")

    copy = f"{books}_copy"
    job = ended(client, client.restore_snapshot("before", books, copy))
    assert (job.state, job.progress, job.collection_name) == ("RestoreSnapshotCompleted", 100, copy)
    assert [one.job_id for one in client.list_restore_snapshot_jobs(collection_name=copy)] == [job.job_id]
    # Indexes and statistics are copied, so nothing is built.
    assert not ctl("task", "list", "--collection", copy)["tasks"]
    assert client.describe_index(copy, "vector")["indexed_rows"] >= ROWS
    assert files_of(storage, "text_log", job.job_id) and files_of(storage, "json_stats", job.job_id)
    assert keys_of(client, copy) == list(range(2, ROWS + 10))
    assert keys_of(client, copy, "rare") == list(range(ROWS, ROWS + 10))
    # A delete reaches the shard of its row.
    client.delete(copy, ids=list(range(ROWS)))
    assert keys_of(client, copy) == list(range(ROWS, ROWS + 10))
    assert ctl("doctor")["findings"] == []


def restored_keys(client: MilvusClient, books: str, snapshot: str) -> list[int]:
    copy = f"{books}_copy"
    assert ended(client, client.restore_snapshot(snapshot, books, copy)).state == "RestoreSnapshotCompleted"
    keys = keys_of(client, copy)
    # A query returns a key once, but counts each of its rows.
    assert client.query(copy, "", ["count(*)"])[0]["count(*)"] == len(keys)
    client.drop_collection(copy)
    return keys


def test_a_snapshot_has_the_writes_that_were_not_flushed(client: MilvusClient, books: str) -> None:
    insert(client, books, range(100))
    client.flush(books)
    client.delete(books, ids=list(range(30)))
    insert(client, books, range(100, 110))
    client.create_snapshot(snapshot_name="s", collection_name=books)
    insert(client, books, range(110, 120))
    assert restored_keys(client, books, "s") == list(range(30, 110))


def test_a_snapshot_amid_upserts_has_each_key_once(client: MilvusClient, books: str) -> None:
    insert(client, books, range(600))
    done = threading.Event()

    def upsert() -> None:
        # So many rows fill a node's buffer, and are saved before their deletes.
        while not done.is_set():
            client.upsert(books, [book(key) for key in range(100, 600)])

    with ThreadPoolExecutor() as pool:
        upserts = pool.submit(upsert)
        try:
            list(pool.map(lambda name: client.create_snapshot(name, books), ["a", "b"]))
        finally:
            done.set()
        upserts.result()
    for name in ("a", "b"):
        assert restored_keys(client, books, name) == list(range(600))


def test_a_failed_restore_frees_the_name_and_the_snapshot(client, ctl, books, storage):
    insert(client, books, range(10))
    client.flush(books)
    settled(ctl, books)
    client.create_snapshot(snapshot_name="damaged", collection_name=books)
    for file in files_of(storage, "stats_log", client.describe_collection(books)["collection_id"]):
        file.unlink()
    job = ended(client, client.restore_snapshot("damaged", books, f"{books}_copy"))
    assert job.state == "RestoreSnapshotFailed" and "stats_log" in job.reason
    assert not client.has_collection(f"{books}_copy")
    client.drop_snapshot(snapshot_name="damaged", collection_name=books)
    assert client.list_snapshots(collection_name=books) == []


def test_a_pin_keeps_its_snapshot_until_it_ends(client, ctl, books):
    named = {"snapshot_name": "kept", "collection_name": books}
    client.create_snapshot(**named)
    lasting = client.pin_snapshot_data(**named)
    client.pin_snapshot_data(**named, ttl_seconds=1)
    assert failure(client.drop_snapshot, **named)[0] == 2601
    wait_for(lambda: len(ctl("collection-snapshot", "show", books, "kept")["pins"]) == 1, "a pin expires")

    collection = str(client.describe_collection(books)["collection_id"])
    client.drop_collection(books)
    assert ctl("collection-snapshot", "show", collection, "kept")["state"] == "orphaned"
    job = ctl("collection-snapshot", "restore", collection, "kept", "--as", f"{books}_copy")["job"]
    assert ended(client, int(job)).state == "RestoreSnapshotCompleted"
    client.unpin_snapshot_data(lasting)
    assert ctl("collection-snapshot", "list", "--collection", collection)["snapshots"] == []


def test_protected_segments_are_not_merged(client, ctl, books):
    insert(client, books, range(10))
    client.flush(books)
    settled(ctl, books)
    ctl("collection-snapshot", "create", books, "fixed", "--protect", "600")
    assert ctl("compaction", "run", books)["parts"] == 0
    ctl("collection-snapshot", "drop", books, "fixed")
    assert ctl("compaction", "run", books)["parts"] > 0


def test_wrong_calls_get_the_errors_of_milvus(client, books):
    client.create_snapshot(snapshot_name="s", collection_name=books)
    client.drop_snapshot(snapshot_name="missing", collection_name=books)

    def named(name: str, **more: object) -> dict[str, object]:
        return {"snapshot_name": name, "collection_name": books, **more}

    client.create_alias(books, f"{books}_alias")
    create = client.create_snapshot
    for found, code, text in [
        (failure(create, **named("s")), 1100, "snapshot name s already exists in collection"),
        (failure(create, **named("1s")), 1100, "the first character of snapshot name must be an underscore or letter"),
        (failure(create, **named("t", compaction_protection_seconds=604801)), 1100, "must not exceed 604800"),
        (failure(create, snapshot_name="t", collection_name="missing"), 100, "collection not found"),
        (failure(client.describe_snapshot, **named("t")), 2600, "snapshot not found[snapshot=t]"),
        (failure(client.pin_snapshot_data, **named("s", ttl_seconds=2592001)), 1100, "exceeds maximum of 2592000"),
        (failure(client.restore_snapshot, "t", books, f"{books}_copy"), 2600, "snapshot not found"),
        (failure(client.restore_snapshot, "s", books, books), 1100, "duplicate collection"),
        (failure(client.restore_snapshot, "s", books, f"{books}_alias"), 1601, "alias and collection name conflict"),
        (failure(client.get_restore_snapshot_state, 7), 2101, "restore job not found: jobID=7"),
    ]:
        assert found[0] == code and text in found[1], found
    client.drop_alias(f"{books}_alias")


def test_no_location_outside_the_own_store_is_allowed_by_default(client, public, books, tmp_path):
    client.create_snapshot(snapshot_name="s", collection_name=books)
    stub, uri = MilvusServiceStub(public), f"{tmp_path}/snapshots/1/metadata/2.json"
    export = milvus_pb2.ExportSnapshotRequest(name="s", collection_name=books, target_s3_path=str(tmp_path))
    restore = milvus_pb2.RestoreExternalSnapshotRequest(target_collection_name="copy", snapshot_metadata_uri=uri)
    for status in (stub.ExportSnapshot(export).status, stub.RestoreExternalSnapshot(restore).status):
        assert status.code == 1100
        assert f"add {tmp_path}," in status.reason and "object_storage.snapshot_locations" in status.reason


def restore_external(stub: MilvusServiceStub, uri: str, name: str) -> Any:
    request = milvus_pb2.RestoreExternalSnapshotRequest(target_collection_name=name, snapshot_metadata_uri=uri)
    return stub.RestoreExternalSnapshot(request)


def test_only_the_described_location_restores_a_snapshot(client, public, books):
    insert(client, books, range(10))
    client.flush(books)
    client.create_snapshot(snapshot_name="s", collection_name=books)
    stub = MilvusServiceStub(public)
    uri = stub.DescribeSnapshot(milvus_pb2.DescribeSnapshotRequest(name="s", collection_name=books)).s3_location
    secret = Path(uri).parents[3].name
    for guess in (uri.replace(secret, "0" * len(secret)), uri.replace(f"roost_snapshots/{secret}/", "")):
        assert restore_external(stub, guess, f"{books}_copy").status.code == 1100
    assert ended(client, restore_external(stub, uri, f"{books}_copy").job_id).state == "RestoreSnapshotCompleted"
    assert keys_of(client, f"{books}_copy") == list(range(10))


def test_an_export_to_a_relative_path_is_restored_unless_a_file_is_cut_short(client, public, books):
    insert(client, books, range(10))
    client.flush(books)
    client.create_snapshot(snapshot_name="s", collection_name=books)
    stub = MilvusServiceStub(public)
    export = stub.ExportSnapshot(milvus_pb2.ExportSnapshotRequest(name="s", collection_name=books, target_s3_path="b"))
    assert export.status.code == 0, export.status.reason
    request = milvus_pb2.GetExportSnapshotStateRequest(job_id=export.job_id)
    uri = wait_for(lambda: stub.GetExportSnapshotState(request).info.snapshot_metadata_uri, "the export ends")
    assert ended(client, restore_external(stub, uri, f"{books}_copy").job_id).state == "RestoreSnapshotCompleted"
    assert keys_of(client, f"{books}_copy") == list(range(10))

    rows = next(file for file in (Path(uri).parents[3] / "files/insert_log").rglob("*") if file.is_file())
    rows.write_bytes(rows.read_bytes()[:-1])
    job = ended(client, restore_external(stub, uri, f"{books}_short").job_id)
    assert job.state == "RestoreSnapshotFailed" and "when it was exported" in job.reason


@pytest.fixture
def eager(tmp_path: Path) -> Iterator[LocalCluster]:
    """A cluster whose garbage collection has no grace periods, and which may export to `bundles`."""
    tolerances = {f"ROOST_OBJECT_STORAGE_GC_{kind}_TOLERANCE_MS": "0" for kind in ("DROP", "MISSING")}
    locations = {"ROOST_OBJECT_STORAGE_SNAPSHOT_LOCATIONS": json.dumps([str(tmp_path / "bundles")])}
    with LocalCluster(tmp_path, **tolerances, **locations).running(wipe=False) as cluster:
        cluster.simulate("3.0.0")
        yield cluster


@pytest.mark.long
def test_old_rows_return_after_their_files_were_garbage_and_the_leader_died(eager):
    def ctl(*arguments: str) -> Any:
        return json.loads(eager.command("ctl", "--yes", "-o", "json", *arguments))

    def files() -> set[Path]:
        ctl("gc", "run", "--wait")
        found = (eager.home / "storage").rglob("*")
        return {file for file in found if file.is_file() and "roost_clusters" not in file.parts}

    leader = eager.leader()
    client = eager.client(next(node for node in NODES if node != leader))
    create_books(client, "books")
    insert(client, "books", range(ROWS))
    client.flush("books")
    settled(ctl, "books")
    inserts = eager.home / "storage/insert_log"
    wait_for(lambda: files() and len(ctl("segment", "list")["segments"]) == 2, "the unsorted segments are collected")
    old = files()
    assert any(inserts in file.parents for file in old)
    client.create_snapshot(snapshot_name="before", collection_name="books")

    client.drop_index("books", "vector")
    assert ctl("compaction", "run", "books")["parts"] > 0
    settled(ctl, "books")
    client.truncate_collection("books")
    wait_for(lambda: files() == old, "only the snapshot's files are left")

    # In a local store the restore needs no data node.
    eager.command("sim", "switch", "5", "pause")
    job = client.restore_snapshot("before", "books", "copy")
    client.drop_collection("books")
    eager.kill(leader)
    eager.command("sim", "switch", "5", "run")
    assert ended(client, job).state == "RestoreSnapshotCompleted"
    assert keys_of(client, "copy") == list(range(ROWS))
    wait_for(lambda: files().isdisjoint(old), "the snapshot's files have gone with it")
    assert ctl("doctor")["findings"] == []


@pytest.mark.long
@pytest.mark.parametrize("is_v3", [False, True], ids=["v2", "v3"])
def test_a_moved_bundle_returns_the_rows_of_a_dropped_collection(eager, tmp_path, is_v3):
    def ctl(*arguments: str) -> Any:
        return json.loads(eager.command("ctl", "--yes", "-o", "json", *arguments) or "null")

    ctl("config", "set", f"tasks.storage_v3={json.dumps(is_v3)}")
    leader = eager.leader()
    node = next(node for node in NODES if node != leader)
    client = eager.client(node)
    create_books(client, "books")
    insert(client, "books", range(ROWS))
    client.delete("books", ids=[0, 1])
    client.flush("books")
    settled(ctl, "books")
    client.create_snapshot(snapshot_name="s", collection_name="books")
    assert ended(client, client.restore_snapshot("s", "books", "near")).state == "RestoreSnapshotCompleted"

    job = ctl("collection-snapshot", "export", "books", "s", "--to", str(tmp_path / "bundles"))["job"]
    eager.kill(leader)
    client.drop_collection("books")
    wait_for(lambda: ctl("collection-snapshot", "jobs")["exports"][0]["ended_ms"], "the export ends")
    with grpc.insecure_channel(eager.uri(node).removeprefix("http://")) as channel:
        request = milvus_pb2.GetExportSnapshotStateRequest(job_id=int(job))
        info = MilvusServiceStub(channel).GetExportSnapshotState(request).info
    assert (info.state, info.copied_files) == (milvus_pb2.ExportSnapshotCompleted, info.total_files), info.reason

    bundle = Path(info.snapshot_metadata_uri).parents[3].rename(tmp_path / "bundles/moved")
    assert bool(list(bundle.rglob("manifest-*.avro"))) == is_v3
    (metadata,) = bundle.glob("snapshots/*/metadata/*.json")

    def restore(name: str) -> Any:
        return ended(client, int(ctl("collection-snapshot", "restore-bundle", str(metadata), "--as", name)["job"]))

    assert restore("far").state == "RestoreSnapshotCompleted"
    ctl("gc", "run", "--wait")
    assert keys_of(client, "near") == keys_of(client, "far") == list(range(2, ROWS))
    # A delete reaches the shard of its row.
    client.delete("far", ids=list(range(100)))
    assert keys_of(client, "far") == list(range(100, ROWS))

    sound = metadata.read_text()
    content = json.loads(sound)
    title = next(field for field in content["collection"]["schema"]["fields"] if field["name"] == "title")
    title["type_params"].append({"key": "analyzer_params", "value": json.dumps({"tokenizer": "unknown"})})
    metadata.write_text(json.dumps(content))
    refused = eager.run("ctl", "collection-snapshot", "restore-bundle", str(metadata), "--as", "unreadable")
    assert "validate analyzer failed" in refused.stderr and not client.has_collection("unreadable"), refused
    metadata.write_text(sound)

    next(file for file in (bundle / "files/insert_log").rglob("*") if file.is_file()).unlink()
    assert restore("damaged").state == "RestoreSnapshotFailed" and not client.has_collection("damaged")
    assert ctl("doctor")["findings"] == []
