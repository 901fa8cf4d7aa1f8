"""A cluster that Milvus' operator makes with its default names, on Pulsar and a self-signed MinIO."""

import json
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pulsar
from containers import GATEWAY, bind, tmpfs
from kube.control_plane import call, serving
from kube.machine import Machine
from kube.services import DOMAIN, is_ready, resolv_conf
from programs import SERVERS, Json, run, wait_until

NAME = "my-release"
RESOURCES = "/apis/milvus.io/v1beta1/namespaces/default/milvuses"
MILVUS_IMAGE = "milvusdb/milvus:v2.6.20"
PATIENCE = 900

VOLUMES = {
    "volumes": [{"name": "minio", "secret": {"secretName": "minio"}}],
    "volumeMounts": [{"name": "minio", "mountPath": "/etc/ssl/certs/minio-ca.crt", "subPath": "ca.crt"}],
}
# The three servers are external only because their images are not available.
DEPENDENCIES = {
    "etcd": {"external": True, "endpoints": [f"{NAME}-etcd.{DOMAIN}:2379"]},
    "pulsar": {"external": True, "endpoint": f"{GATEWAY}:{pulsar.PORT}"},
    "storage": {
        "external": True,
        "type": "MinIO",
        "endpoint": f"minio.{DOMAIN}:9000",
        "secretRef": "minio",
        "ssl": {"enabled": True, "caCertificateRef": "minio"},
    },
}
SPEC = {
    "mode": "cluster",
    "components": {"image": MILVUS_IMAGE, **VOLUMES},
    "dependencies": DEPENDENCIES,
    "config": {"minio": {"useSSL": True, "ssl": {"tlsCACert": "/etc/ssl/certs/minio-ca.crt"}}},
}


def with_system_programs(folder: Path) -> Json:
    """Returns a container with an empty root, and this machine's shell and libraries."""
    bundle = Path(tempfile.mkdtemp(dir=folder))
    (bundle / "rootfs").mkdir()
    run("runc", "spec", cwd=bundle)
    spec: Json = json.loads((bundle / "config.json").read_text())
    spec["root"] = {"path": str(bundle / "rootfs")}
    spec["process"]["rlimits"] = []
    system = [path for path in map(Path, ("/usr", "/bin", "/lib", "/lib64")) if path.exists()]
    spec["mounts"] += [tmpfs("/tmp"), *(bind(path, str(path), read_only=True) for path in system)]
    return spec


@dataclass
class MilvusPrograms:
    milvus: Path
    configs: Path
    libraries: str
    # The `manager` binary, next to the other files of the operator's image.
    operator: Path

    def milvus_image(self, folder: Path) -> Json:
        spec = with_system_programs(folder)
        shutil.copytree(self.configs, f"{spec['root']['path']}/milvus/configs")
        spec["mounts"].append(bind(self.milvus, "/milvus/bin/milvus", read_only=True))
        spec["mounts"] += [bind(Path(path), path, read_only=True) for path in self.libraries.split(":") if path]
        spec["process"]["cwd"] = "/milvus"
        spec["process"]["env"] = ["PATH=/milvus/bin:/usr/bin:/bin", f"LD_LIBRARY_PATH={self.libraries}"]
        return spec

    def tool_image(self, folder: Path) -> Json:
        spec = with_system_programs(folder)
        tools = ("init.sh", "run.sh", "cp", "merge", "iam-verify")
        spec["mounts"] += [bind(self.operator.with_name(name), f"/{name}", read_only=True) for name in tools]
        return spec


def start_dependencies(stack: ExitStack, machine: Machine) -> None:
    machine.services.fixed_names |= {f"{NAME}-etcd": GATEWAY, "minio": GATEWAY}
    urls = [f"--{kind}-client-urls=http://{GATEWAY}:2379" for kind in ("listen", "advertise")]
    stack.enter_context(serving(machine.folder / "etcd", "etcd", *urls))
    broker = machine.folder / "pulsar"
    stack.enter_context(serving(broker, *pulsar.configure(broker, SERVERS / "pulsar", GATEWAY)))
    store = machine.folder / "minio"
    store.mkdir()
    request = "req -x509 -newkey rsa:2048 -nodes -keyout private.key -out public.crt -subj /CN=minio"
    run("openssl", *request.split(), "-addext", f"subjectAltName=DNS:minio.{DOMAIN}", cwd=store)
    variables = ["MINIO_BROWSER=off", "MINIO_UPDATE=off", "MINIO_ROOT_USER=birds", "MINIO_ROOT_PASSWORD=of-the-store"]
    stack.enter_context(serving(store, "env", *variables, SERVERS / "minio/bin/minio", "server", "-S", store, "data"))
    keys = ["--from-literal=accesskey=birds", "--from-literal=secretkey=of-the-store", "--from-file=ca.crt=public.crt"]
    run("kubectl", "create", "secret", "generic", "minio", *keys, cwd=store)


@contextmanager
def operated_milvus(programs: MilvusPrograms, machine: Machine) -> Iterator[None]:
    machine.images |= {MILVUS_IMAGE: programs.milvus_image, "tools": programs.tool_image}
    with ExitStack() as stack:
        # The operator runs alongside the tests, which have a private mount namespace.
        (machine.folder / "resolv.conf").write_text(resolv_conf(GATEWAY))
        run("mount", "--bind", machine.folder / "resolv.conf", "/etc/resolv.conf")
        stack.callback(run, "umount", "/etc/resolv.conf")
        start_dependencies(stack, machine)
        run("kubectl", "create", "--filename", programs.operator.with_name("crds"))
        wait_until("Milvus is a kind of resource", lambda: call(RESOURCES))
        options = ["--tool-image=tools", "--metrics-bind-address=0", "--health-probe-bind-address=0"]
        stack.enter_context(serving(machine.folder, programs.operator, *options, cwd=programs.operator.parent))
        call(RESOURCES, {"apiVersion": "milvus.io/v1beta1", "kind": "Milvus", "metadata": {"name": NAME}, "spec": SPEC})
        wait_until_healthy(machine, pods=5)
        yield


def wait_until_healthy(machine: Machine, pods: int) -> None:
    def is_healthy() -> bool:
        resource = call(f"{RESOURCES}/{NAME}")
        status = resource.get("status", {})
        is_current = status.get("observedGeneration") == resource["metadata"]["generation"]
        return is_current and status["status"] == "Healthy" and all(c["status"] == "True" for c in status["conditions"])

    def are_ready() -> bool:
        return [is_ready(pod.object) for pod in machine.present(NAME)] == [True] * pods

    wait_until("the operator calls Milvus healthy", lambda: are_ready() and is_healthy(), PATIENCE)
