"""The current build must open and upgrade a released build's data, and serve it to clients as that build did."""

import asyncio
import json
import re
import tarfile
from typing import Any

import grpc
import pytest
from local_cluster import CALL_SECONDS, NODES, LocalCluster
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc
from releases import RELEASED, database, differences, keys, plain, shown

# Patterns of the folders in which the recorded nodes had their files.
MADE_IN = ("/tmp/rel", "/var/lib/roost", "/var/tmp/roost", r"/tmp/tmp\.\w+/home")
LISTS = ("alias", "collection", "db", "quota", "role", "user")


@pytest.fixture(scope="module", params=sorted(folder.name for folder in RELEASED.iterdir()))
def released(request, tmp_path_factory):
    """Current nodes running on the recorded nodes' data, and what clients read from the recorded nodes."""
    folder, home = RELEASED / request.param, tmp_path_factory.mktemp("released")
    with tarfile.open(folder / "data.tar.xz") as data:
        data.extractall(home, filter="data")
    for node in NODES:
        config = home / f"node{node}/roost.yaml"
        config.write_text(re.sub("|".join(MADE_IN), str(home), config.read_text()))
    cluster = LocalCluster(home)
    # Members are identified by their addresses.
    cluster.offset = int((home / "port_offset").read_text())
    with cluster.running(wipe=False):
        yield cluster, json.loads((folder / "expected.json").read_text())


def test_collections(released):
    cluster, expected = released
    for node in NODES:
        databases = cluster.client(node).list_databases()
        assert sorted(databases) == sorted(name for name, value in expected.items() if is_database(value))
        for name in databases:
            assert list(differences(plain(database(cluster.uri(node), name)), expected[name], name)) == []


def test_users_roles_and_grants(released):
    cluster, expected = released
    client = cluster.client(1)
    assert {user: plain(client.describe_user(user)) for user in client.list_users()} == expected["users"]
    assert sorted(map(shown, client.list_privilege_groups())) == sorted(expected["groups"])
    roles = {role: sorted(map(shown, client.describe_role(role)["privileges"])) for role in client.list_roles()}
    assert roles == {role: sorted(grants) for role, grants in expected["roles"].items()}


def test_etcd_keys(released):
    cluster, expected = released
    assert asyncio.run(keys(cluster.uri(1))) == expected["keys"]


def test_roostctl(released):
    cluster, expected = released
    for what in LISTS:
        assert printed(cluster, f"{what} list") == expected[f"roostctl {what} list"]


def test_tables_agree(released):
    cluster, _ = released
    found = json.loads(cluster.command("ctl", "-o", "json", "doctor"))
    assert (found["findings"], found["complete"]) == ([], True)


def test_segments_groups_and_limits(released):
    """Release 0.1.0 had none of these features."""
    cluster, expected = released
    if "resource groups" not in expected:
        pytest.skip("not in this version")
    client = cluster.client(2)
    assert sorted(client.list_resource_groups()) == expected["resource groups"]
    for name in ("rows1", "rows2"):
        assert client.get_collection_stats(name)["row_count"] == expected[f"rows of {name}"]
        assert segments(cluster.uri(2), name) == expected[f"segments of {name}"]
    for what, command in [("grants of role2", "grant list --role role2"), ("limit of user1", "user limit user1")]:
        assert printed(cluster, command) == expected[what]


def test_returned_collection_snapshot_operator_and_setting(released):
    """These features were added in 0.3.0."""
    cluster, expected = released
    if "snapshots" not in expected:
        pytest.skip("not in this version")
    assert cluster.client(3).get_collection_stats("newer")["row_count"] == expected["rows of newer"]
    for what, command in [("snapshots", "collection-snapshot list"), ("operators", "operator list")]:
        assert printed(cluster, command) == expected[what]
    shown = json.loads(cluster.command("ctl", "-o", "json", "config", "show", "query.load_timeout_ms"))
    assert [setting["origin"] for setting in shown["settings"]] == ["cluster"]


def printed(cluster: LocalCluster, command: str) -> Any:
    """The JSON of a command, with ids and timestamps as the numbers that releases up to 0.5.0 printed."""

    def with_numbers(row: dict[str, Any]) -> dict[str, Any]:
        # Nor did their list of collections name the database.
        if "shards" in row:
            assert row.pop("database") == "default"
        return row | {key: int(row[key]) for key in ("id", "collection_id", "created_timestamp") if key in row}

    return json.loads(cluster.command("ctl", "-o", "json", *command.split()), object_hook=with_numbers)


def is_database(value: Any) -> bool:
    return isinstance(value, dict) and "database" in value


def segments(uri: str, collection: str) -> list[list[Any]]:
    with grpc.insecure_channel(uri.removeprefix("http://")) as channel:
        request = milvus_pb2.GetPersistentSegmentInfoRequest(collectionName=collection)
        found = milvus_pb2_grpc.MilvusServiceStub(channel).GetPersistentSegmentInfo(request, timeout=CALL_SECONDS)
    fields = ("segmentID", "partitionID", "num_rows", "state", "level", "is_sorted")
    return sorted([getattr(segment, field) for field in fields] for segment in found.infos)
