"""Inserts, flushes and counts that continue during an outage, and the check that no acknowledged row is lost."""

import itertools
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import grpc
import table
from life import WAITING
from processes import eventually
from pymilvus import MilvusClient, MilvusException
from table import NAME

BATCH = 10
CALL_SECONDS = 30
FAILURES = (MilvusException, grpc.RpcError)


class Traffic:
    """One thread inserts and another flushes. Their calls may fail during an outage."""

    def __init__(self, client: MilvusClient, first_key: int = 0) -> None:
        self.client = client
        self._first_key = first_key
        self.sent: set[int] = set()
        self.acknowledged: set[int] = set()
        self.flushes = 0
        self._stop = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        threads = [threading.Thread(target=work) for work in (self._insert, self._flush)]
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
        rows = len(self.acknowledged) + 2 * BATCH
        flushes = self.flushes + 2
        eventually("inserts succeed", lambda: len(self.acknowledged) >= rows)
        eventually("flushes succeed", lambda: self.flushes >= flushes)

    def _insert(self) -> None:
        for start in itertools.count(self._first_key, BATCH):
            if self._stop.wait(0.1):
                return
            keys = range(start, start + BATCH)
            self.sent.update(keys)
            with suppress(*FAILURES):
                self.client.insert(NAME, [table.row(key) for key in keys], timeout=CALL_SECONDS)
                self.acknowledged.update(keys)

    def _flush(self) -> None:
        while not self._stop.wait(1):
            with suppress(*FAILURES):
                self.client.flush(NAME, timeout=CALL_SECONDS)
                self.flushes += 1


class Counts:
    """Runs strongly consistent counts alongside the traffic. Each follows an insert and must see all acked rows."""

    def __init__(self, traffic: Traffic, other_rows: int = 0) -> None:
        self.times: list[float] = []
        self.hidden_rows = 0
        self._traffic = traffic
        self._other_rows = other_rows
        self._stop = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        thread = threading.Thread(target=self._count)
        thread.start()
        try:
            yield
        finally:
            self._stop.set()
            thread.join()

    def wait_for(self, rounds: int) -> None:
        wanted = len(self.times) + rounds
        eventually("inserts and counts succeed", lambda: len(self.times) >= wanted)

    def longest_pause(self) -> float:
        return max(later - earlier for earlier, later in itertools.pairwise(self.times))

    def _count(self) -> None:
        counted = 0
        while not self._stop.wait(0.02):
            if (acknowledged := len(self._traffic.acknowledged)) == counted:
                continue
            with suppress(*FAILURES):
                rows = self._traffic.client.query(
                    NAME, output_fields=["count(*)"], consistency_level="Strong", timeout=CALL_SECONDS
                )
                self.hidden_rows = max(self.hidden_rows, self._other_rows + acknowledged - rows[0]["count(*)"])
                self.times.append(time.monotonic())
                counted = acknowledged


def once_served[Answer](read: Callable[[], Answer]) -> Answer:
    """Returns the first result. Errors are allowed while a node is replaced, but incomplete results are not."""
    answers: list[Answer] = []

    def is_served() -> bool:
        with suppress(*FAILURES):
            answers.append(read())
        return bool(answers)

    eventually("the collection is served", is_served)
    return answers[0]


def keys_once_served(client: MilvusClient) -> set[int]:
    return set(once_served(lambda: table.versions(client)))


def assert_nothing_is_lost(client: MilvusClient, traffic: Traffic) -> None:
    found = keys_once_served(client)
    assert traffic.acknowledged <= found <= traffic.sent
    # Sorting needs a data node, and the reload reads all rows from files.
    table.flush_and_sort(client)
    client.release_collection(NAME, **WAITING)
    client.load_collection(NAME, **WAITING)
    assert found <= set(table.versions(client)) <= traffic.sent
