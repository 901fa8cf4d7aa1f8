"""What /metrics and `roostctl storage list` say about a real cluster, and the dashboard's queries."""

import json
import os
import re
import ssl
import subprocess
import time
from pathlib import Path

from local_cluster import CHECKOUT, NODES, LocalCluster
from object_stores import place
from prometheus import DASHBOARD, JOB, RULES, Prometheus, get, promtool
from waiting import wait_for
from watched_cluster import COLLECTION, ROWS, WatchedCluster

# Names exempt from linting, because they are already released or come from Milvus.
REMARKED = {"roost_tso_bound_ms", "milvus_rootcoord_ddl_req_count"}
# Only a node with TLS exports this metric.
EXPIRY = "roost_tls_certificate_expiry_timestamp_seconds"
PAGE = CHECKOUT / "docs/reference/metrics.md"
HEAD = "| Metric | Type | Labels | Meaning |\n| --- | --- | --- | --- |\n"
VARIABLES = {"$job": JOB, "$cluster": ".*", "$namespace": ".*", "$__rate_interval": "1m"}


def scrape(cluster: LocalCluster, node: int) -> str:
    return get(f"127.0.0.1:{cluster.ports(node)[3]}", "/metrics")


def samples(text: str) -> dict[str, float]:
    lines = (line.rpartition(" ") for line in text.splitlines() if not line.startswith("#"))
    return {name: float(value) for name, _, value in lines}


def wait_for_sums(cluster: LocalCluster, wanted: dict[str, float], nodes: tuple[int, ...] = NODES) -> None:
    """Waits until the samples that match each pattern add up to its value, over all these nodes."""

    def sums() -> dict[str, float | None]:
        found = [pair for node in nodes for pair in samples(scrape(cluster, node)).items()]
        matching = {pattern: [value for name, value in found if re.match(pattern, name)] for pattern in wanted}
        return {pattern: sum(values) if values else None for pattern, values in matching.items()}

    wait_for(lambda: sums() == wanted, sums)


def test_promtool_remarks_only_on_names_that_must_stay(cluster: WatchedCluster) -> None:
    for node in NODES:
        remarks = promtool("check", "metrics", text=scrape(cluster, node)).stderr.splitlines()
        assert {"roost_tso_bound_ms"} <= {remark.split()[0] for remark in remarks} <= REMARKED, remarks


def test_the_rules_the_dashboard_and_the_manual_name_real_metrics(cluster: WatchedCluster) -> None:
    texts = [file.read_text() for file in (RULES, DASHBOARD, CHECKOUT / "docs/monitoring.md")]
    texts.append(PAGE.read_text().partition(HEAD)[0])
    named = {name.removesuffix("_bucket") for name in re.findall(r"\b(?:roost|process)_\w*[a-z]\b", "".join(texts))}

    def missing() -> set[str]:
        return named - set(re.findall(r"# TYPE (\w+)", scrape(cluster, cluster.leader())))

    wait_for(lambda: missing() == {EXPIRY}, missing)


def described(text: str) -> dict[str, str]:
    """Returns the manual's row for each metric of a scrape that has samples."""
    rows = {}
    for name, about, kind, lines in re.findall(r"^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n((?:\w.*\n)+)", text, re.M):
        labels = ", ".join(sorted(set(re.findall(r'[{,](\w+)="', lines)) - {"le"}))
        rows[name] = f"| `{name}` | {kind} | {labels} | {about.removesuffix('.')} |\n"
    return rows


def meaning(row: str) -> str:
    return row.split("|")[4].strip()


def test_the_manual_has_every_metric(cluster: WatchedCluster) -> None:
    wait_for(lambda: "roost_rows" in scrape(cluster, cluster.leader()), "the leader has no figures")
    prose, table = PAGE.read_text().split(HEAD)
    scraped = described("".join(scrape(cluster, node) for node in NODES))
    source = "".join(file.read_text() for folder in ("src", "raft/src") for file in (CHECKOUT / folder).rglob("*.rs"))
    # A metric that has no samples now keeps its row while the source has its help text, unless it was renamed.
    helps = set(map(meaning, scraped.values()))
    listed = {row.split("`")[1]: row for row in table.splitlines(keepends=True)}
    kept = {name: row for name, row in listed.items() if meaning(row) not in helps and f'"{meaning(row)}' in source}
    wanted = "".join(row for _, row in sorted((kept | scraped).items()))
    if "UPDATE_MANUAL" in os.environ:
        PAGE.write_text(prose + HEAD + wanted)
    else:
        assert table == wanted, f"run this test with UPDATE_MANUAL=1 to rewrite {PAGE}"


