"""Roost's services of the Compose file, with the image's own user, command and settings."""

import json
from pathlib import Path

import pytest
from cluster import check_login_of_milvus, check_tls_between_nodes, wait_for_three_voters
from containers import Network, bind, image_spec, tmpfs
from programs import DEPLOY, SERVERS, Failed, Json, from_manual, run, wait_until


def read_services(folder: Path, file: str = "compose.yaml") -> Json:
    compose = next((SERVERS / "compose").rglob("docker-compose"))
    text = run(compose, "--file", DEPLOY / file, "--project-directory", folder, "config", "--format=json")
    return dict(json.loads(text)["services"])


def spec_of(service: Json, bundle: Path, volumes: Path) -> Json:
    spec = image_spec(bundle, service["environment"])
    spec["hostname"] = service["hostname"]
    spec["root"]["readonly"] = service["read_only"]
    spec["mounts"] += map(tmpfs, service["tmpfs"])
    for volume in service["volumes"]:
        # Docker gives a new volume the owner and the mode of the image's folder.
        run("cp", "-aT", f"{bundle}/rootfs{volume['target']}", volumes / volume["source"])
        spec["mounts"].append(bind(volumes / volume["source"], volume["target"]))
    return spec


def test_there_are_no_default_secrets(tmp_path: Path) -> None:
    with pytest.raises(Failed, match="set it in .env"):
        read_services(tmp_path)


@pytest.mark.parametrize(
    ("file", "later", "expected"),
    [
        ("compose.yaml", "", {"19530": "roost-1", "19540": "roost-2", "19550": "roost-3"}),
        ("standalone.yaml", "", {}),
        ("standalone.yaml", "COMPOSE_PROFILES=imported\nCLIENT_PORT=19530\n", {"19530": "roost"}),
    ],
)
def test_other_machines_reach_only_roost(tmp_path: Path, file: str, later: str, expected: dict[str, str]) -> None:
    names = ("CLUSTER_SECRET", "MILVUS_PASSWORD", "ROOT_PASSWORD", "MINIO_PASSWORD", "MILVUS_VERSION")
    (tmp_path / ".env").write_text("".join(f"{name}=a\n" for name in names) + later)
    (tmp_path / "milvus.env").touch()
    services = read_services(tmp_path, file)
    ports = [(name, port) for name, service in services.items() for port in service.get("ports", [])]
    public = [(name, port) for name, port in ports if port.get("host_ip") != "127.0.0.1"]
    assert all(name.startswith("roost") and port["target"] == 19530 for name, port in public)
    assert {port.get("published"): name for name, port in public} == expected


def test_services_form_a_cluster_at_which_milvus_can_log_in(bundle: Path, network: Network, tmp_path: Path) -> None:
    run("sh", "-ec", from_manual("for name in"), cwd=tmp_path)
    services = read_services(tmp_path)
    milvus = services["proxy"]["environment"]
    names = [endpoint.removesuffix(":19530") for endpoint in milvus["ETCD_ENDPOINTS"].split(",")]
    nodes = [network.start(name, spec_of(services[name], bundle, tmp_path)) for name in names]
    check = services["roost-1"]["healthcheck"]["test"][1:]
    wait_until("all health checks pass", lambda: [node.run(*check) for node in nodes])
    wait_for_three_voters(nodes[0])
    check_login_of_milvus(nodes[0], milvus["ETCD_AUTH_PASSWORD"])
    check_tls_between_nodes(nodes[0])
    assert nodes[0].shell("grep Uid /proc/1/status").split()[1:] == ["65532"] * 4
    with pytest.raises(Failed, match="Read-only file system"):
        nodes[0].run("mkdir", "/new")


@pytest.mark.long
def test_stopped_services_are_restored_one_by_one(bundle: Path, network: Network, tmp_path: Path) -> None:
    run("sh", "-ec", from_manual("for name in"), cwd=tmp_path)
    services = {name: service for name, service in read_services(tmp_path).items() if name.startswith("roost")}
    nodes = [network.start(name, spec_of(service, bundle, tmp_path)) for name, service in services.items()]
    wait_for_three_voters(nodes[0])
    nodes[0].shell("roostctl db create birds; roostctl snapshot save /var/lib/roost/saved; roostctl db create later")
    for node in nodes:
        assert node.stop("TERM") == 0
    for name, service in services.items():
        # Docker resolves only the names of running containers.
        network.addresses.clear()
        spec = spec_of(service, bundle, tmp_path)
        spec["process"]["args"] = ["sleep", "600"]
        spec["mounts"].append(bind(tmp_path / "roost-1/saved", "/tmp/saved"))
        one_off = network.start(name, spec)
        one_off.shell("roostctl snapshot restore /tmp/saved --yes --force --config /etc/roost/roost.yaml")
        one_off.stop("KILL")
    nodes = [network.start(name, spec_of(service, bundle, tmp_path)) for name, service in services.items()]
    wait_for_three_voters(nodes[2])
    databases = nodes[2].shell("roostctl db list")
    assert "birds" in databases
    assert "later" not in databases
