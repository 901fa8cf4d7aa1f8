"""After importing the etcd data of tests/takeover, Roost must return what clients read from that Milvus 2.6.20."""

import gzip
import json
from typing import Any

import pytest
from local_cluster import CALL_SECONDS, CHECKOUT, NODES, LocalCluster
from pymilvus import MilvusClient, MilvusException

TAKEOVER = CHECKOUT / "tests/takeover"
EXPECTED = json.loads((TAKEOVER / "expected.json").read_text())
DATABASES = ["default", "shop"]
ROOT = "root:Milvus"


@pytest.fixture(scope="module")
def imported(tmp_path_factory):
    home = tmp_path_factory.mktemp("takeover")
    snapshot = home / "etcd.snapshot"
    snapshot.write_bytes(gzip.decompress((TAKEOVER / "etcd.snapshot.gz").read_bytes()))
    with LocalCluster(home / "roost", ROOST_SECURITY_AUTHORIZATION_ENABLED="true").running() as cluster:
        report = json.loads(cluster.command("ctl", "-o", "json", "import", "milvus", "--snapshot", str(snapshot), "-y"))
        assert (report["outcome"], report["unknown"]["lines"]) == ("done", [])
        yield cluster


def connect(cluster: LocalCluster, node: int = 1, token: str = ROOT, database: str = "default") -> MilvusClient:
    return MilvusClient(cluster.uri(node), token=token, db_name=database, timeout=CALL_SECONDS)


def plain(value: Any) -> Any:
    """Converts to the recording's format: enums become numbers, repeated fields lists, and messages strings."""
    return json.loads(json.dumps(value, default=lambda other: list(other) if hasattr(other, "__len__") else str(other)))


def ordered(values: Any) -> list[str]:
    return sorted(json.dumps(value, sort_keys=True) for value in plain(values))


def described(client: MilvusClient, name: str) -> Any:
    segments = client.list_persistent_segments(name)
    return plain({
        "aliases": client.list_aliases(name),
        "describe": client.describe_collection(name),
        "indexes": {index: client.describe_index(name, index) for index in client.list_indexes(name)},
        "load": client.get_load_state(name)["state"].name,
        "partitions": client.list_partitions(name),
        "segments": sorted([found.segment_id, found.num_rows, found.state, found.level] for found in segments),
        "stats": client.get_collection_stats(name),
    })


def recorded(database: str) -> Any:
    """Milvus' proxy had cached the descriptions before the aliases were made. Roost shows those of ListAliases."""
    return {
        name: found | {"describe": found["describe"] | {"aliases": found["aliases"]["aliases"]}}
        for name, found in EXPECTED[database]["collections"].items()
    }


def test_collections(imported):
    for node in NODES:
        assert sorted(connect(imported, node).list_databases()) == DATABASES
        for database in DATABASES:
            client = connect(imported, node, database=database)
            assert client.describe_database(database) == EXPECTED[database]["properties"]
            collections = {name: described(client, name) for name in client.list_collections()}
            assert collections == recorded(database)


def test_users_roles_and_groups(imported):
    client = connect(imported)
    assert {user: plain(client.describe_user(user)) for user in client.list_users()} == EXPECTED["users"]
    roles = {role: ordered(client.describe_role(role)["privileges"]) for role in client.list_roles()}
    assert roles == {role: ordered(found["privileges"]) for role, found in EXPECTED["roles"].items()}
    assert ordered(client.list_privilege_groups()) == ordered(EXPECTED["groups"])
    assert sorted(client.list_resource_groups()) == EXPECTED["resource_groups"]


def test_passwords_and_grants_hold(imported):
    assert sorted(connect(imported, token="bob:secret-bob").list_users()) == ["alice", "bob", "root"]
    with pytest.raises(Exception, match="permission deny"):
        connect(imported, token="alice:secret-alice").list_users()
    with pytest.raises(MilvusException):
        connect(imported, token="alice:secret-bob")


def test_tables_agree(imported):
    found = json.loads(imported.command("ctl", "-o", "json", "doctor"))
    assert (found["findings"], found["complete"]) == ([], True)
