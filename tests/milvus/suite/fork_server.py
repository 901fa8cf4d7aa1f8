"""Collects a suite once, and then runs each batch of its cases in a fork. This program runs in the suite's own Python.

Usage: fork_server.py SOCKET PYTEST_ARGUMENT...

SOCKET is an inherited, listening socket. A message is a line of JSON. The first connection is told the functions of the
suite. Each later one sends a batch, and is told the id of its process and then one result for each case.
"""

import gc
import inspect
import json
import os
import signal
import socket
import sys
import traceback
from collections import defaultdict
from typing import Any, TextIO

import pytest

REASON_CHARACTERS = 4000


def send(peer: TextIO, message: object) -> None:
    print(json.dumps(message), file=peer, flush=True)


def described(name: str, cases: list[pytest.Function]) -> dict[str, object]:
    first = cases[0]
    return {
        "name": name,
        "labels": [case.name.removeprefix(case.originalname) for case in cases],
        "tags": [str(tag) for mark in first.iter_markers("tags") for tag in mark.args],
        "fixtures": first.fixturenames,
        "source": inspect.getsource(first.function),
    }


def result_of(reports: list[pytest.TestReport]) -> dict[str, object]:
    # The first case of a batch also prepares its class, so only the calls can be compared.
    seconds = sum(report.duration for report in reports if report.when == "call")
    for report in reports:
        if report.failed:
            return {"outcome": "failed", "seconds": seconds, "reason": report.longreprtext[-REASON_CHARACTERS:]}
    skipped = any(report.skipped for report in reports)
    return {"outcome": "skipped" if skipped else "passed", "seconds": seconds, "reason": ""}


class ForkServer:
    """A plug-in of pytest."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._functions: dict[str, list[pytest.Function]] = defaultdict(list)
        self._reports: list[pytest.TestReport] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports.append(report)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("some files could not be collected")
        for item in session.items:
            assert isinstance(item, pytest.Function), item
            self._functions[item.nodeid.partition("[")[0]].append(item)
        with self._accept() as peer:
            send(peer, [described(name, cases) for name, cases in self._functions.items()])
        # Otherwise each fork's garbage collector would touch, and so copy, all parameters.
        gc.freeze()
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        while True:
            with self._accept() as peer:
                if os.fork() == 0:
                    self._serve(session.config, peer)

    def _accept(self) -> TextIO:
        with self._listener.accept()[0] as connection:
            return connection.makefile("rw")

    def _serve(self, config: pytest.Config, peer: TextIO) -> None:
        try:
            become_independent()
            batch = json.loads(peer.readline())
            send(peer, os.getpid())
            self._run(config, batch, peer)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)

    def _run(self, config: pytest.Config, batch: dict[str, Any], peer: TextIO) -> None:
        vars(config.option).update(batch["options"])
        cases = [self._functions[function][number] for function, number in batch["cases"]]
        for case, following in zip(cases, [*cases[1:], None], strict=True):
            self._reports.clear()
            config.hook.pytest_runtest_protocol(item=case, nextitem=following)
            send(peer, result_of(self._reports))


def become_independent() -> None:
    # The runner kills the whole process group, including any process that a case has started.
    os.setpgid(0, 0)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    # Python seeds its own generator after a fork, but not that of numpy. Forks would choose the same names.
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()


if __name__ == "__main__":
    sys.exit(pytest.main(sys.argv[2:], plugins=[ForkServer(socket.socket(fileno=int(sys.argv[1])))]))
