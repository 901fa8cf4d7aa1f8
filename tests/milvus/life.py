"""The full lifecycle of a collection, step by step. Real and simulated nodes go through the same steps."""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass

import books
from books import NAME, create_index
from calls import Call
from decoding import decode
from processes import PATIENCE_SECONDS, eventually
from pymilvus import DataType, MilvusClient

# Coordinators send these all the time.
POLLS = ("GetDataDistribution", "GetMetrics", "GetProxyMetrics", "GetComponentStates", "CollectStatus", "QuerySlot")
PERIODIC = (*POLLS, "SetRates", "ShowConfigurations", "SyncDistribution")
CHANNELS = 16
SHARDS = 2
PARTITIONS = 2
# Segments per flush.
SEGMENTS = SHARDS * PARTITIONS
READER = ("reader", "a password")
WAITING = {"timeout": PATIENCE_SECONDS}


@dataclass(frozen=True)
class Step:
    name: str
    seconds: float
    result: object


class Steps(ABC):
    """Takes steps, and waits for the requests that they cause."""

    # How long nothing may happen before the background work of a step counts as done.
    quiet_seconds: float

    def __init__(self, client: MilvusClient) -> None:
        self.client = client
        self.steps: list[Step] = []
        self._kinds: list[str | None] = []

    @abstractmethod
    def calls(self) -> list[Call]:
        """Returns what the nodes were sent so far."""

    def step(self, name: str, work: Callable[[], object]) -> object:
        started = time.monotonic()
        result = work()
        self.steps.append(Step(name, time.monotonic() - started, result))
        print(f"{name}: {self.steps[-1].seconds:.2f} s", flush=True)
        return result

    def settle(self, awaited: dict[str, int] | None = None) -> None:
        """Waits for a step's background work, so that the next step starts from the same state on every cluster.

        `awaited` maps a substring of a request kind to the total number of such requests expected so far.
        """
        for kind, count in (awaited or {}).items():
            self._await(kind, count)
        sent = -1
        while sent != self.count(""):
            sent = self.count("")
            time.sleep(self.quiet_seconds)

    def _await(self, kind: str, count: int) -> None:
        eventually(f"{count} requests {kind}", lambda: self.count(kind) >= count)

    def count(self, kind: str) -> int:
        for call in self.calls()[len(self._kinds) :]:
            self._kinds.append(None if call.method.endswith(PERIODIC) else decode(call).kind)
        return sum(sent is not None and kind in sent for sent in self._kinds)


