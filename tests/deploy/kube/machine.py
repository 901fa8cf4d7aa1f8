"""Runs every pod of the `default` namespace under runc."""

import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from containers import GATEWAY, GATEWAY_6
from programs import run

from kube.control_plane import CORE, call
from kube.pod import Image, Pod
from kube.services import Services

POLL_PAUSE = 0.5


class Machine:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.images: dict[str, Image] = {}
        # The containers of pods with these names are killed, and do not start.
        self.broken: set[str] = set()
        # Every pod that has ever existed, oldest first.
        self.pods: list[Pod] = []
        self._stack = ExitStack()
        self.services = Services(self._stack)
        self._ipv6 = False
        self._closing = threading.Event()
        self._threads = self._stack.enter_context(ThreadPoolExecutor(100))
        self._lives: list[Future[None]] = []

    def __enter__(self) -> Self:
        self.services.serve_dns(GATEWAY)
        self._following = self._threads.submit(self._follow)
        return self

    def __exit__(self, *_: object) -> None:
        self._closing.set()
        self._stack.close()
        for pod in self.pods:
            for container in pod.containers[-2:]:
                print(f"---- {pod.name} at {container.address}\n{container.log.read_text()[-8000:]}")
        for work in [self._following, *self._lives]:
            work.result()

    def use_only_ipv6(self) -> None:
        run("ip", "address", "replace", f"{GATEWAY_6}/64", "nodad", "dev", "hub")
        self.services.serve_dns(GATEWAY_6)
        self._ipv6 = True

    def pod(self, name: str) -> Pod:
        return [pod for pod in self.pods if pod.name == name][-1]

    def present(self, prefix: str) -> list[Pod]:
        return [pod for pod in self.pods if pod.name.startswith(prefix) and not pod.is_gone]

    def _follow(self) -> None:
        try:
            while not self._closing.wait(POLL_PAUSE):
                self._synchronize()
        finally:
            for pod in self.pods:
                pod.is_gone = True

    def _synchronize(self) -> None:
        listed = call(f"{CORE}/pods")["items"]
        self.services.update(call(f"{CORE}/services")["items"], listed)
        new = {found["metadata"]["uid"]: found for found in listed}
        for pod in self.pods:
            pod.is_gone = pod.uid not in new
            pod.object = new.pop(pod.uid, pod.object)
        for found in new.values():
            self.pods.append(Pod(found, self.folder, self.images, lambda name: name not in self.broken))
            self._lives.append(self._threads.submit(self.pods[-1].live, self._ipv6))
