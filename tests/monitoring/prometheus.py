"""A real Prometheus with the shipped rules, and the alert that it must fire for each fault.

    with scraping(cluster, folder) as prometheus:
        with TROUBLES["disk_full"](cluster):
            prometheus.check_alert("disk_full")
        prometheus.wait_until_quiet()
"""

import json
import re
import socket
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from local_cluster import CHECKOUT, NODES
from waiting import wait_for
from watched_cluster import WatchedCluster

RULES = CHECKOUT / "scripts/deploy/monitoring/alerts.yaml"
DASHBOARD = CHECKOUT / "scripts/deploy/monitoring/dashboard.json"
JOB = "roost"
ALERT_OF = {
    "no_quorum": "RoostUnavailable",
    "query_node_dead": "RoostCollectionUnserved",
    "index_fails": "RoostIndexFails",
    "wrong_store_key": "RoostObjectStoreFails",
    "disk_full": "RoostDiskFull",
}
# These alerts have windows of minutes, so earlier tests' faults or a busy machine can trigger them.
REMEMBERING = {"RoostLeaderChanges", "RoostErrors", "RoostSlowDisk"}

Json = dict[str, Any]
# Ignores any HTTP proxy that is set in the environment.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def get(address: str, path: str) -> str:
    with OPENER.open(f"http://{address}{path}", timeout=30) as answer:
        return str(answer.read().decode())


def promtool(*arguments: str | Path, text: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(["promtool", *arguments], input=text, capture_output=True, text=True, timeout=180)


class Prometheus:
    def __init__(self, address: str) -> None:
        self.address = address

    def api(self, path: str, **parameters: str) -> Any:
        return json.loads(get(self.address, f"/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))["data"]

    def values(self, query: str) -> list[float]:
        """Returns the current values, without those that are not numbers."""
        found = [sample["value"][1] for sample in self.api("query", query=query)["result"]]
        return [float(value) for value in found if value != "NaN"]

    def rules(self) -> list[Json]:
        return [rule for group in self.api("rules")["groups"] for rule in group["rules"]]

    def alerts(self, *states: str) -> dict[str, Json]:
        found = self.api("alerts")["alerts"]
        return {alert["labels"]["alertname"]: alert for alert in found if alert["state"] in states}

    def scrapes_all(self) -> bool:
        try:
            return self.values("roost_ready") == [1] * len(NODES)
        except urllib.error.URLError:
            return False

    def check_alert(self, trouble: str) -> None:
        """Waits until the fault's alert fires, and checks that no other fault's alert does."""
        name = ALERT_OF[trouble]
        alert = wait_for(lambda: self.alerts("firing").get(name), lambda: (name, self.alerts("pending", "firing")))
        assert JOB in alert["annotations"]["description"], alert
        assert self.alerts("firing").keys() & ALERT_OF.values() == {name}

    def wait_until_quiet(self) -> None:
        """Waits until the rules have been evaluated, and no alert is even pending."""
        wait_for(self.scrapes_all, "not all nodes are ready")
        wait_for(lambda: all(rule["health"] == "ok" for rule in self.rules()), self.rules)
        active = ("pending", "firing")
        wait_for(lambda: self.alerts(*active).keys() <= REMEMBERING, lambda: self.alerts(*active))


def hurried(rules: str) -> str:
    """Shortens the durations of the faults' alerts."""
    for name in ALERT_OF.values():
        rules, count = re.subn(rf"(alert: {name}\n.*?for: )\w+", r"\g<1>2s", rules, count=1, flags=re.DOTALL)
        assert count == 1, name
    return re.sub(r"interval: \w+", "interval: 1s", rules)


def free_address() -> str:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


@contextmanager
def scraping(cluster: WatchedCluster, folder: Path, as_shipped: bool = False) -> Iterator[Prometheus]:
    """Runs Prometheus in an empty folder. Unless `as_shipped`, it scrapes each second and alerts within seconds."""
    (folder / "rules.yaml").write_text(RULES.read_text() if as_shipped else hurried(RULES.read_text()))
    targets = [{"targets": [cluster.http(node) for node in NODES]}]
    job = {"job_name": JOB, "scrape_interval": "15s" if as_shipped else "1s", "static_configs": targets}
    (folder / "prometheus.yaml").write_text(json.dumps({"rule_files": ["rules.yaml"], "scrape_configs": [job]}))
    prometheus = Prometheus(free_address())
    listen = f"--web.listen-address={prometheus.address}"
    command = ["prometheus", "--config.file=prometheus.yaml", "--storage.tsdb.path=data", listen]
    with (folder / "log").open("w") as log, subprocess.Popen(command, cwd=folder, stderr=log) as server:
        try:
            wait_for(prometheus.scrapes_all, (folder / "log").read_text)
            yield prometheus
        finally:
            server.kill()
