"""Users and grants at Roost's ports and at the proxy's, by gRPC and by REST."""

from collections.abc import Iterator

import pytest
import servers
import table
from deployment import PROXY_URI, ROOT, UnderRoost
from life import WAITING
from local_cluster import NODES
from processes import eventually
from pymilvus import MilvusClient
from table import NAME, rest, rest_data

pytestmark = pytest.mark.real_nodes

USER = "alice"
PASSWORD = "first password"
TOKEN = f"{USER}:{PASSWORD}"
ROLE = "clerks"
QUERY = "/v2/vectordb/entities/query"
ALL_ROWS = {"collectionName": NAME, "filter": "id >= 0", "consistencyLevel": "Strong"}


@pytest.fixture
def uris(cluster: UnderRoost, client: MilvusClient) -> Iterator[list[str]]:
    """All addresses of a cluster that has three loaded rows, and a user whose role has no grant."""
    table.create(client)
    table.insert(client, range(3))
    table.load(client)
    client.create_user(USER, PASSWORD, **WAITING)
    client.create_role(ROLE, **WAITING)
    client.grant_role(USER, ROLE, **WAITING)
    yield [*map(cluster.roost.uri, NODES), PROXY_URI]
    client.drop_user(USER, **WAITING)
    client.drop_role(ROLE, force_drop=True, **WAITING)


def grpc_outcome(uri: str, token: str) -> str:
    try:
        return f"{table.count(MilvusClient(uri, token=token, dedicated=True, **WAITING))} rows"
    except Exception as error:
        # pymilvus passes some errors of gRPC on, and wraps others.
        return f"{error} {error.__cause__}"


def assert_grpc_outcome(uris: list[str], token: str, expected: str) -> None:
    outcomes = [grpc_outcome(uri, token) for uri in uris]
    assert all(expected in outcome for outcome in outcomes), outcomes


def test_a_grant_and_its_revocation_hold_at_once_at_every_port(client: MilvusClient, uris: list[str]) -> None:
    assert_grpc_outcome(uris, TOKEN, "permission deny")
    client.grant_privilege_v2(ROLE, "Query", NAME, "default", **WAITING)
    assert_grpc_outcome(uris, TOKEN, "3 rows")
    assert [len(rest(uri, QUERY, ALL_ROWS, TOKEN)[1]["data"]) for uri in uris] == [3] * len(uris)
    client.revoke_privilege_v2(ROLE, "Query", NAME, "default", **WAITING)
    assert_grpc_outcome(uris, TOKEN, "permission deny")
    assert [rest(uri, QUERY, ALL_ROWS, TOKEN)[0] for uri in uris] == [403] * len(uris)


def test_an_import_reads_no_rows_of_another_collection(client: MilvusClient, uris: list[str]) -> None:
    table.flush_and_sort(client)
    client.create_collection("mine", schema=table.schema(), **WAITING)
    client.grant_privilege_v2(ROLE, "CollectionReadWrite", "mine", "default", **WAITING)
    prefix = f"files/insert_log/{table.collection_id(client)}/"
    directory = next(iter(servers.store().list_objects(servers.BUCKET, prefix))).object_name

    def refusal(uri: str, path: str, token: str) -> str:
        request = {"collectionName": "mine", "partitionName": "_default", "options": {"backup": "true"}}
        _, answer = rest(uri, "/v2/vectordb/jobs/import/create", request | {"files": [[path]]}, token)
        return str(answer.get("message", answer))

    for uri in uris:
        for path in directory, f"backup/{directory}":
            assert "ImportBinlog" in refusal(uri, path, TOKEN), uri
    for uri in uris[:-1]:
        assert "the cluster's own files" in refusal(uri, directory, ROOT), uri
        # The proxy has passed on the proof of root's privilege.
        assert "no binlog to import" in refusal(uri, f"backup/{directory}", ROOT), uri
    client.drop_collection("mine", **WAITING)


def test_only_the_current_password_is_accepted(client: MilvusClient, uris: list[str]) -> None:
    client.grant_privilege_v2(ROLE, "Query", NAME, "default", **WAITING)
    assert_grpc_outcome(uris, TOKEN, "3 rows")
    client.update_password(USER, PASSWORD, "second password", **WAITING)
    assert_grpc_outcome(uris, f"{USER}:second password", "3 rows")
    for token in TOKEN, "":
        assert_grpc_outcome(uris, token, "UNAUTHENTICATED")
        assert [rest(uri, QUERY, ALL_ROWS, token)[0] for uri in uris] == [401] * len(uris)


@pytest.mark.usefixtures("client")
@pytest.mark.parametrize("node", NODES)
def test_a_collection_lives_by_rest(cluster: UnderRoost, node: int) -> None:
    uri = cluster.roost.uri(node)
    rest_data(uri, "collections/create", dimension=2, metricType="L2")
    eventually("it is loaded", lambda: rest_data(uri, "collections/get_load_state")["loadState"] == "LoadStateLoaded")
    assert rest_data(uri, "entities/insert", data=[table.row(key) for key in range(10)])["insertCount"] == 10
    rest_data(uri, "entities/delete", filter="id in [4]")
    hits = rest_data(uri, "entities/search", data=[[4.25, 0]], limit=3, consistencyLevel="Strong")
    assert [hit["id"] for hit in hits] == [5, 3, 6]
    _, by_version_1 = rest(uri, "/v1/vector/get", {"collectionName": NAME, "id": 7, "outputFields": ["version"]})
    assert [found["id"] for found in by_version_1["data"]] == [7]
    rest_data(uri, "collections/drop")
    assert rest_data(uri, "collections/list") == []