class Life(Steps):
    rows: int
    newer_rows: int
    adds_cover_first = False
    version = "2.6"  # of the nodes

    def __init__(self, client: MilvusClient) -> None:
        super().__init__(client)
        self.keys: set[int] = set()

    @abstractmethod
    def insert(self, name: str, keys: range, row: Callable[[int], books.Row]) -> None: ...

    @abstractmethod
    def delete(self, keys: range) -> None: ...

    @abstractmethod
    def read(self, when: str) -> None: ...

    def live(self) -> None:
        self.settle({"Assign": CHANNELS})
        self.step("create a user", self.create_user)
        self.step("create", self.create)
        self.fill()
        self.step("index", self.index)
        self.settle()
        self.step("load", self.load)
        self.settle()
        self.read("")
        self.replace_index()
        self.read(" with the new index")
        self.step("add fields", self.add_fields)
        self.settle({"TextIndexJob": SEGMENTS})
        self.change_rows()
        self.step("compact deletes", lambda: self.compact(is_l0=True))
        eventually("all deletes are compacted", lambda: "L0" not in self.levels())
        self.settle({"Level0DeleteCompaction": SHARDS})
        self.step("compact", self.compact)
        self.settle({"MixCompaction": SEGMENTS, "Index cover": 2 * SEGMENTS, "ReleaseSegments": 3 * SEGMENTS})
        self.read(" after the compaction")
        self.step("drop", self.drop)
        self.settle({"UnsubDmChannel": 2 * SHARDS, "Produce DropCollection": SHARDS})

    def fill(self) -> None:
        self.insert("insert", range(self.rows), books.book)
        self.keys.update(range(self.rows))
        self.step("flush", self.flush)
        self.settle({"SortCompaction": SEGMENTS, "JsonKeyIndexJob": SEGMENTS})

    def replace_index(self) -> None:
        self.step("drop an index", lambda: self.client.drop_index(NAME, "year", **WAITING))
        # If the new index is built first, Milvus 2.6.20 tries to load it for ever, and never drops the old index.
        dropped = {"node DropIndex": SEGMENTS}
        loaded = {"LoadSegments Index": SEGMENTS}
        if self.version != "2.6":
            # Both changes reopen the segments.
            dropped = {"LoadSegments Reopen": SEGMENTS}
            loaded = {"LoadSegments Reopen": 2 * SEGMENTS}
        self.settle(dropped)
        self.step("build its successor", self.index_again)
        self.settle(loaded)

    def change_rows(self) -> None:
        """The new segments are large enough for indexes. They still grow when the collection is loaded again."""
        newer = range(self.rows, self.rows + self.newer_rows)
        self.insert("insert with the new fields", newer, books.newer_book)
        self.keys.update(newer)
        deleted = range(0, self.rows, 99)
        self.delete(deleted)
        self.keys.difference_update(deleted)
        self.step("release", lambda: self.client.release_collection(NAME, **WAITING))
        self.settle({"UnsubDmChannel": SHARDS})
        self.step("load again", self.load)
        self.read(" after the changes")
        self.step("flush again", self.flush)
        self.settle({"Index cover": SEGMENTS, "JsonKeyIndexJob": 2 * SEGMENTS, "LoadSegments Full": 3 * SEGMENTS})
        # A compaction leaves out segments whose indexes are not ready.
        eventually("all rows are indexed", lambda: not any(index["pending_index_rows"] for index in self.indexes()))

    def create_user(self) -> object:
        user, password = READER
        self.client.create_user(user, password, **WAITING)
        self.client.create_role("readers", **WAITING)
        self.client.grant_privilege_v2("readers", "CollectionReadOnly", NAME, "default", **WAITING)
        self.client.grant_role(user, "readers", **WAITING)
        return list(self.client.describe_user(user, **WAITING)["roles"])

    def create(self) -> object:
        layout = {"num_shards": SHARDS, "num_partitions": PARTITIONS}
        self.client.create_collection(NAME, schema=books.schema(), **layout, **WAITING)
        if self.adds_cover_first:
            self.add_cover()
        return self.fields()

    def fields(self) -> object:
        return self.client.describe_collection(NAME, **WAITING)["fields"]

    def flush(self) -> None:
        self.client.flush(NAME, **WAITING)

    def index(self) -> object:
        for index in books.INDEXES:
            create_index(self.client, NAME, **index)
        return self.indexes()

    def indexes(self) -> list[books.Row]:
        names = sorted(self.client.list_indexes(NAME, **WAITING))
        return [self.client.describe_index(NAME, name, **WAITING) for name in names]

    def levels(self) -> set[str]:
        return {segment.level_name for segment in self.client.list_persistent_segments(NAME, **WAITING)}

    def load(self) -> object:
        self.client.load_collection(NAME, **WAITING)
        return self.client.get_load_state(NAME, **WAITING)

    def index_again(self) -> object:
        create_index(self.client, NAME, field_name="year", index_type="BITMAP")
        return self.indexes()

    def add_fields(self) -> object:
        review = {"max_length": 100, "enable_analyzer": True, "enable_match": True, "nullable": True}
        self.client.add_collection_field(NAME, "review", DataType.VARCHAR, **review, **WAITING)
        if not self.adds_cover_first:
            self.add_cover()
        return self.fields()

    def add_cover(self) -> None:
        cover = {"dim": books.DIMENSION, "nullable": True}
        self.client.add_collection_field(NAME, "cover", DataType.FLOAT_VECTOR, **cover, **WAITING)
        create_index(self.client, NAME, field_name="cover", index_type="AUTOINDEX", metric_type="L2")

    def compact(self, is_l0: bool = False) -> None:
        compact(self.client, NAME, is_l0=is_l0)

    def drop(self) -> object:
        self.client.drop_collection(NAME, **WAITING)
        return self.client.list_collections(**WAITING)


def compact(client: MilvusClient, collection: str, **kind: bool) -> None:
    job = client.compact(collection, **kind, **WAITING)
    eventually("the compaction ends", lambda: client.get_compaction_state(job, **WAITING) == "Completed")
