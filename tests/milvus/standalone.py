"""A standalone Milvus as its own guide installs it, and the services of scripts/deploy/standalone.yaml."""

import json
import os
import re
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from deployment import PROXY_PORT, ROOT, Milvus, assert_isolated, forwards, link_doubled_root
from moving import GRACE_SECONDS, ROOST_COLLECTS
from object_stores import place
from processes import PATIENCE_SECONDS, Process, eventually
from pymilvus import MilvusClient
from sandboxes import Sandboxes, Service

CHECKOUT = Path(__file__).parents[2]
DEPLOY = CHECKOUT / "scripts/deploy"
SERVICES = ("roost", "milvus", "datanode")
HEALTH = (9091, "/healthz")
ETCD_HEALTH = (2379, "/health")
# Roost must take these from the user's file.
USER_YAML = """\
common.security.authorizationEnabled: true
quotaAndLimits.flushRate.enabled: false
dataCoord.compaction.enableAutoCompaction: false
rootCoord.dmlChannelNum: 4
"""
EMBEDDED = {
    "DEPLOY_MODE": "STANDALONE",
    "ETCD_USE_EMBED": "true",
    "ETCD_DATA_DIR": "/var/lib/milvus/etcd",
    "ETCD_CONFIG_PATH": "/milvus/configs/embedEtcd.yaml",
    "COMMON_STORAGETYPE": "local",
}
WITH_SERVERS = {"ETCD_ENDPOINTS": "etcd:2379", "MINIO_ADDRESS": "minio:9000"}
ETCD_YAML = "listen-client-urls: http://0.0.0.0:2379\nadvertise-client-urls: http://0.0.0.0:2379\n"


