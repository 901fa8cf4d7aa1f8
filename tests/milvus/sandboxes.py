"""Runs programs of this machine as Docker would run images: each with its own address, name and mounts."""

import os
import shlex
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path

from processes import Process, answers

SUBNET = "172.18.0"
PRIVATE_FOLDERS = ("etc", "milvus", "run", "var")
WORKING_FOLDER = "/milvus"


@dataclass(frozen=True)
class Service:
    command: Sequence[str]
    probe: tuple[int, str]  # the port and the path that answer once it is ready
    environment: dict[str, str] = field(default_factory=dict)
    mounts: dict[str, Path] = field(default_factory=dict)  # by their targets, outer ones first
    working_folder: str = WORKING_FOLDER


def ip(*commands: str, inside: Sequence[str] = ()) -> None:
    subprocess.run([*inside, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def in_network_of(name: str) -> list[str]:
    return ["nsenter", f"--net=/run/netns/{name}"]


def mounting(source: Path, target: Path) -> str:
    """Returns the shell commands that set up a mount."""
    creation = ["mkdir", "-p"] if source.is_dir() else ["touch"]
    commands = (["mkdir", "-p", target.parent], [*creation, target], ["mount", "--rbind", source, target])
    return "\n".join(shlex.join(map(str, command)) for command in commands)


class Sandboxes:
    """Sandboxes that share a bridge in the private network of scripts/lib/isolated. `stack` removes everything."""

    def __init__(self, home: Path, stack: ExitStack) -> None:
        self.addresses: dict[str, str] = {}
        self.processes: dict[str, Process] = {}
        self._services: dict[str, Service] = {}
        self._home = home
        self._stack = stack
        self._hosts = home / "hosts"
        self._hosts.write_text("127.0.0.1 localhost\n")
        ip("link add hub up type bridge", f"address add {SUBNET}.1/24 dev hub")
        stack.callback(ip, "link delete hub")

    def start(self, name: str, service: Service) -> Process:
        self._connect(name)
        address = self.addresses[name]
        command = self._command(name, service)
        process = Process(self._home / name, command, service.environment, lambda: answers(*service.probe, address))
        self._stack.callback(process.kill)
        self.processes[name] = process
        self._services[name] = service
        return process

    def execute(self, name: str, *command: str) -> subprocess.CompletedProcess[str]:
        """As `docker compose exec` does, or `docker compose run` if the service is stopped."""
        process, service = self.processes[name], self._services[name]
        if process.running:
            inside = ["nsenter", f"--target={process.pid}", "--net", "--mount", "--root", "--wd", *command]
        else:
            inside = self._command(name, replace(service, command=command))
        environment = {"PATH": os.environ["PATH"]} | service.environment
        return subprocess.run(
            inside, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )

    def root(self, name: str) -> Path:
        """Returns the folder with the files that belong to the container itself."""
        return self._home / name / "root"

    def _command(self, name: str, service: Service) -> list[str]:
        root = self.root(name)
        for folder in PRIVATE_FOLDERS:
            (root / folder).mkdir(parents=True, exist_ok=True)
        shared = [folder for folder in Path("/").iterdir() if folder.is_dir() and folder.name not in PRIVATE_FOLDERS]
        mounts = {str(folder): folder for folder in shared} | {"/etc/hosts": self._hosts} | service.mounts
        script = [mounting(source, root / target.lstrip("/")) for target, source in mounts.items()]
        script.append(f"hostname {name}")
        entering = ["exec", "unshare", f"--root={root}", f"--wd={service.working_folder}"]
        script.append(shlex.join([*entering, *service.command]))
        return [*in_network_of(name), "unshare", "--mount", "--uts", "sh", "-ec", "\n".join(script)]

    def _connect(self, name: str) -> None:
        address = self.addresses[name] = f"{SUBNET}.{len(self.addresses) + 2}"
        with self._hosts.open("a") as hosts:
            print(address, name, file=hosts)
        ip(f"netns add {name}", f"link add name to-{name} up master hub type veth peer name eth0 netns {name}")
        self._stack.callback(ip, f"link delete to-{name}", f"netns delete {name}")
        ip("link set lo up", "link set eth0 up", f"address add {address}/24 dev eth0", inside=in_network_of(name))
