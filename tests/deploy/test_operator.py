"""Migrates a Milvus Operator cluster to Roost's chart with the guide's commands, and then injects faults."""

import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import troubles
import yaml
from containers import SUBNET
from kube.volumes import secret
from operated_milvus import NAME, PATIENCE, VOLUMES, MilvusPrograms, operated_milvus, wait_until_healthy
from programs import CHECKOUT, DEPLOY, Failed, from_manual, run, wait_until
from pymilvus import MilvusClient
from release import NAMES, Release
from rows import Rows


def steps(heading: str) -> list[str]:
    page = (CHECKOUT / "docs/milvus-operator.md").read_text().replace("10.0.0.0/8", f"{SUBNET}.0/24")
    section = page.split(f"## {heading}\n")[1].split("\n## ")[0]
    return re.findall("```sh\n(.*?)```", section, re.DOTALL)


def follow(step: str) -> bool:
    print(step, run("bash", "-ec", step))
    return True


def connect(release: Release, service: str, scheme: str = "http", **options: str) -> MilvusClient:
    return MilvusClient(f"{scheme}://{release.machine.services.forward(service, 19530)}", **options)


def root() -> str:
    return f"root:{secret('roost')['root-password']}"


@pytest.fixture
def rows(release: Release, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rows]:
    """Some rows are flushed, and others are only in the WAL."""
    monkeypatch.chdir(shutil.copytree(DEPLOY / "milvus", tmp_path / "scripts/deploy/milvus"))
    (tmp_path / "dist").symlink_to(release.chart.parent)
    milvus, configs, operator = (Path(os.environ[name]) for name in ("WORKER_PROGRAM", "WORKER_CONFIGS", "OPERATOR"))
    with operated_milvus(MilvusPrograms(milvus, configs, os.environ["WORKER_LIBRARIES"], operator), release.machine):
        made = Rows(connect(release, f"{NAME}-milvus"))
        made.change()
        made.flush()
        made.change()
        yield made


def problems(release: Release) -> set[str]:
    """Returns the reported problem kinds, except those that a busy test machine causes."""
    text = release.shell("roost-0", "roostctl problems || test $? = 6")
    return set(re.findall(r"\[(\w+)\]$", text, re.MULTILINE)) - {"slow_disk", "starved_cpu"}


def move(release: Release, rows: Rows) -> None:
    install, dry_run = steps("Prepare the move")
    stop, importing, start = steps("Move with a stop")
    for step in (install, dry_run, stop):
        follow(step)
    wait_until("the sessions have expired", lambda: follow(importing))
    follow(start)
    wait_until_healthy(release.machine, pods=4)
    rows.client = connect(release, "roost-client", token=root())
    rows.check()
    assert problems(release) == {"gc_held"}
    release.shell("roost-0", from_manual("roostctl gc run --dry-run", "troubleshooting.md"))
    release.shell("roost-0", "roostctl gc release --yes && roostctl backup verify")


def rotate_the_password(release: Release) -> None:
    add, switch, remove = steps("Rotate Milvus' password")
    follow(add)
    logs = [release.machine.pod(name).container.log for name in NAMES]
    wait_until("all accept both", lambda: all(re.search(r"fingerprints=\w+,", log.read_text()) for log in logs))
    old = release.machine.present(NAME)
    follow(switch)
    wait_until("the old pods are gone", lambda: all(pod.is_gone for pod in old), PATIENCE)
    follow(remove)
    wait_until_healthy(release.machine, pods=4)


def turn_on_tls(release: Release, rows: Rows) -> None:
    for start in ("roostctl cert create", *(f"kubectl create secret generic {of}-tls" for of in ("roost", "milvus"))):
        follow(from_manual(start, "reference/packages.md"))
    patch = yaml.safe_load(Path("operator/tls.yaml").read_text())
    for key, own in VOLUMES.items():
        patch["spec"]["components"][key] += own
    Path("operator/tls.yaml").write_text(yaml.safe_dump(patch))
    prefer, start, require = steps("Turn on TLS")
    for step in (prefer, steps("Move with a stop")[0], start):
        follow(step)
    wait_until_healthy(release.machine, pods=4)
    verification = {"server_pem_path": "tls/ca.crt", "server_name": "roost-client"}
    rows.client = connect(release, "roost-client", "https", token=root(), **verification)
    rows.check()
    with rows.changing("TLS becomes required"):
        follow(require)
    with pytest.raises(Failed, match="exit code 3"):
        release.shell("roost-0", "unset ROOSTCTL_CACERT ROOSTCTL_ENDPOINTS; roostctl member list --timeout 1s")


def test_a_moved_cluster_keeps_its_rows_and_its_majority(release: Release, rows: Rows) -> None:
    move(release, rows)
    for trouble in (
        troubles.upgrade_while_a_pod_is_down,
        troubles.roll_back_a_wrong_template,
        troubles.lose_a_volume,
        troubles.restart_with_slow_dns,
    ):
        with release.keeping_the_majority(), rows.changing(trouble.__name__):
            trouble(release)
    wait_until_healthy(release.machine, pods=4)
    assert all(len(pod.containers) == 1 for pod in release.machine.present(NAME))


def test_a_moved_cluster_gets_a_new_password_and_tls(release: Release, rows: Rows) -> None:
    move(release, rows)
    with rows.changing("a new password"):
        rotate_the_password(release)
    turn_on_tls(release, rows)
