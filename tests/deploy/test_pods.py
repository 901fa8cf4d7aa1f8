"""The chart's pods, run from the image."""

import shlex
import shutil
from pathlib import Path

import pytest
from cluster import check_login_of_milvus, voters, wait_for_three_voters
from containers import Network
from pods import Pods, shared_folder
from programs import DEPLOY, PROGRAMS, Failed, from_manual, run, wait_until

VALUES = [f"--values={DEPLOY}/milvus/roost/values.yaml", "--set=config.cluster.replace_after_ms=3s"]


@pytest.fixture
def pods(chart: Path, bundle: Path, network: Network) -> Pods:
    made = Pods(chart, bundle, network)
    made.secrets["milvus-minio"] = {"accesskey": "key", "secretkey": "secret"}
    return made


def certificates(folder: Path) -> dict[str, str]:
    page = "reference/packages.md"
    run(PROGRAMS / "roostctl", *shlex.split(from_manual("roostctl cert create", page))[1:], cwd=folder)
    sources = from_manual("kubectl create secret generic roost-tls", page).split(" --from-file=")[1:]
    files = [source.rpartition("=") for source in sources]
    return {key or Path(file).name: (folder / file).read_text() for key, _, file in files}


def lose_a_volume(pods: Pods) -> None:
    survivor = pods.running["roost-1"]
    wait_for_three_voters(survivor)
    survivor.shell("roostctl db create birds")
    before = voters(survivor)
    assert pods.running["roost-0"].stop("TERM") == 0
    shutil.rmtree(pods.disk("roost-0"))
    pods.start("roost-0")
    pods.wait_until_ready()
    # A rolling update or a drain takes the next pod as soon as this one is ready.
    assert len(voters(survivor) - before) == 1
    wait_for_three_voters(survivor)
    survivor.stop("KILL")
    wait_until("the other two serve", lambda: "birds" in pods.running["roost-0"].shell("roostctl db list"))


def test_a_pod_with_tls_returns_after_the_loss_of_its_volume(pods: Pods, tmp_path: Path) -> None:
    pods.secrets["roost-tls"] = certificates(tmp_path)
    pods.deploy(*VALUES, f"--values={DEPLOY}/milvus/roost/tls.yaml")
    pods.wait_until_ready()
    with pytest.raises(Failed, match="exit code 3"):
        pods.running["roost-0"].shell("unset ROOSTCTL_CACERT ROOSTCTL_ENDPOINTS; roostctl member list --timeout 1s")
    lose_a_volume(pods)


@pytest.mark.long
def test_a_plain_pod_returns_and_stays_alive_without_a_majority(pods: Pods) -> None:
    pods.deploy(*VALUES)
    pods.wait_until_ready()
    check_login_of_milvus(pods.running["roost-0"], pods.secrets["roost"]["milvus-password"])
    lose_a_volume(pods)
    pods.running["roost-2"].stop("KILL")
    wait_until("the last pod is not ready", lambda: not pods.passes("roost-0", "readinessProbe"))
    assert pods.passes("roost-0", "livenessProbe")


@pytest.mark.long
def test_pods_in_maintenance_are_restored(pods: Pods, tmp_path: Path) -> None:
    values = ["--set=config.backup.url=/backups", *shared_folder(tmp_path / "backups", "/backups")]
    pods.deploy(*values)
    pods.wait_until_ready()
    pods.running["roost-0"].shell("roostctl db create early; roostctl backup now; roostctl db create later")
    pods.deploy(*values, "--set=maintenance=true")
    for pod in pods.running.values():
        pod.shell(from_manual("for pod in", "backup.md").split(" -- ")[1].removesuffix("; done"))
    pods.deploy(*values)
    pods.wait_until_ready()
    databases = pods.running["roost-2"].shell("roostctl db list")
    assert "early" in databases
    assert "later" not in databases
    wait_for_three_voters(pods.running["roost-0"])
