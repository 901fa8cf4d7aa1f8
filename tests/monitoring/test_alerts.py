"""Tests the shipped alert rules against real faults and against synthetic series."""

import json
import re
import time
from pathlib import Path

import pytest
from local_cluster import CHECKOUT
from prometheus import ALERT_OF, RULES, Prometheus, promtool, scraping
from troubles import TROUBLES
from watched_cluster import WatchedCluster

DAY = 86400
END_MINUTES = 300
READY = [f'roost_ready{{instance="{node}"}}' for node in "123"]
SYNCS = [f'roost_wal_sync_seconds_bucket{{le="{bound}"}}' for bound in ("0.016", "0.128", "+Inf")]
PROBLEM = 'roost_problems{{kind="{}", state="Degraded", instance="{}"}}'

# The series of a healthy cluster, each as (value in the first minute, change per minute).
WELL: dict[str, tuple[float, float]] = {
    **dict.fromkeys(READY, (1, 0)),
    **dict.fromkeys(SYNCS, (0, 100)),
    "roost_raft_voters": (3, 0),
    "roost_raft_leader_changes_total": (0, 0.1),
    "roost_storage_free_bytes": (1e9, -1e5),
    "roost_broken_invariants": (0, 0),
    "roost_collections_unserved": (0, 0),
    "roost_load_oldest_pending_seconds": (300, 0),
    "roost_streaming_channel_unserved_seconds": (5, 0),
    "roost_broadcast_oldest_pending_seconds": (5, 0),
    "roost_checkpoint_lag_seconds": (600, 0),
    'roost_tasks{state="waiting"}': (50, 0),
    'roost_tasks{state="running"}': (1, 0),
    "roost_gc_held": (0, 0),
    'roost_responses_total{outcome="ok"}': (0, 100),
    'roost_responses_total{outcome="refused"}': (0, 100),
    'roost_responses_total{outcome="error"}': (0, 1),
    "roost_backup_failures_total": (1, 0),
    "roost_backup_last_success_timestamp_seconds": (0, 0),
    'roost_tls_certificate_expiry_timestamp_seconds{setting="tls.certificate"}': (15 * DAY, 0),
    'roost_config_info{hash="JOB", instance="1"}': (1, 0),
    'roost_config_info{hash="JOB", instance="2"}': (1, 0),
    PROBLEM.format("member_down", 1): (0, 0),
    # A partitioned node reports the other members as down.
    PROBLEM.format("member_down", 2): (1, 0),
}
# For each alert, the series that replace the healthy ones to make it fire.
ILL: dict[str, dict[str, tuple[float, float]]] = {
    "RoostUnavailable": dict.fromkeys(READY, (0, 0)),
    "RoostOneLossFromOutage": {READY[0]: (0, 0)},
    "RoostMemberDown": {PROBLEM.format("member_down", 1): (1, 0)},
    "RoostLeaderChanges": {"roost_raft_leader_changes_total": (0, 0.5)},
    "RoostDiskFull": {'roost_alarm{kind="NOSPACE", node="3"}': (1, 0)},
    "RoostDiskFills": {"roost_storage_free_bytes": (1e9, -1e6)},
    "RoostSlowDisk": {SYNCS[0]: (0, 90)},
    "RoostStateDamaged": {"roost_broken_invariants": (1, 0)},
    "RoostCollectionUnserved": {"roost_collections_unserved": (1, 0)},
    "RoostLoadStuck": {"roost_load_oldest_pending_seconds": (0, 60)},
    "RoostChannelWithoutNode": {"roost_streaming_channel_unserved_seconds": (0, 60)},
    "RoostDdlStuck": {"roost_broadcast_oldest_pending_seconds": (0, 60)},
    "RoostCheckpointLags": {"roost_checkpoint_lag_seconds": (0, 60)},
    "RoostIndexFails": {PROBLEM.format("index_failing", 1): (1, 0)},
    "RoostTasksWait": {'roost_tasks{state="running"}': (0, 0)},
    "RoostObjectStoreFails": {PROBLEM.format("object_store", 1): (1, 0)},
    "RoostGarbageHeld": {"roost_gc_held": (1, 0)},
    "RoostErrors": {'roost_responses_total{outcome="error"}': (0, 20)},
    "RoostNoBackups": {PROBLEM.format("no_backups", 1): (1, 0)},
    "RoostBackupFails": {"roost_backup_failures_total": (0, 0.02)},
    "RoostCertificateEnds": {'roost_tls_certificate_expiry_timestamp_seconds{setting="tls.certificate"}': (DAY, 0)},
    "RoostNodesDiffer": {'roost_config_info{hash="other", instance="3"}': (1, 0)},
    "RoostProblem": {PROBLEM.format("tasks_failing", 1): (1, 0)},
}


