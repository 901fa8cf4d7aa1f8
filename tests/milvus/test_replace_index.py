"""An index is replaced under searches of which none fails, while leaders are killed and garbage is collected."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import books
import pytest
import servers
import table
from deployment import PROXY_URI, ROLES, ROOT, Milvus, UnderRoost, under_roost
from life import WAITING
from processes import eventually
from pymilvus import MilvusClient, MilvusException
from table import INDEXED_ROWS, NAME
from traffic import CALL_SECONDS, FAILURES, Traffic

SEGMENTS = 12
ROWS = SEGMENTS * INDEXED_ROWS
SUCCESSOR = "vector:replacement"
TO_HNSW = ("--type", "HNSW", "--param", "M=16", "--param", "efConstruction=100")
# They suit each index of these tests, and make its results exact.
SEARCH_PARAMS = {"metric_type": "L2", "params": {"nprobe": 4, "ef": 256}}


class Searches:
    """Each search must find one row of every segment. They go to the proxy, which outlives Roost's leaders."""

    def __init__(self) -> None:
        self.done = 0
        self.faults: list[str] = []
        self._client = MilvusClient(PROXY_URI, token=ROOT, **WAITING)
        self._stop = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        thread = threading.Thread(target=self._search)
        thread.start()
        try:
            self.wait_for_more()
            yield
            self.wait_for_more()
        finally:
            self._stop.set()
            thread.join()
        assert self.faults == []

    def wait_for_more(self) -> None:
        wanted = self.done + 5
        eventually("searches go on", lambda: self.done >= wanted)

    def _search(self) -> None:
        while not self._stop.wait(0.02):
            keys = list(range(self.done % INDEXED_ROWS, ROWS, INDEXED_ROWS))
            try:
                hits = self._client.search(
                    NAME,
                    [table.row(key)["vector"] for key in keys],
                    limit=1,
                    search_params=SEARCH_PARAMS,
                    consistency_level="Eventually",
                    timeout=CALL_SECONDS,
                    retry_times=0,
                )
                if (found := [hit["id"] for nearest in hits for hit in nearest]) != keys:
                    self.faults.append(f"found {found} instead of {keys}")
            except FAILURES as error:
                self.faults.append(str(error))
            self.done += 1


@pytest.fixture(scope="module")
def cluster(milvus: Milvus, tmp_path_factory: pytest.TempPathFactory) -> Iterator[UnderRoost]:
    """Milvus 2.6 needs a second query node. Without compactions, the segments stay as they were flushed."""
    home = tmp_path_factory.mktemp("replace_index")
    settings = {
        "ROOST_QUOTA_FLUSH": "{enabled: false}",
        "ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS": "0",
        "ROOST_COMPACTION_AUTOMATIC": "false",
    }
    with under_roost(milvus, home, (*ROLES, "querynode"), False, **settings) as running:
        yield running


@pytest.fixture
def loaded(cluster: UnderRoost, client: MilvusClient) -> Iterator[MilvusClient]:
    """Returns a client of the proxy, and a loaded collection whose segments have an IVF_FLAT index."""
    table.create(client)
    books.create_index(client, NAME, field_name="vector", index_type="IVF_FLAT", metric_type="L2", nlist=4)
    books.create_index(client, NAME, field_name="version", index_type="INVERTED")
    for start in range(0, ROWS, INDEXED_ROWS):
        table.insert(client, range(start, start + INDEXED_ROWS))
        client.flush(NAME, **WAITING)
    eventually("no task is left", lambda: not ctl(cluster, "task", "list")["tasks"])
    client.load_collection(NAME, **WAITING)
    wait_for_types(cluster, table.collection_id(client), {"IVF_FLAT", "INVERTED"})
    proxy = MilvusClient(PROXY_URI, token=ROOT, **WAITING)
    yield proxy
    proxy.close()


def ctl(cluster: UnderRoost, *arguments: str) -> Any:
    return json.loads(cluster.roost.command("ctl", "-o", "json", "--yes", "--timeout", "120", *arguments))


def loaded_types(cluster: UnderRoost, collection: int) -> set[str]:
    return {name for segment in table.loaded_segments(cluster, collection) for name in table.index_types(segment)}


def wait_for_types(cluster: UnderRoost, collection: int, types: set[str]) -> None:
    eventually(f"the nodes have {types}", lambda: loaded_types(cluster, collection) == types)


def vector_builds(cluster: UnderRoost, collection: int) -> set[int]:
    """Returns the ids of the loaded builds of the vector index that have files."""
    indexes = [index for segment in table.loaded_segments(cluster, collection) for index in segment.index_info.values()]
    is_vector = [any(pair.key == "metric_type" for pair in index.index_params) for index in indexes]
    return {index.buildID for index, wanted in zip(indexes, is_vector, strict=True) if wanted and index.index_size}


