"""Kubernetes' own API server and controllers, with their etcd."""

import http.client
import json
import os
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from unittest.mock import patch

from containers import GATEWAY, GATEWAY_6
from programs import HELM, PROGRAMS, Failed, Json, run, wait_until

PORT = 6443
TOKEN = "of-this-test"
CORE = "/api/v1/namespaces/default"
UNVERIFIED = ssl._create_unverified_context()

ETCD = "http://127.0.0.1:12379"
ETCD_OPTIONS = [
    f"--listen-client-urls={ETCD}",
    f"--advertise-client-urls={ETCD}",
    "--listen-peer-urls=http://127.0.0.1:12380",
]
SERVER_OPTIONS = [
    f"--etcd-servers={ETCD}",
    f"--advertise-address={GATEWAY}",
    "--tls-cert-file=crt",
    "--tls-private-key-file=key",
    "--token-auth-file=tokens",
    "--authorization-mode=RBAC",
    "--service-cluster-ip-range=198.51.100.0/24",
    "--service-account-issuer=test",
    "--service-account-key-file=key",
    "--service-account-signing-key-file=key",
]
CONTROLLER_OPTIONS = [
    "--kubeconfig=kubeconfig",
    "--leader-elect=false",
    "--secure-port=0",
    "--root-ca-file=crt",
    "--controllers=statefulset,deployment,replicaset,disruption,garbagecollector,serviceaccount,pvc-protection,"
    "root-ca-cert-publisher",
]


def call(path: str, body: Json | None = None, method: str = "") -> Json:
    kind = "merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
    with closing(http.client.HTTPSConnection(GATEWAY, PORT, timeout=60, context=UNVERIFIED)) as server:
        server.request(method or ("POST" if body else "GET"), path, json.dumps(body) if body else None, headers)
        reply = server.getresponse()
        if reply.status >= 300:
            raise Failed(reply.read().decode())
        return dict(json.load(reply))


@contextmanager
def serving(folder: Path, *command: str | Path, cwd: Path | None = None) -> Iterator[None]:
    """Runs a server, with its log in the folder."""
    folder.mkdir(exist_ok=True)
    log = folder / f"{Path(command[0]).name}.log"
    with log.open("w") as file, subprocess.Popen(command, cwd=cwd or folder, stdout=file, stderr=file) as server:
        try:
            yield
        finally:
            server.kill()
            print(f"---- {log.name}\n{log.read_text()[-2000:]}")


def write_credentials(folder: Path) -> None:
    (folder / "tokens").write_text(f"{TOKEN},admin,1,system:masters\n")
    request = "req -x509 -newkey rsa:2048 -nodes -keyout key -out crt -subj /CN=kubernetes"
    run("openssl", *request.split(), "-addext", f"subjectAltName=IP:{GATEWAY},IP:{GATEWAY_6}", cwd=folder)
    cluster = {"server": f"https://{GATEWAY}:{PORT}", "certificate-authority": str(folder / "crt")}
    config = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (folder / "kubeconfig").write_text(json.dumps(config))


@contextmanager
def control_plane(programs: Path, folder: Path) -> Iterator[None]:
    """Runs the control plane. Within this context, helm and kubectl point to it."""
    write_credentials(folder)
    path = f"{Path(__file__).parent}/bin:{HELM.parent}:{PROGRAMS}:{os.environ['PATH']}"
    variables = {"PATH": path, "KUBECONFIG": f"{folder}/kubeconfig", "KUBECACHEDIR": f"{folder}/cache"}
    with ExitStack() as stack, patch.dict(os.environ, variables):
        stack.enter_context(serving(folder, "etcd", *ETCD_OPTIONS))
        stack.enter_context(serving(folder, programs / "bin/kube-apiserver", *SERVER_OPTIONS))
        wait_until("the API server is ready", lambda: call(f"{CORE}/services/kubernetes"), 300)
        stack.enter_context(serving(folder, programs / "bin/kube-controller-manager", *CONTROLLER_OPTIONS))
        wait_until("the controllers work", lambda: call(f"{CORE}/configmaps/kube-root-ca.crt"))
        yield
