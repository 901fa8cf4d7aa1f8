"""Moves the benchmark's cluster onto Roost with `roostctl migrate`, and measures the outage at the cut."""

import json
import os
import subprocess
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from outage import Outage
from processes import PATIENCE_SECONDS, eventually


class LiveMove:
    def __init__(self, roostctl: list[str], secret: str) -> None:
        """`roostctl` is the program with its endpoints."""
        self._roostctl = roostctl
        self._secret = secret

    def start(self, old_etcd: str) -> None:
        self._migrate("start", "--etcd", old_etcd)

    def measure_cut(self, outage: Outage) -> dict[str, object]:
        eventually("nothing blocks the cut", lambda: not self._migrate("status")["blockers"])
        cuts: list[Future[Any]] = []
        with ThreadPoolExecutor(1) as operator:
            pauses = outage.measure(lambda: cuts.append(operator.submit(self._migrate, "cutover")))
            assert cuts[0].done(), "the cut has not ended while the pauses were measured"
        assert cuts[0].result()["stage"] == "done"
        return pauses

    def _migrate(self, *arguments: str) -> Any:
        done = subprocess.run(
            [*self._roostctl, "--yes", "-o", "json", "migrate", *arguments],
            env=os.environ | {"ROOST_CLUSTER_SECRET": self._secret},
            stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE_SECONDS,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)
