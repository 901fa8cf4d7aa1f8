"""The runner's side of fork_server.py."""

import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from suite.cases import Case, Function
from suite.verdicts import Result


class SuiteError(Exception):
    """The suite cannot be run."""


@dataclass(frozen=True)
class Forks:
    address: tuple[str, int]
    functions: list[Function]

    def run(self, batch: list[Case], options: dict[str, object], seconds: float) -> Generator[Result]:
        """Yields the results in order. A case that takes over `seconds`, or ends its process, is the last."""
        with socket.create_connection(self.address, seconds) as connection, connection.makefile("rw") as peer:
            cases = [(case.function, case.number) for case in batch]
            print(json.dumps({"cases": cases, "options": options}), file=peer, flush=True)
            group = int(peer.readline())
            began = time.monotonic()
            try:
                for _ in batch:
                    began = time.monotonic()
                    yield Result(**json.loads(peer.readline()))
            except TimeoutError:
                yield Result("failed", seconds, f"no result within {seconds:.0f} s")
            except json.JSONDecodeError:
                yield Result("failed", time.monotonic() - began, "the case ended its process")
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(group, signal.SIGKILL)


@contextmanager
def collected(python: Path, suite: Path, paths: list[str], home: Path) -> Iterator[Forks]:
    """`paths` are relative to `suite`. What the cases write goes to `home`."""
    home.mkdir(parents=True, exist_ok=True)
    log = home / "pytest.log"
    # A fixed hash seed keeps the order of parameters from sets stable, and with it the case numbers.
    own = {"HOME": str(home), "TMPDIR": str(home), "CI_LOG_PATH": str(home), "PYTHONHASHSEED": "0"}
    environment = own | {"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true", "OPENBLAS_NUM_THREADS": "1"}
    # Forks would share the files into which pytest captures descriptors.
    arguments = ["-p", "no:cacheprovider", "--capture=sys", "--tb=short", "--rootdir", str(suite)]
    # With the options of its pytest.ini, pytest finds the suite's conftest.py only in the current folder.
    arguments += ["--override-ini", "addopts="]
    with socket.create_server(("127.0.0.1", 0)) as listener, log.open("w") as output:
        address = listener.getsockname()
        program = [str(python), "-BP", str(Path(__file__).with_name("fork_server.py")), str(listener.fileno())]
        command = [*program, *arguments, *(str(suite / path) for path in paths)]
        first = socket.create_connection(address)
        server = subprocess.Popen(
            command, cwd=home, env=environment, pass_fds=[listener.fileno()],
            stdin=subprocess.DEVNULL, stdout=output, stderr=output,
        )
    try:
        yield Forks(address, functions_from(first, log))
    finally:
        server.kill()
        server.wait()


def functions_from(connection: socket.socket, log: Path) -> list[Function]:
    with connection, connection.makefile() as peer:
        try:
            return [Function(**function) for function in json.loads(peer.readline())]
        except (ConnectionError, json.JSONDecodeError):
            raise SuiteError(f"pytest could not collect the suite; see {log}") from None
