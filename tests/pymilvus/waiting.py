"""Waits for a condition, where a test might otherwise sleep."""

import time
from collections.abc import Callable


def wait_for[T](find: Callable[[], T | None], what: str | Callable[[], object] = "timed out", seconds: float = 90) -> T:
    """Returns the first true result of `find`. `what` explains a failure."""
    deadline = time.monotonic() + seconds
    while not (found := find()):
        assert time.monotonic() < deadline, what if isinstance(what, str) else what()
        time.sleep(0.1)
    return found
