"""A kubelet's work for one pod: it starts, probes, restarts and stops the container, and reports its status."""

import subprocess
import time
from collections.abc import Callable
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path

from containers import GATEWAY, GATEWAY_6, Container, Sandbox, bind
from programs import Failed, Json

from kube.control_plane import CORE, PORT, call
from kube.probes import Probe
from kube.services import DOMAIN, resolv_conf
from kube.volumes import Volumes, environment, expand

# Takes a folder for one container, and returns its OCI runtime specification.
Image = Callable[[Path], Json]

TICK = 0.25
RESTART_PAUSE = 3
RENEWAL_PERIOD = 5


class Pod:
    def __init__(self, found: Json, folder: Path, images: dict[str, Image], may_run: Callable[[str], bool]) -> None:
        # `Machine` keeps these two fields up to date.
        self.object, self.is_gone = found, False
        # Simulates a dead machine, whose pods keep their last status.
        self.is_frozen = False
        self.name, self.uid = found["metadata"]["name"], found["metadata"]["uid"]
        [self.declared] = found["spec"]["containers"]
        self.containers: list[Container] = []
        self._folder = folder / f"{self.name}-{self.uid[:8]}"
        self._images, self._may_run = images, may_run
        self._reported: tuple[str, bool] | None = None

    @property
    def container(self) -> Container:
        return self.containers[-1]

    def runs(self) -> bool:
        return bool(self.containers) and self.container.runc.poll() is None

    def is_ending(self) -> bool:
        return self.is_gone or "deletionTimestamp" in self.object["metadata"]

    def live(self, ipv6: bool) -> None:
        self._folder.mkdir()
        while not self.is_ending() and not self._admit():
            time.sleep(1)
        if not self.is_ending():
            with closing(Sandbox(ipv6)) as self._sandbox:
                self._gateway = GATEWAY_6 if ipv6 else GATEWAY
                self._supervise()
                self._terminate()
        self._tell("DELETE", "", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def _admit(self) -> bool:
        """Returns whether the volumes and the image are there."""
        with suppress(Failed):
            self._volumes = Volumes(self.object, self._folder)
            self._tell("POST", "/binding", {"metadata": {"name": self.name}, "target": {"name": "machine"}})
            return self.declared["image"] in self._images
        return False

    def _supervise(self) -> None:
        for declared in self.object["spec"].get("initContainers", []):
            container = self._start(declared)
            assert container.runc.wait() == 0, container.log.read_text()
        while not self.is_ending():
            if self._may_run(self.name) and not self.is_frozen:
                self.containers.append(self._start(self.declared))
                self._watch()
            if not self.is_ending():
                time.sleep(RESTART_PAUSE)

    def _watch(self) -> None:
        kinds = ("startup", "liveness", "readiness")
        startup, liveness, readiness = (Probe(kind, self.declared, self.container) for kind in kinds)
        renewed = time.monotonic()
        self._report(False)
        while self.runs() and not self.is_ending():
            is_alive = liveness.advance() if startup.verdict else startup.advance()
            if is_alive is False or not self._may_run(self.name):
                self.container.stop("KILL")
            self._report(bool(startup.verdict and readiness.advance()))
            if time.monotonic() > renewed + RENEWAL_PERIOD:
                renewed = time.monotonic()
                with suppress(Failed):
                    self._volumes.renew()
            time.sleep(TICK)
        if not self.runs():
            self._report(False)

    def _terminate(self) -> None:
        # A kubelet keeps the first grace period, even if a second deletion shortens it.
        deadline = time.monotonic() + self.object["metadata"].get("deletionGracePeriodSeconds", 0)

        def wait_for(process: subprocess.Popen[bytes]) -> None:
            while process.poll() is None and not self.is_gone and time.monotonic() < deadline:
                time.sleep(TICK)

        if not self.runs():
            return
        hook = self.declared.get("lifecycle", {}).get("preStop")
        command = ["runc", "exec", self.container.id, *hook["exec"]["command"]] if hook else ["true"]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL) as hooked:
            wait_for(hooked)
            self.container.send("TERM")
            wait_for(self.container.runc)
            self.container.stop("KILL")

    def _start(self, declared: Json) -> Container:
        with suppress(Failed):
            self._volumes.renew()
        variables = environment(self.object | {"status": {"podIP": self._sandbox.address}}, declared)
        variables |= {"KUBERNETES_SERVICE_HOST": self._gateway, "KUBERNETES_SERVICE_PORT": str(PORT)}
        rights = self.object["spec"]["securityContext"] | declared.get("securityContext", {})
        spec = self._images[declared["image"]](self._folder)
        spec["hostname"] = self.name
        spec["root"]["readonly"] = rights.get("readOnlyRootFilesystem", False)
        process = spec["process"]
        process["env"] += [f"{name}={value}" for name, value in variables.items()]
        process["args"] = [expand(word, variables) for word in declared.get("command", []) + declared.get("args", [])]
        user, group, owner = (rights.get(key, 0) for key in ("runAsUser", "runAsGroup", "fsGroup"))
        process["user"] = {"uid": user, "gid": group, "additionalGids": [owner]}
        spec["mounts"] += self._resolver_files()
        for mount in declared["volumeMounts"]:
            source = self._volumes.paths[mount["name"]] / mount.get("subPath", "")
            spec["mounts"].append(bind(source, mount["mountPath"], mount.get("readOnly", False)))
        return self._sandbox.start(spec, self._folder)

    def _resolver_files(self) -> list[Json]:
        subdomain = self.object["spec"].get("subdomain")
        names = f"{self.name}.{subdomain}.{DOMAIN} {self.name}" if subdomain else self.name
        (self._folder / "hosts").write_text(f"127.0.0.1 localhost\n{self._sandbox.address} {names}\n")
        (self._folder / "resolv.conf").write_text(resolv_conf(self._gateway))
        return [bind(self._folder / name, f"/etc/{name}", read_only=True) for name in ("hosts", "resolv.conf")]

    def _report(self, is_ready: bool) -> None:
        if self.is_frozen or self._reported == (self.container.id, is_ready):
            return
        self._reported = (self.container.id, is_ready)
        now = datetime.now(UTC).strftime("%FT%TZ")
        conditions = {"PodScheduled": True, "Initialized": True, "ContainersReady": is_ready, "Ready": is_ready}
        container = {"name": self.declared["name"], "containerID": f"runc://{self.container.id}", "ready": is_ready}
        status = {
            "phase": "Running",
            "podIP": self._sandbox.address,
            "conditions": [
                {"type": kind, "status": str(holds), "lastTransitionTime": now} for kind, holds in conditions.items()
            ],
            "containerStatuses": [container | {"state": {"running" if self.runs() else "waiting": {}}}],
        }
        self._tell("PATCH", "/status", {"metadata": {"uid": self.uid}, "status": status})

    def _tell(self, method: str, subresource: str, body: Json) -> None:
        # The pod may be gone.
        with suppress(Failed):
            call(f"{CORE}/pods/{self.name}{subresource}", body, method)
