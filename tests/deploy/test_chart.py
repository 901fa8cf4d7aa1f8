"""Tests the Kubernetes objects that the Helm chart renders."""

from pathlib import Path

import kubernetes_validate
import pytest
import yaml
from programs import DEPLOY, HELM, IMAGE, Failed, Json, run

OTHER_VALUES = [
    *(f"--values={DEPLOY}/milvus/roost/{name}.yaml" for name in ("values", "tls", "s3")),
    "--set=replicas=5,maintenance=true,antiAffinity.required=false,persistence.storageClass=fast",
    "--set=podLabels.a=b,podAnnotations.c=d,extraEnv[0].name=E,extraEnv[0].value=f",
]

MONITORING = "--set=" + ",".join(f"monitoring.{part}.enabled=true" for part in ("podMonitor", "rules", "dashboard"))


def render(chart: Path, *options: str) -> dict[str, Json]:
    """Returns the objects by KIND/NAME."""
    text = run(HELM, "template", "roost", chart, "--namespace=default", IMAGE, *options)
    return {f"{found['kind']}/{found['metadata']['name']}": found for found in yaml.safe_load_all(text)}


@pytest.mark.parametrize(("values", "count"), [([], 12), (OTHER_VALUES, 9), (["--set=rollout.enabled=false"], 8)])
def test_objects_fit_the_schemas_of_kubernetes(chart: Path, values: list[str], count: int) -> None:
    run(HELM, "lint", "--strict", chart, IMAGE, *values)
    objects = render(chart, *values)
    assert len(objects) == count
    for found in objects.values():
        kubernetes_validate.validate(found, "1.34", strict=True)


@pytest.mark.parametrize(
    "value", ["replicas=2", "replicaCount=3", "tls.mode=on", "image.repository=", "monitoring.rules.enabled=1"]
)
def test_a_bad_value_is_named(chart: Path, value: str) -> None:
    with pytest.raises(Failed, match=value.split("=")[0]):
        render(chart, f"--set={value}")


def test_clients_need_passwords_unless_a_value_says_otherwise(chart: Path) -> None:
    def settings(*options: str) -> Json:
        return dict(yaml.safe_load(render(chart, *options)["ConfigMap/roost"]["data"]["roost.yaml"]))

    assert settings()["security"]["authorization_enabled"]
    assert not settings("--set=config.security.authorization_enabled=false")["security"]["authorization_enabled"]
    assert settings("--set=milvus.configMap=mine")["security"]["authorization_enabled"]


@pytest.mark.parametrize(
    ("value", "modes"),
    [
        ("replicas=3", {"CLIENT": "off", "INTERNAL": "off", "HTTP": "off"}),
        ("milvus.configMap=mine", {"CLIENT": "allow", "INTERNAL": "allow", "HTTP": "off"}),
        ("config.tls.client.verify_clients=true,config.tls.http.mode=require", {"INTERNAL": "off"}),
        ("tls.existingSecret=mine", {}),
        ("image.tag=0.5.0", {}),
    ],
)
def test_cleartext_is_named_only_where_no_value_gives_a_mode(chart: Path, value: str, modes: dict[str, str]) -> None:
    [container] = render(chart, f"--set={value}")["StatefulSet/roost"]["spec"]["template"]["spec"]["containers"]
    named = {one["name"].split("_")[2]: one["value"] for one in container["env"] if one["name"].startswith("ROOST_TLS")}
    assert named == modes


@pytest.mark.parametrize(
    ("value", "variables"),
    [
        ("config.backup.keep=3", ["store", "6h"]),
        ("config.backup.schedule=1h", ["store"]),
        ("config.backup.url=/mine", []),
        ("config.backup.external=true", []),
        ("extraEnv[0].name=ROOST_BACKUP_URL,extraEnv[0].value=/mine", ["/mine"]),
        ("defaultBackups=false", []),
    ],
)
def test_default_backups_give_way_and_do_not_reach_old_pods(chart: Path, value: str, variables: list[str]) -> None:
    objects = render(chart, f"--set={value}")
    [container] = objects["StatefulSet/roost"]["spec"]["template"]["spec"]["containers"]
    assert [one["value"] for one in container["env"] if one["name"].startswith("ROOST_BACKUP_")] == variables
    assert "store" not in objects["ConfigMap/roost"]["data"]["roost.yaml"]


def test_the_ids_can_be_left_to_the_platform(chart: Path) -> None:
    objects = render(chart, *(f"--set=podSecurityContext.{key}=null" for key in ("runAsUser", "runAsGroup", "fsGroup")))
    for name in ("StatefulSet/roost", "Deployment/roost-rollout"):
        assert "65532" not in str(objects[name])


def test_an_existing_secret_is_mounted_and_none_is_made(chart: Path) -> None:
    objects = render(chart, "--set=existingSecret=mine")
    assert not [name for name in objects if name.startswith("Secret/")]
    volumes = objects["StatefulSet/roost"]["spec"]["template"]["spec"]["volumes"]
    assert [volume["secret"]["secretName"] for volume in volumes if "secret" in volume] == ["mine"]


