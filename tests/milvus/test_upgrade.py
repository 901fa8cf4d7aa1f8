"""All nodes switch from Milvus 2.6 to 3.0 and back, one at a time, under inserts, flushes, searches and DDL."""

import itertools
import json
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import table
import wal
from books import create_index
from deployment import Milvus, UnderRoost, under_roost
from life import WAITING
from processes import eventually
from pymilvus import MilvusClient
from table import INDEXED_ROWS, NAME
from traffic import CALL_SECONDS, FAILURES, Traffic, assert_nothing_is_lost

# Milvus' upgrade order. With two nodes per role, every combination of delegator and worker versions occurs.
ROLES = ("streamingnode", "streamingnode", "querynode", "querynode", "datanode", "proxy")
SHARDS = 2
FIRST_ROWS = SHARDS * INDEXED_ROWS
# Smaller segments get no index.
LEAST_INDEXED_ROWS = 1024


class Calls:
    """Searches and DDL alongside the traffic. Calls may fail while a node is replaced, but no result may be wrong."""

    def __init__(self, client: MilvusClient, traffic: Traffic) -> None:
        self.client = client
        self.traffic = traffic
        self.missed: list[int] = []
        self.successes: dict[str, list[float]] = {"search": [], "DDL": []}
        self.failures: Counter[str] = Counter()
        self._stop = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        work = {"search": self._search, "DDL": self._change}
        threads = [threading.Thread(target=self._repeat, args=pair) for pair in work.items()]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._stop.set()
            for thread in threads:
                thread.join()

    def wait_for_progress(self) -> None:
        """Waits for two of each call, because the first may have begun earlier."""
        due = {kind: len(times) + 2 for kind, times in self.successes.items()}
        eventually("searches and DDL succeed", lambda: all(len(self.successes[kind]) >= due[kind] for kind in due))
        self.traffic.wait_for_progress()

    def summary(self) -> Iterator[str]:
        for kind, times in self.successes.items():
            gap = max(later - earlier for earlier, later in itertools.pairwise(times))
            yield f"{kind}: {len(times)} succeeded, {self.failures[kind]} failed, at most {gap:.1f} s between two"

    def _repeat(self, kind: str, call: Callable[[int], None]) -> None:
        for number in itertools.count():
            if self._stop.wait(0.5):
                return
            try:
                call(number)
                self.successes[kind].append(time.monotonic())
            except FAILURES:
                self.failures[kind] += 1

    def _search(self, number: int) -> None:
        """Each row is the nearest to its own vector."""
        keys = [number % FIRST_ROWS, max(self.traffic.acknowledged.copy())]
        vectors = [table.row(key)["vector"] for key in keys]
        found = self.client.search(NAME, vectors, limit=1, consistency_level="Strong", timeout=CALL_SECONDS)
        self.missed += [key for key, hits in zip(keys, found, strict=True) if [hit["id"] for hit in hits] != [key]]

    def _change(self, number: int) -> None:
        name = f"passing{number}"
        self.client.create_partition(NAME, name, timeout=CALL_SECONDS)
        self.client.alter_collection_properties(NAME, {"round": name}, timeout=CALL_SECONDS)
        self.client.release_partitions(NAME, name, timeout=CALL_SECONDS)
        self.client.drop_partition(NAME, name, timeout=CALL_SECONDS)
        self.client.create_collection(name, schema=table.schema(), timeout=CALL_SECONDS)
        self.client.drop_collection(name, timeout=CALL_SECONDS)


def replace_the_index(cluster: UnderRoost, client: MilvusClient) -> None:
    """The segments are loaded already, so each node must drop one index and load another."""
    old = client.describe_index(NAME, "version", **WAITING)["index_type"]
    new = "BITMAP" if old == "INVERTED" else "INVERTED"
    client.drop_index(NAME, "version", **WAITING)
    create_index(client, NAME, field_name="version", index_type=new)
    collection = table.collection_id(client)

    def is_loaded() -> bool:
        stored = client.list_persistent_segments(NAME, **WAITING)
        large = {segment.segment_id for segment in stored if segment.num_rows >= LEAST_INDEXED_ROWS}
        loaded = [segment for segment in table.loaded_segments(cluster, collection) if segment.ID in large]
        complete = all(table.index_types(segment) == {"FLAT", new} for segment in loaded)
        return complete and len(large) >= SHARDS and {segment.ID for segment in loaded} == large

    eventually(f"the nodes have the index {new} in place of {old}", is_loaded)


def replace_nodes(cluster: UnderRoost, calls: Calls, program: Milvus, version: str, order: list[int]) -> None:
    for number in order:
        started = time.monotonic()
        cluster.replace_node(number, program, cluster.endpoints())
        assert cluster.nodes[number].version() == version
        cluster.wait_for_proxy()
        calls.wait_for_progress()
        replace_the_index(cluster, calls.client)
        assert all(node.running for node in cluster.nodes), f"a process of Milvus ended; see {cluster.home}"
        assert not calls.missed
        print(f"{cluster.nodes[number].home.name} runs {version}: {time.monotonic() - started:.1f} s", flush=True)


def test_all_nodes_go_to_3_and_back(older: Milvus, milvus: Milvus, tmp_path: Path) -> None:
    with under_roost(older, tmp_path, ROLES, ROOST_QUOTA_FLUSH="{enabled: false}") as cluster:
        assert cluster.version() == "2.6", "--upgrade-from takes a Milvus 2.6"
        client = cluster.client()
        table.create(client, shards=SHARDS)
        table.insert(client, range(FIRST_ROWS))
        table.flush_and_sort(client)
        create_index(client, NAME, field_name="version", index_type="INVERTED")
        table.load(client)
        traffic = Traffic(client, FIRST_ROWS)
        traffic.sent.update(range(FIRST_ROWS))
        traffic.acknowledged.update(range(FIRST_ROWS))
        calls = Calls(client, traffic)
        order = list(range(len(ROLES)))
        with traffic.running(), calls.running():
            calls.wait_for_progress()
            replace_nodes(cluster, calls, milvus, "3.0", order)
            replace_nodes(cluster, calls, older, "2.6", order[::-1])
        print(*calls.summary(), f"{len(traffic.acknowledged)} of {len(traffic.sent)} rows acknowledged", sep="\n")
        assert not calls.missed
        assert_nothing_is_lost(client, traffic)
        assert table.count(client) == len(table.versions(client)), "a row is there twice"
        listing = ("ctl", "-o", "json", "broadcast", "list")
        eventually("all broadcasts are delivered", lambda: json.loads(cluster.roost.command(*listing))["pending"] == 0)
        wal.assert_each_broadcast_is_written_once(cluster.capture.calls())
