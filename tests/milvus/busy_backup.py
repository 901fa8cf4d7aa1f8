"""Takes a backup during inserts, strongly consistent counts, DDL and undrops, and checks what a restore recovers."""

import itertools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import table
from books import STRONG, create_index
from life import WAITING
from processes import eventually
from pymilvus import MilvusClient
from table import NAME
from traffic import Counts, Traffic, assert_nothing_is_lost, once_served

UNDROPPED = "undropped"
# Enough for indexes in both shards. Their keys are negative, and those of the traffic are not.
OLD_KEYS = range(-2 * table.INDEXED_ROWS, 0)
DELETED_KEYS = OLD_KEYS[:30]


@contextmanager
def changing_partitions(client: MilvusClient) -> Iterator[None]:
    """With two clients, nearly always one creation waits for the other."""
    stop = threading.Event()
    numbers = itertools.count()

    def create() -> None:
        while not stop.is_set():
            client.create_partition(NAME, f"part_{next(numbers)}", **WAITING)

    with ThreadPoolExecutor() as pool:
        creators = [pool.submit(create) for _ in range(2)]
        try:
            eventually("partitions are created", lambda: len(client.list_partitions(NAME, **WAITING)) > 2)
            yield
        finally:
            stop.set()
        for creator in creators:
            creator.result()


class BusyBackup:
    def __init__(self, client: MilvusClient, ctl: Callable[..., Any]) -> None:
        self._ctl = ctl
        self._traffic = Traffic(client)
        table.create(client, shards=2)
        table.insert(client, OLD_KEYS)
        table.flush_and_sort(client)
        create_index(client, NAME, field_name="version", index_type="INVERTED")
        table.load(client)
        client.create_collection(UNDROPPED, schema=table.schema(), **WAITING)
        create_index(client, UNDROPPED, field_name="vector", index_type="FLAT", metric_type="L2")
        client.insert(UNDROPPED, [table.row(0)], **WAITING)
        client.flush(UNDROPPED, **WAITING)
        client.drop_collection(UNDROPPED, **WAITING)
        self._wait_for_broadcasts()

    def take(self, wait_for_new_wal_segments: Callable[[], None]) -> None:
        client = self._traffic.client
        with self._under_traffic(self._traffic, len(OLD_KEYS)):
            with changing_partitions(client):
                self._ctl("backup", "now")
                self._ctl("collection", "undrop", UNDROPPED)
            wait_for_new_wal_segments()
        client.delete(NAME, list(DELETED_KEYS), **WAITING)

    def assert_restored(self, client: MilvusClient) -> None:
        old_rows = len(OLD_KEYS) - len(DELETED_KEYS)
        assert once_served(lambda: table.count(client, "id < 0 and version >= 0")) == old_rows
        traffic = Traffic(client, first_key=max(self._traffic.sent) + 1)
        traffic.sent |= self._traffic.sent
        traffic.acknowledged |= self._traffic.acknowledged
        with self._under_traffic(traffic, old_rows):
            self._assert_undrop_takes_rows(client)
        assert_nothing_is_lost(client, traffic)
        assert table.count(client) == old_rows + len(table.versions(client))

    def _assert_undrop_takes_rows(self, client: MilvusClient) -> None:
        def all_are_assigned() -> bool:
            return all(channel["state"] == "assigned" for channel in self._ctl("channel", "list")["channels"])

        eventually("the WALs are replayed", all_are_assigned)
        self._wait_for_broadcasts()
        self._ctl("collection", "undrop", UNDROPPED)
        client.insert(UNDROPPED, [table.row(1)], **WAITING)
        client.flush(UNDROPPED, **WAITING)
        client.load_collection(UNDROPPED, **WAITING)
        assert [row["id"] for row in client.query(UNDROPPED, "id >= 0", ["id"], **STRONG)] == [0, 1]

    def _wait_for_broadcasts(self) -> None:
        eventually("all changes are delivered", lambda: self._ctl("broadcast", "list")["pending"] == 0)

    @staticmethod
    @contextmanager
    def _under_traffic(traffic: Traffic, other_rows: int) -> Iterator[None]:
        counts = Counts(traffic, other_rows)
        with traffic.running(), counts.running():
            counts.wait_for(3)
            yield
            counts.wait_for(3)
        assert counts.hidden_rows == 0
