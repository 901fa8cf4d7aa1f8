"""Helm against a real API server of Kubernetes, in a namespace whose pods are not started."""

from pathlib import Path

import pytest
from kube.control_plane import call
from programs import IMAGE, Failed, run, wait_until

BIRDS = "/api/v1/namespaces/birds"


def helm(*arguments: str | Path) -> None:
    run("helm", *arguments, "--namespace=birds")


@pytest.mark.long
@pytest.mark.usefixtures("machine")
def test_a_release_is_admitted_as_restricted_and_keeps_its_secrets(chart: Path) -> None:
    restricted = {"pod-security.kubernetes.io/enforce": "restricted"}
    call("/api/v1/namespaces", {"metadata": {"name": "birds", "labels": restricted}})
    helm("install", "roost", chart, IMAGE)
    wait_until("the nodes and their controller are admitted", lambda: len(call(f"{BIRDS}/pods")["items"]) == 4)
    pod = call(f"{BIRDS}/pods/roost-0")["spec"]
    with pytest.raises(Failed, match="violates PodSecurity"):
        call(f"{BIRDS}/pods", {"metadata": {"name": "lax"}, "spec": pod | {"securityContext": {}}})

    path = f"{BIRDS}/secrets/roost"
    secrets = call(path)["data"]
    assert len(set(secrets.values())) == 3
    for value in ("maintenance=true", "maintenance=false,replicas=5,tls.existingSecret=mine", "rollout.enabled=false"):
        helm("upgrade", "roost", chart, "--reuse-values", f"--set={value}")
        assert call(path)["data"] == secrets
    helm("uninstall", "roost")
    helm("install", "roost", chart, IMAGE)
    assert call(path)["data"] == secrets
