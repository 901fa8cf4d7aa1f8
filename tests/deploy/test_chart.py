"""The chart's objects."""

from pathlib import Path

import kubernetes_validate
import pytest
import yaml
from pods import IMAGE, render
from programs import DEPLOY, HELM, Failed, run

OTHER_VALUES = [
    *(f"--values={DEPLOY}/milvus/roost/{name}.yaml" for name in ("values", "tls", "s3")),
    "--set=replicas=5,maintenance=true,antiAffinity.required=false,persistence.storageClass=fast",
    "--set=podLabels.a=b,podAnnotations.c=d,extraEnv[0].name=E,extraEnv[0].value=f",
]


@pytest.mark.parametrize("values", [[], OTHER_VALUES])
def test_objects_fit_the_schemas_of_kubernetes(chart: Path, values: list[str]) -> None:
    run(HELM, "lint", "--strict", chart, IMAGE, *values)
    objects = render(chart, *values)
    assert len(objects) == 8
    for found in objects.values():
        kubernetes_validate.validate(found, "1.34", strict=True)


@pytest.mark.parametrize("value", ["replicas=2", "replicaCount=3", "tls.mode=on", "image.repository="])
def test_a_bad_value_is_named(chart: Path, value: str) -> None:
    with pytest.raises(Failed, match=value.split("=")[0]):
        render(chart, f"--set={value}")


def test_an_existing_secret_is_mounted_and_none_is_made(chart: Path) -> None:
    objects = render(chart, "--set=existingSecret=mine")
    assert not [name for name in objects if name.startswith("Secret/")]
    volumes = objects["StatefulSet/roost"]["spec"]["template"]["spec"]["volumes"]
    assert [volume["secret"]["secretName"] for volume in volumes if "secret" in volume] == ["mine"]


@pytest.mark.parametrize("values", [[], ["--set-json=networkPolicy.milvus=[],networkPolicy.monitoring=[]"]])
def test_only_the_port_of_clients_is_open_to_all(chart: Path, values: list[str]) -> None:
    rules = render(chart, *values)["NetworkPolicy/roost"]["spec"]["ingress"]
    assert [rule["ports"] for rule in rules if not rule.get("from")] == [[{"port": 19530}]]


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
