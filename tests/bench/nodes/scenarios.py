"""What the same nodes achieve under each coordinator. Each scenario returns the metrics of workload/tenants.rs."""

import random
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event, Semaphore
from typing import Any

import grpc
import servers
from deployment import Deployment, Node
from processes import PATIENCE_SECONDS
from protocol import ask
from pymilvus.grpc_gen import common_pb2 as common
from rows import FAILURES, Collection

# Each loader mostly waits for the nodes' periodic tasks.
LOADERS = 32
# Each load reads its WAL's open segment. With more at once, those on the control channel's WAL take minutes on two
# cores, under both coordinators.
LOAD_SLOTS = Semaphore(8)
BUSY_COLLECTIONS = 20
IDLE_SECONDS = 20
# Long enough for balancing, and for the nodes' allocators to return freed memory.
SETTLE_SECONDS = 150
UPSERTED_KEYS = 100_000
UPSERTS_PER_SECOND = 1000


class Tenant(Collection):
    def load(self) -> None:
        with LOAD_SLOTS:
            super().load()


def distribution(node: Node) -> Any:
    return ask(node.query_port, "milvus.proto.query.QueryNode/GetDataDistribution")


def anonymous_mib(node: Node) -> float:
    """Leaves out the pages of the program and of mapped files, which the kernel can take back."""
    status = dict(line.split(":", 1) for line in Path(f"/proc/{node.pid}/status").read_text().splitlines())
    return int(status["RssAnon"].split()[0]) / 1024


def seconds_of(*steps: Callable[[], object]) -> float:
    began = time.monotonic()
    for step in steps:
        step()
    return time.monotonic() - began


def wait_until_searched(collection: Collection) -> None:
    """A short deadline keeps the proxy's growing pauses between retries out of the result."""
    collection.call_seconds = 1.0
    deadline = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < deadline:
        with suppress(*FAILURES):
            return collection.search(0)
        time.sleep(0.1)
    raise TimeoutError("a collection does not answer")


@contextmanager
def in_use(collections: list[Collection]) -> Iterator[None]:
    stop = Event()

    def search() -> None:
        while not stop.wait(1):
            for collection in collections:
                collection.search(0)

    with ThreadPoolExecutor(1) as pool:
        searches = pool.submit(search)
        try:
            yield
        finally:
            stop.set()
        searches.result()


def stored_row_bytes() -> int:
    """Neither side collects garbage this early, so the files that exist are all that were written."""
    return sum(file.size or 0 for file in servers.store().list_objects(servers.BUCKET, "files/insert_log/", True))


class Scenarios:
    def __init__(self, deployment: Deployment, channel: grpc.Channel, is_roost: bool) -> None:
        self._query_nodes = deployment.having("querynode")
        self._serving_nodes = self._query_nodes + deployment.having("streamingnode")
        self._channel = channel
        self._is_roost = is_roost

    def reload(self, count: int) -> list[float]:
        collections = self._load([8] * count, rows=500)
        busy = random.Random(1).sample(collections, BUSY_COLLECTIONS)
        with in_use(busy):
            time.sleep(IDLE_SECONDS)
        for node in self._serving_nodes:
            node.kill()
        for node in self._serving_nodes:
            node.start()
        with ThreadPoolExecutor(BUSY_COLLECTIONS) as pool:
            of_busy = seconds_of(lambda: list(pool.map(wait_until_searched, busy)))
            of_others = seconds_of(lambda: list(pool.map(wait_until_searched, collections)))
        return [of_busy, of_busy + of_others]

    def tenants(self, count: int) -> list[float]:
        empty = sum(map(anonymous_mib, self._serving_nodes))
        collections = self._load([128] * count, rows=10_000)
        with in_use(collections[: count // 20]):
            # Milvus stores the property and ignores it.
            for collection in collections:
                collection.set_property("collection.idle_release.seconds", IDLE_SECONDS)
            time.sleep(SETTLE_SECONDS)
            memory = sum(map(anonymous_mib, self._serving_nodes)) - empty
        return [memory, statistics.median(map(self._time_first_search, collections[-9:]))]

    def balance(self, count: int) -> list[float]:
        collections = self._load(random.Random(1).choices([8, 8, 128, 1024], k=count), rows=2000)
        time.sleep(SETTLE_SECONDS)
        sizes = {info.segmentID: info.num_rows * each.dimensions for each in collections for info in each.segments()}
        held = [sum(sizes[segment.ID] for segment in distribution(node).segments) for node in self._query_nodes]
        return [max(held) / statistics.mean(held)]

    def upserts(self, seconds: int) -> list[float]:
        (collection,) = self._load([128], rows=UPSERTED_KEYS)
        before, choices, began = stored_row_bytes(), random.Random(1), time.monotonic()
        for second in range(1, seconds + 1):
            collection.upsert(tuple(choices.sample(range(UPSERTED_KEYS), UPSERTS_PER_SECOND)), version=second)
            time.sleep(max(0, began + second - time.monotonic()))
        levels = [info.level for info in collection.segments()]
        # Rows that are only in the WAL would make the rewritten bytes look smaller.
        collection.flush()
        assert collection.count() == UPSERTED_KEYS
        # The first rows were stored twice: by their flush, and by its sort.
        written = before / 2 / UPSERTED_KEYS * seconds * UPSERTS_PER_SECOND
        deletes = levels.count(common.L0)
        return [(stored_row_bytes() - before) / written - 1, len(levels) - deletes, deletes]

    def _load(self, dimensions: list[int], rows: int) -> list[Collection]:
        collections: list[Collection] = [
            Tenant(self._channel, f"tenant_{at}", 0.5, each) for at, each in enumerate(dimensions)
        ]
        with ThreadPoolExecutor(LOADERS) as loaders:
            list(loaders.map(lambda collection: collection.live(rows), collections))
        return collections

    def _time_first_search(self, collection: Collection) -> float:
        if self._is_roost:
            return seconds_of(lambda: collection.search(0))
        collection.poll_seconds = 0.01
        collection.release()
        return seconds_of(collection.load, lambda: collection.search(0))