def test_every_panel_has_data(cluster: WatchedCluster, prometheus: Prometheus) -> None:
    panels = json.loads(DASHBOARD.read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    assert len(queries) > 30

    def empty() -> list[str]:
        cluster.client().list_collections()
        return [query for query in queries if not prometheus.values(re.sub(r"\$\w+", lambda v: VARIABLES[v[0]], query))]

    wait_for(lambda: not empty(), empty)


def test_sums_over_the_nodes_stay_right_when_the_leader_changes(cluster: WatchedCluster) -> None:
    listed = cluster.ctl("segment", "list", "--collection", COLLECTION)["segments"]
    size = sum(segment["disk_bytes"] for segment in listed if segment["state"] != "dropped")
    wanted: dict[str, float] = {
        "roost_ready": 3,
        "roost_raft_is_leader": 1,
        "roost_tso_serving": 1,
        'roost_catalog_objects{kind="collection"': 1,
        'roost_catalog_objects{kind="index"': 1,
        "roost_rows": ROWS,
        "roost_collections_loaded": 1,
        "roost_collections_unserved": 0,
        "roost_streaming_channel_unserved_seconds": 0,
        'roost_object_store_bytes{kind="data"': size,
        "milvus_rootcoord_collection_num": 1,
        "milvus_rootcoord_proxy_num": 1,
        "milvus_datacoord_datanode_num": 1,
        f'milvus_datacoord_stored_rows_num.*collection_name="{COLLECTION}"': ROWS,
        "milvus_datacoord_stored_binlog_size": size,
    }
    wait_for_sums(cluster, wanted)
    old = cluster.leader()
    changes = samples(scrape(cluster, old))["roost_raft_leader_changes_total"]
    cluster.ctl("leader", "transfer")
    wait_for_sums(cluster, wanted)
    wait_for_sums(cluster, {"roost_raft_leader_changes_total": changes + 1, "roost_serving_round_seconds": 0}, (old,))
    cluster.wait_until_well()


def test_a_leader_without_a_quorum_claims_nothing_and_its_certificate_has_an_end(tmp_path: Path) -> None:
    subprocess.run([place("ROOSTCTL"), "cert", "create", "--dir", tmp_path, "localhost"], check=True)
    certificate = tmp_path / "localhost/node.crt"
    tls = {"ROOST_TLS_CERTIFICATE": str(certificate), "ROOST_TLS_KEY": str(tmp_path / "localhost/node.key")}
    end = subprocess.check_output(["openssl", "x509", "-noout", "-enddate", "-in", certificate], text=True)
    with LocalCluster(tmp_path / "cluster", ROOST_TLS_CLIENT_MODE="allow", **tls).running(wipe=False) as cluster:
        leader = cluster.leader()
        claims = ["roost_ready", "roost_raft_has_leader", "roost_raft_is_leader", "roost_tso_serving"]
        expiry = {EXPIRY: ssl.cert_time_to_seconds(end.strip().partition("=")[2])}
        wait_for_sums(cluster, {**dict.fromkeys(claims, 1), "roost_rows": 0, **expiry}, (leader,))
        for node in set(NODES) - {leader}:
            cluster.kill(node)
        wait_for_sums(cluster, dict.fromkeys(claims, 0), (leader,))
        assert not re.search("^(roost_rows|milvus_rootcoord_timestamp)", scrape(cluster, leader), re.MULTILINE)


def test_storage_shows_a_collection_at_once_and_its_files_after_its_drop(cluster: WatchedCluster) -> None:
    def line(name: str) -> dict[str, object]:
        [found] = cluster.ctl("storage", "list", "--match", name.upper())["collections"]
        return dict(found)

    wait_for(lambda: line(COLLECTION)["index_bytes"], "the index has no size")
    assert line(COLLECTION).items() >= {"database": "default", "rows": ROWS, "load_percent": 100}.items()
    cluster.create_with_rows("letters")
    assert line("letters").items() >= {"dropped": False, "load_percent": None}.items()
    cluster.client().drop_collection("letters")
    assert line("letters")["dropped"]
    wait_for(lambda: line("letters")["garbage_bytes"] and not line("letters")["data_bytes"], lambda: line("letters"))
    assert time.time() + 3600 < float(str(line("letters")["garbage_due_ms"])) / 1000
    cluster.ctl("gc", "pause", "--minutes", "1")
    assert "pause" in str(line("letters")["garbage_waits_for"])
    cluster.ctl("gc", "resume")
    assert cluster.try_ctl("storage", "list", "--db", "nowhere").returncode == 1


def test_a_task_shows_its_age_and_its_error(cluster: WatchedCluster) -> None:
    number, _ = cluster.simulated("datanode")
    cluster.create_with_rows("drafts")
    cluster.sim("switch", number, "--full-disk")
    began_ms = time.time() * 1000
    try:
        cluster.create_index("drafts", "DISKANN", wait=False)
        [task] = wait_for(lambda: [one for one in cluster.ctl("task", "list")["tasks"] if one["failures"] > 1], "none")
        assert (task["kind"], task["database"], task["collection"]) == ("index", "default", "drafts")
        assert task["error"] in task["waits_for"] and began_ms - 1000 < task["created_ms"] <= time.time() * 1000
        wait_for_sums(cluster, {'roost_tasks{kind="index"': 1})
    finally:
        cluster.sim("switch", number)
        cluster.client().drop_collection("drafts")
        cluster.wait_until_well()