@pytest.mark.parametrize("values", [[], ["--set-json=networkPolicy.milvus=[],networkPolicy.monitoring=[]"]])
def test_only_the_port_of_clients_is_open_to_all(chart: Path, values: list[str]) -> None:
    rules = render(chart, *values)["NetworkPolicy/roost"]["spec"]["ingress"]
    assert [rule["ports"] for rule in rules if not rule.get("from")] == [[{"port": 19530}]]


def test_only_roost_and_monitoring_reach_the_pods_of_a_new_milvus(chart: Path) -> None:
    objects = render(chart, f"--values={DEPLOY}/milvus/roost/values.yaml")
    policy = objects["NetworkPolicy/roost-milvus"]["spec"]
    milvus = {"matchLabels": {"app.kubernetes.io/name": "milvus", "app.kubernetes.io/instance": "milvus"}}
    roost = objects["StatefulSet/roost"]["spec"]["selector"]
    monitoring = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}
    assert policy["podSelector"] == milvus
    assert policy["ingress"] == [
        {"from": [{"podSelector": milvus}, {"podSelector": roost}]},
        {"from": [monitoring], "ports": [{"port": 9091}]},
    ]


@pytest.mark.parametrize("value", ["tls.mode=allow", "config.tls.http.mode=off"])
def test_probes_follow_the_mode_of_their_listener(chart: Path, value: str) -> None:
    pod = render(chart, f"--set=tls.existingSecret=mine,{value}")["StatefulSet/roost"]["spec"]["template"]["spec"]
    assert pod["containers"][0]["livenessProbe"]["httpGet"]["scheme"] == "HTTP"


@pytest.mark.parametrize(("resource", "files"), [("milvus", ["values"]), ("milvus-tls-s3", ["values", "tls", "s3"])])
def test_the_operator_gets_the_nodes_and_the_bucket_of_roost(chart: Path, resource: str, files: list[str]) -> None:
    objects = render(chart, *(f"--values={DEPLOY}/milvus/roost/{name}.yaml" for name in files))
    roost = yaml.safe_load(objects["ConfigMap/roost"]["data"]["roost.yaml"])
    milvus = yaml.safe_load((DEPLOY / f"milvus/operator/{resource}.yaml").read_text())["spec"]
    endpoints = [peer.replace(":23125", ":19530") for peer in roost["cluster"]["join"]]
    assert milvus["dependencies"]["etcd"]["endpoints"] == endpoints
    assert milvus["config"]["minio"]["bucketName"] == roost["object_storage"]["bucket"]
    assert milvus["config"]["minio"]["rootPath"] == roost["object_storage"]["root_path"]


def test_the_monitor_scrapes_the_pods_with_tls_and_the_labels_of_milvus(chart: Path) -> None:
    values = "--set=tls.existingSecret=mine,monitoring.labels.release=stack,monitoring.podMonitor.milvusRelease=big"
    objects = render(chart, MONITORING, values)
    monitor, pod = objects["PodMonitor/roost"], objects["StatefulSet/roost"]["spec"]["template"]
    assert monitor["metadata"]["labels"]["release"] == "stack"
    assert monitor["spec"]["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
    [endpoint] = monitor["spec"]["podMetricsEndpoints"]
    assert {"name": endpoint["port"], "containerPort": 9091} in pod["spec"]["containers"][0]["ports"]
    assert (endpoint["scheme"], endpoint["tlsConfig"]["ca"]["secret"]["name"]) == ("https", "mine")
    labels = {one["targetLabel"]: one["replacement"] for one in endpoint["relabelings"]}
    assert labels == {"job": "default/roost", "app_kubernetes_io_name": "milvus", "app_kubernetes_io_instance": "big"}


def test_the_rules_of_a_release_fire_only_for_its_pods(chart: Path, tmp_path: Path) -> None:
    values = "--set=monitoring.rules.disabled[0]=RoostBackupOld,monitoring.rules.runbookUrl=https://example.com/a"
    rules = render(chart, MONITORING, values)["PrometheusRule/roost"]["spec"]
    links = {rule["alert"]: rule["annotations"]["runbook_url"] for rule in rules["groups"][0]["rules"]}
    assert links["RoostDiskFull"] == "https://example.com/a#roostdiskfull" and "RoostBackupOld" not in links
    down = [{"series": f'roost_ready{{job="{job}"}}', "values": "0x3"} for job in ("default/roost", "other/roost")]
    fired = [{"labels": '{alertname="RoostUnavailable", job="default/roost"}', "value": 1}]
    check = {"expr": "count by (alertname, job) (ALERTS)", "eval_time": "2m", "exp_samples": fired}
    test = {"rule_files": ["rules.yaml"], "tests": [{"input_series": down, "promql_expr_test": [check]}]}
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(rules))
    (tmp_path / "test.yaml").write_text(yaml.safe_dump(test))
    run("promtool", "test", "rules", tmp_path / "test.yaml")


def test_the_dashboard_is_the_shipped_one(chart: Path) -> None:
    found = render(chart, MONITORING)["ConfigMap/roost-dashboard"]
    kubernetes_validate.validate(found, "1.34", strict=True)
    assert found["metadata"]["labels"]["grafana_dashboard"] == "1"
    assert found["data"]["roost.json"] == (DEPLOY / "monitoring/dashboard.json").read_text()
