"""One rich life of a collection, step by step. Real and simulated nodes go through the same steps."""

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
PERIODIC = (*POLLS, "SetRates", "SyncDistribution")
READER = ("reader", "a password")
WAITING = {"timeout": PATIENCE_SECONDS}


@dataclass(frozen=True)
class Step:
    name: str
    seconds: float
    result: object


class Life(ABC):
    rows: int
    # How long nothing may happen before the background work of a step counts as done.
    quiet_seconds: float

    def __init__(self, client: MilvusClient) -> None:
        self.client = client
        self.steps: list[Step] = []
        self.keys: set[int] = set()
        self._kinds: list[str] = []
        self._settled = 0

    @abstractmethod
    def calls(self) -> list[Call]:
        """Returns what the nodes were sent so far."""

    @abstractmethod
    def insert(self, name: str, keys: range, row: Callable[[int], books.Row]) -> None: ...

    @abstractmethod
    def delete(self, keys: range) -> None: ...

    @abstractmethod
    def read(self, when: str) -> None: ...

    def step(self, name: str, work: Callable[[], object]) -> object:
        started = time.monotonic()
        result = work()
        self.steps.append(Step(name, time.monotonic() - started, result))
        print(f"{name}: {self.steps[-1].seconds:.2f} s", flush=True)
        return result

    def settle(self, *awaited: str) -> None:
        """Waits for the requests that follow a step in the background, so that the next one starts alike everywhere."""
        for kind in awaited:
            self._await(kind)
        count = -1
        while count != len(self._orders()):
            count = len(self._orders())
            time.sleep(self.quiet_seconds)
        self._settled = len(self._kinds)

    def _await(self, kind: str) -> None:
        eventually(f"a request {kind}", lambda: any(kind in sent for sent in self._orders()))

    def _orders(self) -> list[str]:
        """Returns the kinds of requests since the last step has settled."""
        for call in self.calls()[len(self._kinds) :]:
            self._kinds.append("" if call.method.endswith(PERIODIC) else decode(call).kind)
        return [kind for kind in self._kinds[self._settled :] if kind]

    def live(self) -> None:
        self.step("create a user", self.create_user)
        self.step("create", self.create)
        self.fill()
        self.step("index", self.index)
        self.settle()
        self.step("load", self.load)
        self.settle()
        self.read("")
        self.step("replace an index", self.replace_index)
        self.settle("node DropIndex", "LoadSegments Index")
        self.read(" with the new index")
        self.step("add fields", self.add_fields)
        self.settle("LoadSegments Stats")
        self.change_rows()
        self.step("compact deletes", lambda: self.compact(is_l0=True))
        self.settle("Level0DeleteCompaction")
        self.step("compact", self.compact)
        self.settle("MixCompaction", "ReleaseSegments")
        self.read(" after the compaction")
        self.step("drop", self.drop)
        self.settle("UnsubDmChannel")

    def fill(self) -> None:
        self.insert("insert", range(self.rows), books.book)
        self.keys.update(range(self.rows))
        self.step("flush", self.flush)
        self.settle("SortCompaction", "JsonKeyIndexJob")

    def change_rows(self) -> None:
        """The new segments are large enough for indexes. They still grow when the collection is loaded again."""
        newer = range(self.rows, self.rows + 6000)
        self.insert("insert with the new fields", newer, books.newer_book)
        self.keys.update(newer)
        deleted = range(0, self.rows, 100)
        self.delete(deleted)
        self.keys.difference_update(deleted)
        self.step("release", lambda: self.client.release_collection(NAME, **WAITING))
        self.settle("UnsubDmChannel")
        self.step("load again", self.load)
        self.read(" after the changes")
        self.step("flush again", self.flush)
        self.settle("SortCompaction", "CreateTask Index cover", "LoadSegments Full")

    def create_user(self) -> object:
        user, password = READER
        self.client.create_user(user, password, **WAITING)
        self.client.create_role("readers", **WAITING)
        self.client.grant_privilege_v2("readers", "CollectionReadOnly", NAME, "default", **WAITING)
        self.client.grant_role(user, "readers", **WAITING)
        return list(self.client.describe_user(user, **WAITING)["roles"])

    def create(self) -> object:
        self.client.create_collection(NAME, schema=books.schema(), num_shards=2, num_partitions=2, **WAITING)
        return self.fields()

    def fields(self) -> object:
        return self.client.describe_collection(NAME, **WAITING)["fields"]

    def flush(self) -> None:
        self.client.flush(NAME, **WAITING)

    def index(self) -> object:
        for index in books.INDEXES:
            create_index(self.client, NAME, **index)
        return self.indexes()

    def indexes(self) -> object:
        names = sorted(self.client.list_indexes(NAME, **WAITING))
        return [self.client.describe_index(NAME, name, **WAITING) for name in names]

    def load(self) -> object:
        self.client.load_collection(NAME, **WAITING)
        return self.client.get_load_state(NAME, **WAITING)

    def replace_index(self) -> object:
        self.client.drop_index(NAME, "year", **WAITING)
        create_index(self.client, NAME, field_name="year", index_type="BITMAP")
        return self.indexes()

    def add_fields(self) -> object:
        self.client.add_collection_field(NAME, "notes", DataType.JSON, nullable=True, **WAITING)
        cover = {"dim": books.DIMENSION, "nullable": True}
        self.client.add_collection_field(NAME, "cover", DataType.FLOAT_VECTOR, **cover, **WAITING)
        create_index(self.client, NAME, field_name="cover", index_type="AUTOINDEX", metric_type="L2")
        return self.fields()

    def compact(self, is_l0: bool = False) -> None:
        compact(self.client, NAME, is_l0=is_l0)

    def drop(self) -> object:
        self.client.drop_collection(NAME, **WAITING)
        return self.client.list_collections(**WAITING)


def compact(client: MilvusClient, collection: str, **kind: bool) -> None:
    job = client.compact(collection, **kind, **WAITING)
    eventually("the compaction ends", lambda: client.get_compaction_state(job, **WAITING) == "Completed")
