"""The volumes and variables of a pod, as a kubelet makes them from the API's objects."""

import base64
import os
import re
import tempfile
from pathlib import Path

from programs import Failed, Json

from kube.control_plane import CORE, call


def secret(name: str) -> dict[str, str]:
    return {key: base64.b64decode(value).decode() for key, value in call(f"{CORE}/secrets/{name}")["data"].items()}


def config_map(source: Json) -> dict[str, str]:
    data: dict[str, str] = call(f"{CORE}/configmaps/{source['name']}")["data"]
    if "items" not in source:
        return data
    return {item["path"]: data[item["key"]] for item in source["items"] if item["key"] in data}


def expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda used: variables.get(used[1], used[0]), text)


def environment(pod: Json, container: Json) -> dict[str, str]:
    found: dict[str, str] = {}
    for variable in container.get("env", []):
        match variable.get("valueFrom"):
            case {"fieldRef": {"fieldPath": path}}:
                section, field = path.split(".")
                value = pod[section][field]
            case {"secretKeyRef": {"name": name, "key": key}}:
                value = secret(name)[key]
            case {"resourceFieldRef": _}:
                value = "4"
            case other:
                assert other is None, other
                value = expand(variable.get("value", ""), found)
        found[variable["name"]] = value
    return found


class Volumes:
    def __init__(self, pod: Json, folder: Path) -> None:
        self._pod, self._folder = pod, folder
        self._group = pod["spec"]["securityContext"].get("fsGroup", 0)
        self._written: dict[Path, dict[str, str]] = {}
        self.paths = {volume["name"]: self._make(volume) for volume in pod["spec"]["volumes"]}
        self.renew()

    def renew(self) -> None:
        for volume in self._pod["spec"]["volumes"]:
            folder = self.paths[volume["name"]]
            if source := volume.get("secret"):
                self._fill(folder, secret(source["secretName"]), source["defaultMode"])
            elif source := volume.get("configMap"):
                self._fill(folder, config_map(source), source["defaultMode"])

    def _make(self, volume: Json) -> Path:
        if "hostPath" in volume:
            return Path(volume["hostPath"]["path"])
        if source := volume.get("persistentVolumeClaim"):
            return self._disk(source["claimName"])
        folder = Path(tempfile.mkdtemp(dir=self._folder))
        self._give_to_group(folder, 0o2777)
        if "projected" in volume:
            token = call(f"{CORE}/serviceaccounts/{self._pod['spec']['serviceAccountName']}/token", {"spec": {}})
            files = {"token": token["status"]["token"], "namespace": "default"}
            self._fill(folder, files | call(f"{CORE}/configmaps/kube-root-ca.crt")["data"], 0o644)
        return folder

    def _disk(self, name: str) -> Path:
        claim = call(f"{CORE}/persistentvolumeclaims/{name}")["metadata"]
        if "deletionTimestamp" in claim:
            raise Failed(f"{name} is being deleted")
        folder = self._folder.parent / f"disk-{claim['uid']}"
        (folder / "lost+found").mkdir(parents=True, exist_ok=True)
        self._give_to_group(folder, 0o2775)
        return folder

    def _fill(self, folder: Path, files: dict[str, str], mode: int) -> None:
        """Replaces all files atomically by swapping one symlink."""
        if self._written.get(folder) == files:
            return
        self._written[folder] = files
        version = Path(tempfile.mkdtemp(prefix="..", dir=folder))
        self._give_to_group(version, 0o2755)
        for name, text in files.items():
            (version / name).write_text(text)
            self._give_to_group(version / name, mode)
            if not (folder / name).is_symlink():
                (folder / name).symlink_to(f"..data/{name}")
        (folder / "..new").symlink_to(version.name)
        (folder / "..new").replace(folder / "..data")

    def _give_to_group(self, path: Path, mode: int) -> None:
        os.chown(path, 0, self._group)
        path.chmod(mode)
