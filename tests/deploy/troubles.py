"""Fault scenarios that a Helm release with three ready pods must survive."""

import json

import pytest
from cluster import voters
from programs import Failed, run, wait_until
from release import NAMES, PATIENCE, Release


def halt_an_upgrade(release: Release) -> None:
    """The first half of the next scenario. Kubernetes' own rolling update would stop roost-2."""
    others = release.ready()
    down = others.pop("roost-0")
    release.machine.broken.add("roost-0")
    release.wait_for_ready(*others)
    release.upgrade("--set=config.limits.max_partitions=2000")
    wait_until("a pod is taken", lambda: release.machine.pod("roost-0").uid != down or release.ready() != others)
    assert release.ready() == others, "a second pod was taken"
    release.wait_for_rollout("waiting: not ready: roost-0")
    with pytest.raises(Failed, match="disruption budget"):
        release.evict("roost-2")
    assert release.ready() == others


def upgrade_while_a_pod_is_down(release: Release) -> None:
    halt_an_upgrade(release)
    release.machine.broken.clear()
    run("kubectl", "rollout", "status", "deployment/roost-rollout")
    assert list(release.ready()) == NAMES
    for name in NAMES:
        assert "2000" in release.shell(name, "roostctl config show | grep limits.max_partitions")


def roll_out_a_wrong_template(release: Release, value: str) -> dict[str, str]:
    """Returns the pods that are left."""
    others = release.ready()
    release.upgrade(f"--set={value}")
    release.wait_for_successor("roost-2", others.pop("roost-2"))
    release.wait_for_rollout("waiting: not ready: roost-2")
    with pytest.raises(Failed, match="disruption budget"):
        release.evict("roost-0")
    return others


def roll_back_a_wrong_template(release: Release, value: str = "config.backup.kep=3") -> None:
    others = roll_out_a_wrong_template(release, value)
    run("helm", "rollback", "roost", "--wait")
    assert release.ready().items() > others.items()


def lose_a_volume(release: Release) -> None:
    survivor = release.machine.pod("roost-0").container
    before = voters(survivor)
    run("kubectl", "delete", "pvc/data-roost-1", "pod/roost-1")
    release.wait_for_ready(*NAMES)
    # A drain evicts the next pod as soon as this one is ready.
    assert len(voters(survivor) - before) == 1
    wait_until("the old member is gone", lambda: len(voters(survivor)) == 3)


def leader(release: Release) -> str:
    status = json.loads(release.shell("roost-0", "roostctl cluster status -o json"))
    [name] = [node["member"]["name"] for node in status["nodes"] if node["member"]["id"] == status["leader"]]
    return str(name)


def restart_with_slow_dns(release: Release) -> None:
    """The leader is killed, and then every pod gets a new address."""
    release.machine.services.dns_delay = 2
    before, killed = release.ready(), leader(release)
    release.machine.broken.add(killed)
    release.wait_for_ready(*before.keys() - {killed})
    release.machine.broken.clear()
    release.wait_for_ready(*NAMES)
    run("kubectl", "rollout", "restart", "statefulset/roost")
    wait_until("all pods are new", lambda: len(release.ready().items() - before.items()) == 3, PATIENCE)
    release.wait_for_rollout()
    release.machine.services.dns_delay = 0
