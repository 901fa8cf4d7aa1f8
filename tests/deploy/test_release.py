"""Helm against a real API server of Kubernetes, which has no machines."""

import http.client
import json
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from containers import SUBNET
from pods import IMAGE
from programs import HELM, SERVERS, Failed, Json, run, wait_until

ADDRESS = "127.0.0.1:6443"
TOKEN = "of-this-test"
OPTIONS = [
    "--etcd-servers=http://127.0.0.1:2379",
    f"--advertise-address={SUBNET}.1",
    "--cert-dir=.",
    "--token-auth-file=tokens",
    "--service-cluster-ip-range=198.51.100.0/24",
    "--service-account-issuer=test",
    "--service-account-key-file=key",
    "--service-account-signing-key-file=key",
]


def call(path: str, body: Json | None = None) -> Json:
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    with closing(http.client.HTTPSConnection(ADDRESS, timeout=30, context=ssl._create_unverified_context())) as server:
        server.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
        reply = server.getresponse()
        if reply.status >= 300:
            raise Failed(reply.read().decode())
        return dict(json.load(reply))


def helm(*arguments: str | Path) -> None:
    server = [f"--kube-apiserver=https://{ADDRESS}", f"--kube-token={TOKEN}", "--kube-insecure-skip-tls-verify"]
    run(HELM, *arguments, "--namespace=birds", "--kubeconfig=/dev/null", *server)


@pytest.fixture
def api_server(namespaces: None, tmp_path: Path) -> Iterator[None]:
    (tmp_path / "tokens").write_text(f"{TOKEN},admin,1,system:masters\n")
    run("openssl", "genrsa", "-out", tmp_path / "key")
    commands = [["etcd"], [f"{SERVERS}/kubernetes/bin/kube-apiserver", *OPTIONS]]
    servers = [subprocess.Popen(command, cwd=tmp_path) for command in commands]
    try:
        wait_until("the API server is ready", lambda: call("/api/v1/namespaces/default/services/kubernetes"))
        yield
    finally:
        for server in servers:
            server.kill()
            server.wait()


@pytest.mark.long
def test_a_release_is_admitted_as_restricted_and_keeps_its_secrets(api_server: None, chart: Path) -> None:
    restricted = {"pod-security.kubernetes.io/enforce": "restricted"}
    call("/api/v1/namespaces", {"metadata": {"name": "birds", "labels": restricted}})
    helm("install", "roost", chart, IMAGE)
    pod = call("/apis/apps/v1/namespaces/birds/statefulsets/roost")["spec"]["template"]["spec"]
    pod["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": "data-roost-0"}})
    call("/api/v1/namespaces/birds/pods", {"metadata": {"name": "roost-0"}, "spec": pod})
    with pytest.raises(Failed, match="violates PodSecurity"):
        call("/api/v1/namespaces/birds/pods", {"metadata": {"name": "lax"}, "spec": pod | {"securityContext": {}}})

    path = "/api/v1/namespaces/birds/secrets/roost"
    secrets = call(path)["data"]
    assert len(set(secrets.values())) == 3
    for value in ("maintenance=true", "maintenance=false,replicas=5,tls.existingSecret=mine"):
        helm("upgrade", "roost", chart, "--reuse-values", f"--set={value}")
        assert call(path)["data"] == secrets
    helm("uninstall", "roost")
    helm("install", "roost", chart, IMAGE)
    assert call(path)["data"] == secrets
