"""Runs containers under runc, on an isolated bridge network."""

import itertools
import json
import socket
import subprocess
import uuid
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from programs import Failed, Json, run, wait_until

SUBNET = "192.0.2"
# The addresses of the tests' own processes.
GATEWAY = f"{SUBNET}.1"
GATEWAY_6 = "2001:db8::1"


def prepare_namespaces() -> None:
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "scripts/test packages gives these tests namespaces"
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    # Makes runc and systemd see only cgroup v2, even on a machine that also has v1.
    run("mount", "-t", "tmpfs", "tmpfs", "/sys/fs/cgroup")
    run("mount", "-t", "cgroup2", "cgroup2", "/sys/fs/cgroup")
    run("ip", "link", "set", "lo", "up")
    # Without its own hardware address, a bridge changes it as ports come and go.
    run("ip", "link", "add", "hub", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/24", "dev", "hub")


def bind(source: Path, destination: str, read_only: bool = False) -> Json:
    return {"source": str(source), "destination": destination, "options": ["bind", "ro" if read_only else "rw"]}


def tmpfs(destination: str, mode: str = "1777") -> Json:
    return {"type": "tmpfs", "source": "tmpfs", "destination": destination, "options": [f"mode={mode}"]}


@dataclass
class Container:
    id: str
    address: str
    log: Path
    runc: subprocess.Popen[bytes]

    def run(self, *command: str) -> str:
        return run("runc", "exec", self.id, *command)

    def shell(self, line: str) -> str:
        return self.run("sh", "-ec", line)

    def stop(self, signal: str) -> int:
        self.send(signal)
        return self.runc.wait(60)

    def send(self, signal: str) -> None:
        # The container may have just exited.
        with suppress(Failed):
            if self.runc.poll() is None:
                run("runc", "kill", self.id, signal)


class Sandbox:
    """A network namespace with a new address."""

    # Shared, so that the bridge never remembers an address from an earlier test.
    numbers = itertools.cycle(range(2, 255))

    def __init__(self, ipv6: bool = False) -> None:
        self.name = name = f"roost-{uuid.uuid4().hex[:8]}"
        self.address = f"2001:db8::{next(self.numbers)}" if ipv6 else f"{SUBNET}.{next(self.numbers)}"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "up", "master", "hub", "type", "veth", "peer", "eth0", "netns", name)
        address = [f"{self.address}/64", "nodad"] if ipv6 else [f"{self.address}/24"]
        run("ip", "-n", name, "address", "add", *address, "dev", "eth0")
        for device in ("lo", "eth0"):
            run("ip", "-n", name, "link", "set", device, "up")

    def start(self, spec: Json, folder: Path) -> Container:
        """Runs an OCI runtime specification."""
        name = f"roost-{uuid.uuid4().hex[:8]}"
        spec["process"]["terminal"] = False
        spec["linux"]["namespaces"] = [{"type": kind} for kind in ("pid", "ipc", "uts", "mount", "cgroup")]
        spec["linux"]["namespaces"].append({"type": "network", "path": f"/run/netns/{self.name}"})
        bundle = folder / name
        bundle.mkdir()
        (bundle / "config.json").write_text(json.dumps(spec))
        with (bundle / "log").open("w") as log:
            command = ["runc", "run", "--pid-file=pid", name]
            runc = subprocess.Popen(command, cwd=bundle, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(f"{name} has started", lambda: (bundle / "pid").exists() or runc.poll() is not None)
        return Container(name, self.address, bundle / "log", runc)

    def close(self) -> None:
        run("ip", "netns", "delete", self.name)


class Network:
    """Each start gives a new address, and a name resolves only from its first start on."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.addresses = {"localhost": "127.0.0.1"}
        self.started: list[tuple[Sandbox, Container]] = []

    def start(self, host: str, spec: Json) -> Container:
        sandbox = Sandbox()
        self.addresses[host] = sandbox.address
        (self.folder / "hosts").write_text("".join(f"{address} {known}\n" for known, address in self.addresses.items()))
        spec["mounts"].append(bind(self.folder / "hosts", "/etc/hosts", read_only=True))
        container = sandbox.start(spec, self.folder)
        self.started.append((sandbox, container))
        assert container.runc.poll() is None
        return container

    def close(self) -> None:
        for sandbox, container in self.started:
            container.stop("KILL")
            sandbox.close()
            print(f"---- {container.address}\n{container.log.read_text()}")


def image_spec(bundle: Path, environment: dict[str, str]) -> Json:
    """Returns umoci's runtime spec for the image, without capabilities and without the placeholder volume mount."""
    spec: Json = json.loads((bundle / "config.json").read_text())
    spec["root"]["path"] = str(bundle / "rootfs")
    spec["mounts"] = [mount for mount in spec["mounts"] if mount["destination"] != "/var/lib/roost"]
    spec["process"]["capabilities"] = {}
    # Unoptimised builds need larger stacks.
    spec["process"]["env"] += ["RUST_MIN_STACK=16777216", *(f"{name}={value}" for name, value in environment.items())]
    return spec
