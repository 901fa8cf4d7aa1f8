"""Starts and ends the processes of a test, and waits for conditions."""

import os
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

from waiting import wait_for

# Generous, because the engine may be unoptimised and the machine busy.
PATIENCE_SECONDS = 300.0


def eventually(what: str, holds: Callable[[], object], seconds: float = PATIENCE_SECONDS) -> None:
    wait_for(holds, f"not within {seconds:.0f} s: {what}", seconds)


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def answers(port: int, path: str, host: str = "127.0.0.1") -> bool:
    try:
        with closing(HTTPConnection(host, port, timeout=5)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status == 200
    except OSError:
        return False


class Process:
    """A server with its own folder, which also holds its log. It sees none of the user's environment."""

    def __init__(
        self, home: Path, command: Sequence[str | Path], environment: dict[str, str], ready: Callable[[], bool]
    ) -> None:
        self.home = home
        self.log = home / "log"
        self._command = command
        self._environment = {"PATH": os.environ["PATH"], "HOME": str(home), "TMPDIR": str(home)} | environment
        self._ready = ready
        home.mkdir(parents=True, exist_ok=True)
        self.start()

    def start(self) -> None:
        with self.log.open("a") as log:
            self._child = subprocess.Popen(
                self._command, cwd=self.home, env=self._environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    @property
    def pid(self) -> int:
        return self._child.pid

    @property
    def running(self) -> bool:
        return self._child.poll() is None

    def wait_until_ready(self) -> None:
        eventually(f"{self.home.name} is ready; see {self.log}", lambda: not self.running or self._ready())
        assert self.running, f"{self.home.name} ended; the end of {self.log}:\n{self.log.read_text()[-3000:]}"

    def wait_until_ended(self) -> None:
        self._child.wait(PATIENCE_SECONDS)

    def stop(self) -> None:
        """Stops the process gracefully, so that it can hand over its work."""
        self._child.terminate()
        self.wait_until_ended()

    def stop_within(self, seconds: float) -> None:
        """As `docker stop` does."""
        self._child.terminate()
        with suppress(subprocess.TimeoutExpired):
            self._child.wait(seconds)
        self.kill()

    @contextmanager
    def paused(self) -> Iterator[None]:
        self._child.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._child.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        self._child.kill()
        self._child.wait()