def series(job: str, values: dict[str, tuple[float, float]], minutes: int = END_MINUTES) -> list[dict[str, str]]:
    def named(name: str) -> str:
        metric, _, labels = name.replace("JOB", job).partition("{")
        return f'{metric}{{job="{job}", {labels or "}"}'

    return [{"series": named(name), "values": f"{at:f}{step:+f}x{minutes}"} for name, (at, step) in values.items()]


def check_firing(folder: Path, given: list[dict[str, str]], minute: int, jobs_of_alerts: dict[str, str]) -> None:
    firing = [{"labels": f'{{alertname="{name}", job="{job}"}}', "value": 1} for name, job in jobs_of_alerts.items()]
    query = 'group by (alertname, job) (ALERTS{alertstate="firing"})'
    check = {"expr": query, "eval_time": f"{minute}m", "exp_samples": firing}
    test = {"interval": "1m", "input_series": given, "promql_expr_test": [check]}
    file = folder / "test.yaml"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "5m", "tests": [test]}))
    done = promtool("test", "rules", file)
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_fires_for_its_own_cluster_alone(tmp_path: Path) -> None:
    """One Prometheus scrapes two healthy clusters, and an unhealthy one for each alert."""
    assert {*ILL, "RoostBackupOld"} == set(re.findall(r"alert: (\w+)", RULES.read_text()))
    given = series("well", WELL) + series("single", {READY[0]: (1, 0), "roost_raft_voters": (1, 0)})
    given += [one for name, changes in ILL.items() for one in series(name, WELL | changes)]
    check_firing(tmp_path, given, END_MINUTES, {name: name for name in ILL})


def test_a_cluster_whose_nodes_are_all_gone_is_unavailable(tmp_path: Path) -> None:
    given = series("well", WELL) + series("gone", WELL, minutes=10)
    check_firing(tmp_path, given, 120, {"RoostUnavailable": "gone"})


def test_a_backup_is_old_only_if_there_is_one(tmp_path: Path) -> None:
    name, minutes = "roost_backup_last_success_timestamp_seconds", 27 * 60
    times = {"never": 0, "old": 1, "fresh": 2 * 3600}
    given = [one for job, at in times.items() for one in series(job, {name: (at, 0)}, minutes)]
    check_firing(tmp_path, given, minutes, {"RoostBackupOld": "old"})


def test_every_alert_has_its_texts_and_its_paragraph(prometheus: Prometheus) -> None:
    assert promtool("check", "rules", RULES).returncode == 0
    sections = (CHECKOUT / "docs/alerts.md").read_text().split("\n### ")[1:]
    paragraphs = {section.split("\n")[0]: section for section in sections}
    assert list(paragraphs) == [rule["name"] for rule in prometheus.rules()]
    for rule in prometheus.rules():
        name, texts = rule["name"], rule["annotations"]
        assert texts["summary"] and texts["description"]
        assert texts["runbook_url"].endswith(f"/alerts.md#{name.lower()}")
        assert f"\n\n{rule['labels']['severity'].title()}" in paragraphs[name] and "`roostctl " in paragraphs[name]


def test_a_healthy_cluster_has_no_alert(prometheus: Prometheus) -> None:
    prometheus.wait_until_quiet()


@pytest.mark.long
@pytest.mark.parametrize("trouble", ["no_quorum", "query_node_dead"])
def test_an_outage_fires_within_about_a_minute(cluster: WatchedCluster, tmp_path: Path, trouble: str) -> None:
    with scraping(cluster, tmp_path, as_shipped=True) as prometheus, TROUBLES[trouble](cluster):
        began = time.monotonic()
        prometheus.check_alert(trouble)
        took = time.monotonic() - began
    print(f"{ALERT_OF[trouble]} fired after {took:.0f} s")
    assert took < 75
