"""Boots a clean Debian with systemd in a container."""

import json
from pathlib import Path

from containers import Container, Network, bind, tmpfs
from programs import SERVERS, run, wait_until

# What systemd needs to confine a service, and dpkg to install it.
CAPABILITIES = "CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD SETGID SETPCAP SETUID SYS_ADMIN SYS_CHROOT SYS_PTRACE"


def boot(name: str, network: Network, dist: Path) -> Container:
    """Commands run in /media, which has the packages. All machines share /mnt."""
    folder = network.folder / name
    folder.mkdir()
    shared = network.folder / "shared"
    shared.mkdir(exist_ok=True)
    run("cp", "-a", SERVERS / "debian", folder / "rootfs")
    (folder / "rootfs/etc/hostname").write_text(name)
    (folder / "rootfs/etc/resolv.conf").write_text("")
    run("runc", "spec", cwd=folder)
    spec = json.loads((folder / "config.json").read_text())
    spec["hostname"] = name
    spec["root"] = {"path": str(folder / "rootfs")}
    capabilities = [f"CAP_{capability}" for capability in CAPABILITIES.split()]
    spec["process"] |= {"args": ["/sbin/init"], "cwd": "/media", "rlimits": [], "noNewPrivileges": False}
    spec["process"]["capabilities"] = dict.fromkeys(("bounding", "effective", "permitted"), capabilities)
    spec["process"]["env"] += ["container=runc", "ROOST_CLUSTER_SECRET_FILE=/etc/roost/secret"]
    [own_groups] = [mount for mount in spec["mounts"] if mount["type"] == "cgroup"]
    own_groups["options"].remove("ro")
    spec["mounts"] += [tmpfs("/run", "755"), bind(dist, "/media", read_only=True), bind(shared, "/mnt")]
    machine = network.start(name, spec)
    wait_until(f"{name} has booted", lambda: machine.shell("systemctl is-active multi-user.target"))
    return machine
