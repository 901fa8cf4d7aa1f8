"""The chart's pods, run from the image under Kubernetes' controllers."""

import json
from pathlib import Path

import pytest
import troubles
from cluster import check_login_of_milvus, check_tls_between_nodes, wait_for_three_voters
from kube.volumes import secret
from programs import DEPLOY, Failed, from_manual, run, wait_until
from release import NAMES, Release, shared_folder


def test_pods_with_tls_survive_a_lost_volume_and_an_upgrade_while_one_is_down(release: Release, tmp_path: Path) -> None:
    secrets = [f"kubectl create secret generic {name}" for name in ("roost-tls", "object-storage")]
    for start in ("roostctl cert create", *secrets):
        run("sh", "-ec", from_manual(start, "reference/packages.md"), cwd=tmp_path)
    release.install(f"--values={DEPLOY}/milvus/roost/tls.yaml", "--set=objectStorage.existingSecret=object-storage")
    with pytest.raises(Failed, match="exit code 3"):
        release.shell("roost-0", "unset ROOSTCTL_CACERT ROOSTCTL_ENDPOINTS; roostctl member list --timeout 1s")
    release.shell("roost-0", "roostctl db create birds")
    deleted = release.machine.pod("roost-1").container
    troubles.lose_a_volume(release)
    assert deleted.runc.wait(60) == 0
    wait_for_three_voters(release.machine.pod("roost-0").container)
    troubles.halt_an_upgrade(release)
    wait_until("the other two serve", lambda: "birds" in release.shell("roost-1", "roostctl db list"))


@pytest.mark.long
def test_a_pod_is_not_ready_before_its_peers_find_it_and_stays_alive_without_them(release: Release) -> None:
    release.install()
    old = release.machine.pod("roost-1")
    check_login_of_milvus(old.container, secret("roost")["milvus-password"])
    check_tls_between_nodes(old.container)
    release.machine.services.fixed_names["roost-1.roost"] = old.container.address
    release.evict("roost-1")
    release.wait_for_successor("roost-1", old.uid)

    def has_run_for_a_while() -> bool:
        assert not release.passes("roost-1", "readiness")
        new = release.machine.pod("roost-1")
        return new.runs() and uptime(release, "roost-1") > 15

    wait_until("the new pod has had time to become ready", has_run_for_a_while)
    release.machine.services.fixed_names.clear()
    release.wait_for_ready(*NAMES)
    release.machine.broken |= {"roost-1", "roost-2"}
    release.wait_for_ready()
    assert release.passes("roost-0", "liveness")


def uptime(release: Release, name: str) -> float:
    nodes = json.loads(release.shell(name, "roostctl cluster status -o json"))["nodes"]
    [own] = [node for node in nodes if node["member"]["name"] == name]
    return float(own["status"]["uptime_ms"]) / 1000


@pytest.mark.long
def test_pods_in_maintenance_are_restored(release: Release, tmp_path: Path) -> None:
    release.install("--set=config.backup.url=/backups", *shared_folder(tmp_path / "backups", "/backups"))
    release.shell("roost-0", "roostctl db create early; roostctl backup now; roostctl db create later")
    release.upgrade("--set=maintenance=true")
    run("kubectl", "delete", "pods", "--now", *NAMES)
    wait_until("all run again", lambda: [run("kubectl", "exec", name, "--", "ls") for name in NAMES])
    run("sh", "-ec", from_manual("for pod in", "backup.md"))
    release.upgrade("--set=maintenance=false")
    run("kubectl", "delete", "pods", *NAMES)
    release.wait_for_rollout()
    databases = release.shell("roost-2", "roostctl db list")
    assert "early" in databases
    assert "later" not in databases
    wait_for_three_voters(release.machine.pod("roost-0").container)
