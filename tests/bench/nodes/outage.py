"""One client inserts and one counts, while a process fails. Measures their longest pauses, and checks the rows."""

import itertools
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from processes import eventually
from rows import FAILURES, Collection

BATCH = 10
BETWEEN_CALLS_SECONDS = 0.05
# A call that waits for a hung process ends only with its timeout.
CALL_SECONDS = 3.0
# A stall may not begin until the failed process' session expires, after 15 s.
WATCHED_SECONDS = 25.0
GIVEN_UP_SECONDS = 120.0
# An outage is over after this many consecutive successful calls by a client.
ANSWERS_IN_A_ROW = 10


class Caller(threading.Thread):
    """Makes one call after the other."""

    def __init__(self, call: Callable[[], None]) -> None:
        super().__init__(daemon=True)
        self._call = call
        self._answered: list[float] = []
        self._in_a_row = 0
        self._ended = threading.Event()

    def run(self) -> None:
        while not self._ended.wait(BETWEEN_CALLS_SECONDS):
            try:
                self._call()
            except FAILURES:
                self._in_a_row = 0
            else:
                self._answered.append(time.monotonic())
                self._in_a_row += 1

    def is_served(self) -> bool:
        assert self.is_alive(), "a client failed"
        return self._in_a_row >= ANSWERS_IN_A_ROW and time.monotonic() - self._answered[-1] < CALL_SECONDS

    def end(self, fault: float) -> float:
        """Returns the longest time without a response since the fault, including a stall that is still ongoing."""
        self._ended.set()
        self.join()
        later = [moment for moment in self._answered if moment > fault]
        return max(after - before for before, after in itertools.pairwise([fault, *later, time.monotonic()]))


class Outage:
    def __init__(self, collection: Collection, rows: int) -> None:
        """The collection is loaded, and has the keys below `rows`."""
        self._collection = collection
        self._next_key = rows
        self._acknowledged = set(range(rows))
        self._short_counts = 0

    def measure(self, fail: Callable[[], None], has_ended: Callable[[], bool] = lambda: True) -> dict[str, object]:
        """`has_ended` tells whether the cause of the pauses is over."""
        self._collection.call_seconds = CALL_SECONDS
        callers = {"writes": Caller(self._insert), "counts": Caller(self._count)}

        def are_served() -> bool:
            return all(caller.is_served() for caller in callers.values())

        for caller in callers.values():
            caller.start()
        eventually("inserts and counts succeed", are_served)
        fail()
        fault = time.monotonic()
        time.sleep(WATCHED_SECONDS)
        while not (over := has_ended() and are_served()) and time.monotonic() < fault + GIVEN_UP_SECONDS:
            time.sleep(0.1)
        pauses = {name: caller.end(fault) for name, caller in callers.items()}
        return pauses | {"short_counts": self._short_counts, "rows": self._check_rows() if over else None}

    def _insert(self) -> None:
        # No key is sent twice, so a duplicate arose in the cluster. A proxy's retry of an append can cause one.
        keys = range(self._next_key, self._next_key + BATCH)
        self._next_key += BATCH
        self._collection.insert(keys)
        self._acknowledged.update(keys)

    def _count(self) -> None:
        least = len(self._acknowledged)
        if self._collection.count() < least:
            self._short_counts += 1

    def _check_rows(self) -> dict[str, int]:
        checked: dict[str, int] = {}

        def is_checked() -> bool:
            with suppress(*FAILURES):
                count = self._collection.count()
                keys = self._collection.keys()
                # An insert that timed out may still arrive.
                if self._collection.count() == count:
                    checked.update(duplicate=count - len(keys), lost=len(self._acknowledged - keys))
            return bool(checked)

        eventually("the rows are read", is_checked)
        return checked
