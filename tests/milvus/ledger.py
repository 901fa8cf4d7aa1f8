"""Inserts, deletes, flushes, searches and queries that run all the time. Each answer is checked against a ledger."""

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

import table
from processes import eventually
from pymilvus import MilvusClient
from table import NAME
from traffic import CALL_SECONDS, FAILURES, keys_once_served

BATCH = 5
STRONG = {"consistency_level": "Strong", "timeout": CALL_SECONDS}


@dataclass(frozen=True)
class Answer:
    kind: str
    seconds: float
    error: str | None


class Ledger:
    """One thread makes each kind of call. The last key of a batch is never deleted, so a search must find it."""

    def __init__(self, client: MilvusClient, rows: int) -> None:
        """The collection is loaded, and has the keys below `rows`, which is a multiple of BATCH."""
        self._client = client
        self._next_key = rows
        self._inserted = set(range(rows))
        self._maybe_deleted: set[int] = set()
        self._deleted: set[int] = set()
        self._answers: list[Answer] = []
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._callers: list[Future[None]] = []
        self._intervals = {self._insert: 0.2, self._delete: 0.2, self._search: 0.5, self._query: 1, self._flush: 8}

    @contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(len(self._intervals)) as pool:
            self._callers = [pool.submit(self._repeat, *each) for each in self._intervals.items()]
            try:
                self.wait_for_progress()
                yield
            finally:
                self._stop.set()
        self._raise_wrong_answers()

    @contextmanager
    def step(self, what: str, may_fail: bool = False) -> Iterator[None]:
        """Prints the slowest call of each kind. No call may fail, unless `may_fail`."""
        first, began = len(self._answers), time.monotonic()
        yield
        seconds = time.monotonic() - began
        self.wait_for_progress()
        answers = self._answers[first:]
        slowest = {each.kind: round(each.seconds, 2) for each in sorted(answers, key=lambda each: each.seconds)}
        errors = [f"{answer.kind}: {answer.error}" for answer in answers if answer.error]
        print(f"{what}: {seconds:.1f} s; {len(errors)} of {len(answers)} calls failed; slowest: {slowest}", flush=True)
        assert may_fail or not errors, errors
        if errors:
            print(f"  the last: {errors[-1]}", flush=True)

    def wait_for_progress(self) -> None:
        """Waits for two successes of each kind, because the first call may have begun earlier."""
        first = len(self._answers)

        def has_progressed() -> bool:
            self._raise_wrong_answers()
            successes = Counter(answer.kind for answer in self._answers[first:] if not answer.error)
            return len(successes) == len(self._intervals) and min(successes.values()) >= 2

        eventually("all kinds of calls succeed", has_progressed)

    def assert_rows(self, client: MilvusClient) -> None:
        self._check(lambda: keys_once_served(client))

    def _raise_wrong_answers(self) -> None:
        for caller in self._callers:
            if caller.done():
                caller.result()

    def _repeat(self, call: Callable[[], None], interval: float) -> None:
        while not self._stop.wait(interval):
            began, error = time.monotonic(), None
            try:
                call()
            except FAILURES as failure:
                error = f"{time.strftime('%T')} {failure}"
            self._answers.append(Answer(call.__name__.lstrip("_"), time.monotonic() - began, error))

    def _insert(self) -> None:
        keys = range(self._next_key, self._next_key + BATCH)
        self._next_key += BATCH
        self._client.insert(NAME, [table.row(key) for key in keys], timeout=CALL_SECONDS)
        with self._lock:
            self._inserted.update(keys)

    def _delete(self) -> None:
        """Deletes the newest row, which is in a growing segment, and one that is probably flushed."""
        with self._lock:
            left = [key for key in self._inserted - self._deleted if key % BATCH != BATCH - 1]
            keys = [max(left), random.choice(left)]
            self._maybe_deleted.update(keys)
        self._client.delete(NAME, keys, timeout=CALL_SECONDS)
        with self._lock:
            self._deleted.update(keys)

    def _flush(self) -> None:
        self._client.flush(NAME, timeout=CALL_SECONDS)

    def _search(self) -> None:
        with self._lock:
            newest = max(self._inserted)
        [hits] = self._client.search(NAME, [table.row(newest)["vector"]], limit=1, **STRONG)
        assert [hit["id"] for hit in hits] == [newest], f"at {time.strftime('%T')} a search misses the row {newest}"

    def _query(self) -> None:
        self._check(lambda: {row["id"] for row in self._client.query(NAME, "id >= 0", ["id"], **STRONG)})

    def _check(self, read: Callable[[], set[int]]) -> None:
        with self._lock:
            inserted, deleted = set(self._inserted), set(self._deleted)
        found = read()
        with self._lock:
            lost = inserted - self._maybe_deleted - found
        assert not lost, f"at {time.strftime('%T')} acknowledged rows are missing: {sorted(lost)}"
        assert not found & deleted, f"at {time.strftime('%T')} deleted rows are back: {sorted(found & deleted)}"