class Standalone:
    def __init__(self, milvus: Milvus, home: Path, stack: ExitStack, kind: str) -> None:
        """`kind` is "script" or "Compose", as in the comments of the manual's commands."""
        assert_isolated()
        self.kind = kind
        self.home = home
        self.sandboxes = Sandboxes(home, stack)
        self.folder = home / "installation"
        self.roost_settings = ROOST_COLLECTS
        self._milvus = milvus
        # The service that has the host's port for clients.
        self._published = "embedded" if kind == "script" else "standalone"
        for folder in ("roost", "volumes/milvus/data", "volumes/minio", "volumes/roost"):
            (self.folder / folder).mkdir(parents=True)
        link_doubled_root(self.folder / "volumes/milvus/data", Path("/var/lib/milvus/data"))
        (self.folder / "user.yaml").write_text(USER_YAML)
        shutil.copyfile(DEPLOY / "standalone.yaml", self.folder / "roost/compose.yaml")
        shutil.copytree(milvus.configs, home / "configs")
        (home / "configs/embedEtcd.yaml").write_text(ETCD_YAML)

    def from_manual(self, pattern: str, page_name: str = "migration.md") -> str:
        """Returns the manual's only command that matches the pattern for this kind of installation."""
        page = (CHECKOUT / "docs" / page_name).read_text()
        section = page.split("## A standalone Milvus\n")[1].split("\n## ")[0]
        lines = "".join(re.findall(r"```sh\n(.*?)```", section, re.DOTALL)).splitlines()
        commands = (line.partition(" # ") for line in lines if re.search(pattern, line))
        [command] = [command for command, _, kind in commands if kind in ("", self.kind)]
        return command

    def follow_manual(self, pattern: str) -> None:
        subprocess.run(["sh", "-ec", self.from_manual(pattern)], cwd=self.folder / "roost", check=True)

    def write_variables(self) -> None:
        for pattern in ("for name in", "MILVUS_VERSION", ">milvus.env"):
            self.follow_manual(pattern)

    def copy_indexes_out(self) -> None:
        """Imitates the manual's `docker cp`."""
        for folder in ("index_files", "text_log"):
            *_, source, target = self.from_manual(f"docker cp .*{folder}").split()
            inside = self.sandboxes.root("embedded") / source.removeprefix("milvus-standalone:/")
            if inside.exists():
                shutil.copytree(inside, self.folder / "roost" / target / folder, dirs_exist_ok=True)

    def kill_services(self) -> None:
        for process in (self.sandboxes.processes[name] for name in SERVICES):
            assert process.running, f"see {process.log}"
            process.kill()

    def restart_services(self) -> None:
        for process in (self.sandboxes.processes[name] for name in SERVICES):
            process.start()
            process.wait_until_ready()

    def start(self) -> None:
        if self.kind == "Compose":
            self._start_servers()
        mounts = {
            "/var/lib/milvus": self.folder / "volumes/milvus",
            "/milvus/configs/user.yaml": self.folder / "user.yaml",
        }
        name, variables = ("embedded", EMBEDDED) if self.kind == "script" else ("standalone", WITH_SERVERS)
        self._start_milvus(name, ["milvus", "run", "standalone"], variables, mounts).wait_until_ready()
        self.wait_for_proxy()

    def stop(self, name: str) -> None:
        self.sandboxes.processes[name].stop_within(GRACE_SECONDS)

    def wait_for_proxy(self) -> None:
        eventually("the proxy serves", lambda: forwards(self.uri, self.root))

    def compose_up(self, *chosen: str) -> list[str]:
        """Starts the services that Compose would start. Returns their names."""
        compose = next((place("ROOST_SERVERS") / "compose").rglob("docker-compose"))
        rendered = subprocess.check_output([compose, "config", "--format=json", *chosen], cwd=self.folder / "roost")
        services = json.loads(rendered)["services"]
        for name, service in services.items():
            if any(port.get("published") == str(PROXY_PORT) for port in service.get("ports", [])):
                self._published = name
        names = sorted(services.keys() - self.sandboxes.processes.keys())
        for name in names:
            self._start_service(name, services[name]).wait_until_ready()
        return names

    @property
    def uri(self) -> str:
        return f"http://{self.sandboxes.addresses[self._published]}:{PROXY_PORT}"

    @property
    def root(self) -> str:
        """Roost replaces the published password of root."""
        if "milvus" not in self.sandboxes.addresses:
            return ROOT
        [password] = re.findall("^ROOT_PASSWORD=(.*)", (self.folder / "roost/.env").read_text(), re.MULTILINE)
        return f"root:{password}"

    def client(self, token: str | None = None, database: str = "default") -> MilvusClient:
        token = self.root if token is None else token
        return MilvusClient(self.uri, token=token, db_name=database, dedicated=True, timeout=PATIENCE_SECONDS)

    def try_ctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        options = ("-o", "json", "--timeout", f"{PATIENCE_SECONDS:.0f}")
        return self.sandboxes.execute("roost", "roostctl", *options, *arguments)

    def ctl(self, *arguments: str) -> Any:
        done = self.try_ctl(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    def segments_with_files(self) -> set[int]:
        """MinIO keeps its objects in folders of the same names."""
        root = "milvus/data" if self.kind == "script" else "minio/a-bucket/files"
        files = (self.folder / "volumes" / root).glob("insert_log/*/*/*/*/*")
        return {int(file.parents[1].name) for file in files}

    def _start_servers(self) -> None:
        etcd = ["etcd", "--config-file", str(self.home / "configs/embedEtcd.yaml")]
        self.sandboxes.start("etcd", Service(etcd, ETCD_HEALTH)).wait_until_ready()
        minio = [str(place("ROOST_SERVERS") / "minio/bin/minio"), "server", str(self.folder / "volumes/minio")]
        variables = {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
        self.sandboxes.start("minio", Service(minio, (9000, "/minio/health/cluster"), variables)).wait_until_ready()

    def _start_service(self, name: str, service: Any) -> Process:
        mounts = {volume["target"]: Path(volume["source"]) for volume in service["volumes"]}
        if service["image"].startswith("milvusdb/"):
            folder = service["working_dir"]
            return self._start_milvus(name, service["command"], service["environment"], mounts, folder)
        if name == "etcd":
            return self.sandboxes.start(name, Service(service["command"], ETCD_HEALTH, {}, mounts))
        image = json.loads((DEPLOY / "image/config.json").read_text())
        mounts["/etc/roost/roost.yaml"] = DEPLOY / "image/roost.yaml"
        # An unoptimised build needs larger stacks.
        build = {"PATH": f"{place('BIN_DIR')}:{os.environ['PATH']}", "RUST_MIN_STACK": "16777216"}
        variables = build | self.roost_settings | service["environment"]
        command = image["Entrypoint"] + image["Cmd"]
        return self.sandboxes.start(name, Service(command, (9091, "/readyz"), variables, mounts))

    def _start_milvus(
        self, name: str, command: list[str], variables: dict[str, str], mounts: dict[str, Path], folder: str = "/milvus"
    ) -> Process:
        image = {"LD_LIBRARY_PATH": self._milvus.libraries, "AWS_EC2_METADATA_DISABLED": "true"}
        mounts = {"/milvus/configs": self.home / "configs"} | mounts
        command = [str(self._milvus.program), *command[1:]]
        return self.sandboxes.start(name, Service(command, HEALTH, image | variables, mounts, folder))
