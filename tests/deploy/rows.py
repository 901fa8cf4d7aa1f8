"""A client that inserts, deletes and searches, and remembers what was acknowledged."""

import itertools
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import grpc
from programs import Failed, wait_until
from pymilvus import MilvusClient, MilvusException

NAME = "rows"
BATCH = 5
# Much longer than a failover, and shorter than any injected fault.
PAUSE_SECONDS_MAX = 45
CALL = {"timeout": 60}
STRONG = {"consistency_level": "Strong", **CALL}


@contextmanager
def as_failed() -> Iterator[None]:
    try:
        yield
    except (MilvusException, grpc.RpcError) as error:
        raise Failed(str(error)) from error


class Rows:
    def __init__(self, client: MilvusClient) -> None:
        self.client = client
        # A failed call may have taken effect.
        self._certain: set[int] = set()
        self._possible: set[int] = set()
        self._batches = itertools.count(0, BATCH)
        client.create_collection(NAME, dimension=2, metric_type="L2", enable_dynamic_field=False, timeout=300)

    @as_failed()
    def change(self) -> None:
        first = next(self._batches)
        keys = range(first, first + BATCH)
        self._possible.update(keys)
        self.client.insert(NAME, [{"id": key, "vector": [key, 0]} for key in keys], **CALL)
        self._certain.update(keys[1:])
        self.client.delete(NAME, ids=[first], **CALL)
        self._possible.remove(first)
        [[nearest]] = self.client.search(NAME, [[first + 0.25, 0]], limit=1, **STRONG)
        assert nearest["id"] == first + 1

    def flush(self) -> None:
        self.client.flush(NAME, timeout=300)

    def check(self) -> None:
        """Errors are allowed while nodes are loading, but wrong results are not."""

        @as_failed()
        def is_served() -> bool:
            found = {row["id"] for row in self.client.query(NAME, "id >= 0", ["id"], **STRONG)}
            assert self._certain <= found <= self._possible
            return True

        wait_until("the rows are served", is_served, 300)

    @contextmanager
    def changing(self, during: str) -> Iterator[None]:
        ended = threading.Event()
        successes, failures = [time.monotonic()], []

        def work() -> None:
            while not ended.wait(1):
                try:
                    self.change()
                    successes.append(time.monotonic())
                except Failed as failure:
                    failures.append(failure)

        with ThreadPoolExecutor() as threads:
            working = threads.submit(work)
            try:
                yield
                end = time.monotonic()
                wait_until("writes go on", lambda: successes[-1] > end or working.done(), 300)
            finally:
                ended.set()
                working.result()
        self.flush()
        self.check()
        pause = max(later - earlier for earlier, later in itertools.pairwise(successes))
        print(f"{during}: {len(successes) - 1} rounds, at most {pause:.1f} s apart; failed: {failures}")
        assert pause < PAUSE_SECONDS_MAX
