"""An installation of Roost's chart."""

import json
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from kube.control_plane import CORE, call
from kube.machine import Machine
from kube.probes import Probe
from kube.services import is_ready
from programs import IMAGE, run, wait_until

NAMES = ["roost-0", "roost-1", "roost-2"]
PATIENCE = 400
# Longer than an election on a busy machine, and shorter than the replacement of a pod.
ELECTION_SECONDS = 5


class Release:
    def __init__(self, chart: Path, machine: Machine) -> None:
        self.chart, self.machine = chart, machine

    def install(self, *options: str) -> None:
        replacing = "--set=config.cluster.replace_after_ms=3s"
        run("helm", "install", "roost", self.chart, IMAGE, replacing, "--wait", *options)

    def upgrade(self, *options: str) -> None:
        run("helm", "upgrade", "roost", self.chart, "--reuse-values", *options)

    def evict(self, name: str) -> None:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        call(f"{CORE}/pods/{name}/eviction", eviction)

    def shell(self, name: str, line: str) -> str:
        return self.machine.pod(name).container.shell(line)

    def ready(self) -> dict[str, str]:
        """Returns the uids of the ready pods by name."""
        pods = call(f"{CORE}/pods?labelSelector=app.kubernetes.io/name=roost")["items"]
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in pods if is_ready(pod)}

    def passes(self, name: str, probe: str) -> bool:
        pod = self.machine.pod(name)
        return pod.runs() and Probe(probe, pod.declared, pod.container).passes()

    def wait_for_ready(self, *names: str) -> None:
        wait_until(f"just {names} are ready", lambda: self.ready().keys() == set(names), PATIENCE)

    def wait_for_successor(self, name: str, uid: str) -> None:
        wait_until(f"{name} is replaced", lambda: self.machine.pod(name).uid != uid, PATIENCE)

    def wait_for_rollout(self, state: str = "done") -> None:
        """Waits until the last log line of each rollout controller contains `state`."""

        def is_reached() -> bool:
            logs = [pod.container.log.read_text() for pod in self.machine.present("roost-rollout") if pod.runs()]
            return bool(logs) and all(state in log.strip().rpartition("\n")[2] for log in logs)

        wait_until(f"the rollout says: {state}", is_reached, PATIENCE)

    @contextmanager
    def keeping_the_majority(self) -> Iterator[None]:
        """Two nodes must run at all times, and confirm reads except during an election."""
        ended = threading.Event()

        def watch() -> None:
            served = time.monotonic()
            while not ended.wait(0.25):
                running = [name for name in NAMES if self.machine.pod(name).runs()]
                assert len(running) >= 2, f"only {running} ran at {time.ctime()}"
                if sum(self.passes(name, "readiness") for name in running) >= 2:
                    served = time.monotonic()
                assert time.monotonic() < served + ELECTION_SECONDS, f"no majority served at {time.ctime()}"

        with ThreadPoolExecutor() as threads:
            watching = threads.submit(watch)
            try:
                yield
            finally:
                ended.set()
                watching.result()


def shared_folder(folder: Path, destination: str) -> list[str]:
    """Returns the options that mount a new folder in all pods."""
    folder.mkdir()
    folder.chmod(0o777)
    volumes = json.dumps([{"name": "shared", "hostPath": {"path": str(folder)}}])
    mounts = json.dumps([{"name": "shared", "mountPath": destination}])
    return [f"--set-json=extraVolumes={volumes}", f"--set-json=extraVolumeMounts={mounts}"]