def collect_garbage(cluster: UnderRoost) -> set[int]:
    """Returns the ids of the builds that still have files."""
    ctl(cluster, "gc", "run", "--wait")
    files = servers.store().list_objects(servers.BUCKET, "files/index_files/", recursive=True)
    return {int(file.object_name.split("/")[2]) for file in files}


def kill_leader(cluster: UnderRoost, leader: int, searches: Searches) -> None:
    cluster.roost.kill(leader)
    searches.wait_for_more()
    cluster.roost.command("up")
    searches.wait_for_more()


def test_no_search_fails_although_the_leader_is_killed_in_each_step(cluster: UnderRoost, loaded: MilvusClient) -> None:
    collection = table.collection_id(loaded)
    old_builds = vector_builds(cluster, collection)
    assert len(old_builds) == SEGMENTS
    searches = Searches()
    traffic = Traffic(loaded, first_key=2 * ROWS)
    (data_node,) = cluster.having("datanode")
    with searches.running(), traffic.running():
        # Without a data node, the replacement stays in its first step.
        data_node.kill()
        assert ctl(cluster, "index", "replace", NAME, "vector", *TO_HNSW)["state"] == "building"
        kill_leader(cluster, cluster.roost.leader(), searches)
        assert old_builds <= collect_garbage(cluster)

        leader = cluster.roost.leader()
        data_node.start()
        eventually("a segment has the new index", lambda: "HNSW" in loaded_types(cluster, collection))
        cluster.roost.kill(leader)
        assert "IVF_FLAT" in loaded_types(cluster, collection), "the leader was killed after the switch"
        cluster.roost.command("up")
        stored = collect_garbage(cluster)
        assert vector_builds(cluster, collection) & old_builds <= stored

        assert ctl(cluster, "index", "replace", NAME, "vector", *TO_HNSW, "--wait")["name"] == "vector"
        assert "IVF_FLAT" not in loaded_types(cluster, collection)
        kill_leader(cluster, cluster.roost.leader(), searches)
        eventually("the old files are deleted", lambda: not old_builds & collect_garbage(cluster))
    print(f"{searches.done} searches")
    assert loaded.describe_index(NAME, "vector", **WAITING)["index_type"] == "HNSW"
    loaded.release_collection(NAME, **WAITING)
    loaded.load_collection(NAME, **WAITING)
    assert table.count(loaded, f"id < {ROWS}") == ROWS
    assert len(traffic.acknowledged) <= table.count(loaded, f"id >= {ROWS}") <= len(traffic.sent)
    ctl(cluster, "doctor")
    cluster.wait_for_proxy()


def test_an_sdk_replaces_and_cancels_through_a_proxy(cluster: UnderRoost, loaded: MilvusClient) -> None:
    def replace(field: str, index_type: str, **params: object) -> None:
        books.create_index(loaded, NAME, field_name=field, index_type=index_type, replace=True, **params)

    def wait_for(field: str, types: set[str]) -> None:
        eventually("the replacement ends", lambda: loaded.describe_index(NAME, f"{field}:replacement") is None)
        wait_for_types(cluster, collection, types)

    collection = table.collection_id(loaded)
    with pytest.raises(MilvusException, match="keeps the metric type"):
        replace("vector", "HNSW", metric_type="IP")
    loaded.delete(NAME, filter=f"id >= {ROWS - 10}", **WAITING)
    table.insert(loaded, range(ROWS - 10, ROWS))
    assert table.count(loaded) == ROWS
    with Searches().running():
        replace("vector", "HNSW", metric_type="L2", M=16, efConstruction=40)
        eventually("a segment has the new index", lambda: "HNSW" in loaded_types(cluster, collection))
        loaded.drop_index(NAME, SUCCESSOR, **WAITING)
        assert loaded.describe_index(NAME, "vector")["index_type"] == "IVF_FLAT", "it was cancelled after the switch"
        wait_for("vector", {"IVF_FLAT", "INVERTED"})

        replace("version", "BITMAP")
        wait_for("version", {"IVF_FLAT", "BITMAP"})
        # FLAT has no files, and a query node needs the raw vectors again.
        for index_type, params in (("FLAT", {}), ("HNSW", {"M": 16, "efConstruction": 40})):
            replace("vector", index_type, metric_type="L2", **params)
            wait_for("vector", {index_type, "BITMAP"})
    assert "replace" not in loaded.describe_index(NAME, "vector")
    assert table.count(loaded) == ROWS
    assert table.count(loaded, "version == 3") == ROWS // 10
