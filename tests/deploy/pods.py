"""Renders the chart, and does a kubelet's work for its pods: volumes, variables, the command and probes."""

import base64
import http.client
import json
import os
import re
import ssl
import tempfile
from contextlib import closing
from pathlib import Path

import yaml
from containers import Container, Network, bind, image_spec
from programs import HELM, Json, run, wait_until

IMAGE = "--set=image.repository=registry.example.com/roost"
NAMES = ["roost-0", "roost-1", "roost-2"]


def render(chart: Path, *options: str) -> dict[str, Json]:
    """Returns the objects by KIND/NAME."""
    text = run(HELM, "template", "roost", chart, "--namespace=default", IMAGE, *options)
    return {f"{found['kind']}/{found['metadata']['name']}": found for found in yaml.safe_load_all(text)}


class Pods:
    def __init__(self, chart: Path, bundle: Path, network: Network) -> None:
        self.chart, self.bundle, self.network = chart, bundle, network
        self.secrets: dict[str, dict[str, str]] = {}
        self.running: dict[str, Container] = {}

    def deploy(self, *options: str) -> None:
        """Replaces all pods with those of these values."""
        for container in self.running.values():
            container.stop("KILL")
        self.objects = render(self.chart, *options)
        generated = self.objects["Secret/roost"]["data"]
        self.secrets.setdefault("roost", {key: base64.b64decode(value).decode() for key, value in generated.items()})
        self.stateful_set = self.objects["StatefulSet/roost"]["spec"]
        self.pod = self.stateful_set["template"]["spec"]
        [self.container] = self.pod["containers"]
        for name in NAMES:
            self.start(name)

    def start(self, name: str) -> None:
        user = self.pod["securityContext"]
        spec = image_spec(self.bundle, self.environment(name))
        spec["hostname"] = name
        spec["root"]["readonly"] = self.container["securityContext"]["readOnlyRootFilesystem"]
        process = spec["process"]
        process["args"] = self.container["command"]
        process["user"] = {"uid": user["runAsUser"], "gid": user["runAsGroup"], "additionalGids": [user["fsGroup"]]}
        volumes = {volume["name"]: self.volume(volume) for volume in self.pod["volumes"]}
        [claim] = self.stateful_set["volumeClaimTemplates"]
        volumes[claim["metadata"]["name"]] = self.disk(name)
        for mount in self.container["volumeMounts"]:
            spec["mounts"].append(bind(volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False)))
        host = f"{name}.{self.stateful_set['serviceName']}.default.svc.cluster.local"
        self.running[name] = self.network.start(host, spec)

    def environment(self, name: str) -> dict[str, str]:
        found: dict[str, str] = {}
        for variable in self.container["env"]:
            if variable.get("valueFrom") == {"fieldRef": {"fieldPath": "metadata.name"}}:
                found[variable["name"]] = name
            else:
                found[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda used: found[used[1]], variable["value"])
        return found

    def disk(self, name: str) -> Path:
        folder = self.network.folder / f"data-{name}"
        (folder / "lost+found").mkdir(parents=True, exist_ok=True)
        self.give_to_group(folder, 0o2775)
        return folder

    def volume(self, volume: Json) -> Path:
        if "hostPath" in volume:
            return Path(volume["hostPath"]["path"])
        folder = Path(tempfile.mkdtemp(dir=self.network.folder))
        self.give_to_group(folder, 0o2777)
        if source := volume.get("secret"):
            self.fill(folder, self.secrets[source["secretName"]], source["defaultMode"])
        elif source := volume.get("configMap"):
            self.fill(folder, self.objects[f"ConfigMap/{source['name']}"]["data"], 0o644)
        return folder

    def fill(self, folder: Path, files: dict[str, str], mode: int) -> None:
        (folder / "..data").mkdir()
        for name, text in files.items():
            (folder / name).symlink_to(f"..data/{name}")
            (folder / name).write_text(text)
            self.give_to_group(folder / name, mode)

    def give_to_group(self, path: Path, mode: int) -> None:
        os.chown(path, 0, self.pod["securityContext"]["fsGroup"])
        path.chmod(mode)

    def passes(self, name: str, probe: str) -> bool:
        assert self.running[name].runc.poll() is None, f"{name} has exited"
        request = self.container[probe]["httpGet"]
        [port] = [port["containerPort"] for port in self.container["ports"] if port["name"] == request["port"]]
        address = self.running[name].address
        connection = http.client.HTTPConnection(address, port, timeout=5)
        if request["scheme"] == "HTTPS":
            # A kubelet verifies no certificate, and has none.
            connection = http.client.HTTPSConnection(address, port, timeout=5, context=ssl._create_unverified_context())
        with closing(connection):
            connection.request("GET", request["path"])
            return connection.getresponse().status == 200

    def wait_until_ready(self) -> None:
        probes = [(name, probe) for name in NAMES for probe in ("startupProbe", "livenessProbe", "readinessProbe")]
        wait_until("all probes pass", lambda: all(self.passes(name, probe) for name, probe in probes))


def shared_folder(folder: Path, destination: str) -> list[str]:
    """Returns the options that mount a new folder in all pods."""
    folder.mkdir()
    folder.chmod(0o777)
    volumes = json.dumps([{"name": "shared", "hostPath": {"path": str(folder)}}])
    mounts = json.dumps([{"name": "shared", "mountPath": destination}])
    return [f"--set-json=extraVolumes={volumes}", f"--set-json=extraVolumeMounts={mounts}"]
