"""A tenant's ceilings, the counts of its calls, and a password with an overlap, on a real proxy."""

import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import table
from deployment import PROXY_URI, ROOT, UnderRoost
from life import WAITING
from local_cluster import NODES
from processes import eventually
from pymilvus import AnnSearchRequest, MilvusClient, MilvusException, RRFRanker
from table import NAME, rest

pytestmark = pytest.mark.real_nodes

SHOP = "limited"
USER = "bob"
TOKEN = f"{USER}:first password"
ROLE = "owners"
RATE = 2
RATE_LIMITED = 1807
QUOTA_EXCEEDED = 9
SEARCH = "/v2/vectordb/entities/search"


def ctl(cluster: UnderRoost, *arguments: str) -> Any:
    return json.loads(cluster.roost.command("ctl", "-o", "json", *arguments))


@pytest.fixture
def tenant(cluster: UnderRoost, client: MilvusClient) -> Iterator[MilvusClient]:
    """The administrator of a database with a loaded collection. The default database has one too."""
    client.create_database(SHOP, **WAITING)
    client.create_user(*TOKEN.split(":"), **WAITING)
    client.create_role(ROLE, **WAITING)
    client.grant_role(USER, ROLE, **WAITING)
    for group in "DatabaseAdmin", "CollectionAdmin":
        client.grant_privilege_v2(ROLE, group, "*", SHOP, **WAITING)
    tenant = MilvusClient(cluster.uri, token=TOKEN, db_name=SHOP, **WAITING)
    for owner in client, tenant:
        table.create(owner)
        table.load(owner)
        table.insert(owner, range(100))
    yield tenant
    MilvusClient(cluster.uri, token=ROOT, db_name=SHOP, **WAITING).drop_collection(NAME, **WAITING)
    client.drop_database(SHOP, **WAITING)
    client.drop_user(USER, **WAITING)
    client.drop_role(ROLE, force_drop=True, **WAITING)


def search_code(uri: str, token: str = TOKEN) -> int:
    request = {"dbName": SHOP, "collectionName": NAME, "data": [[1.0, 0.0]], "consistencyLevel": "Eventually"}
    return int(rest(uri, SEARCH, request, token)[1]["code"])


def passes(search: Callable[..., object], *arguments: object) -> bool:
    try:
        # With a timeout, pymilvus would repeat a hybrid search, which Milvus 3.0 refuses with an error of gRPC.
        search(NAME, *arguments, limit=1, consistency_level="Eventually", retry_on_rate_limit=False, retry_times=0)
    except MilvusException as error:
        assert "rate limit exceeded" in str(error), error
        return False
    return True


def rate_of(attempt: Callable[[], bool], seconds: float) -> float:
    """Returns how many attempts succeed in a second."""
    passed = 0
    started = time.monotonic()
    while time.monotonic() < started + seconds:
        passed += attempt()
    return passed / (time.monotonic() - started)


def search_rate(client: MilvusClient, seconds: float) -> float:
    return rate_of(lambda: passes(client.search, [[1.0, 0.0]]), seconds)


def test_the_rate_of_a_ceiling_holds_whatever_the_tenant_sets(
    cluster: UnderRoost, client: MilvusClient, tenant: MilvusClient
) -> None:
    tenant.alter_collection_properties(NAME, {"collection.searchRate.max.vps": "100000"}, **WAITING)
    eventually("the tenant searches faster", lambda: search_rate(tenant, 3) > 2 * RATE)
    ctl(cluster, "ceiling", "set", SHOP, "--search", str(RATE))
    eventually("searches are limited", lambda: not passes(tenant.search, [[1.0, 0.0]]))
    for caller in tenant, MilvusClient(PROXY_URI, token=TOKEN, db_name=SHOP, **WAITING):
        # A proxy refills its buckets whenever it gets rates, which is every 3 s.
        assert RATE / 2 < search_rate(caller, 9) < 2 * RATE
    eventually("another database searches faster", lambda: search_rate(client, 3) > 2 * RATE)

    tenant.alter_collection_properties(NAME, {"collection.searchRate.max.vps": "0.2"}, **WAITING)
    eventually("the tenant has lowered its rate", lambda: search_rate(tenant, 4) < RATE / 2)


def test_hybrid_and_rest_searches_count_too(cluster: UnderRoost, tenant: MilvusClient) -> None:
    def hybrid() -> bool:
        return passes(tenant.hybrid_search, [AnnSearchRequest([[1.0, 0.0]], "vector", {}, 1)], RRFRanker())

    ctl(cluster, "ceiling", "set", SHOP, "--search", str(RATE))
    eventually("hybrid searches are limited", lambda: not hybrid())
    assert 0 < rate_of(hybrid, 6) < 2 * RATE
    assert 0 < rate_of(lambda: search_code(cluster.uri) == 0, 6) < 2 * RATE
    eventually("REST has its code for a limit", lambda: search_code(cluster.uri) == RATE_LIMITED)


def insert_error(client: MilvusClient) -> str:
    try:
        table.insert(client, [0])
    except MilvusException as error:
        assert error.code == QUOTA_EXCEEDED, error
        return str(error.message)
    return ""


def test_a_full_tenant_is_its_own_problem(cluster: UnderRoost, client: MilvusClient, tenant: MilvusClient) -> None:
    def subjects() -> list[str]:
        report = json.loads(cluster.roost.command("ctl", "-o", "json", "problems", check=False))
        assert all(problem["kind"] != "requests_denied" for problem in report["problems"]), report
        return [problem["subject"] for problem in report["problems"] if problem["state"] == "Healthy"]

    def check(ceiling: str, reason: str) -> None:
        ctl(cluster, "ceiling", "set", SHOP, f"--{ceiling}", "100")
        eventually("inserts are denied", lambda: reason in insert_error(tenant))
        eventually("the tenant is named", lambda: subjects() == [f"{SHOP}: {ceiling}"])
        assert not insert_error(client)
        ctl(cluster, "ceiling", "unset", SHOP, ceiling)
        eventually("inserts are accepted", lambda: not insert_error(tenant))

    table.flush_and_sort(tenant)
    tenant.alter_database_properties(SHOP, {"database.diskQuota.mb": "100000"}, **WAITING)
    check("disk", "disk quota exceeded")
    check("memory", "memory ceiling")


def test_written_rows_count_for_their_database(cluster: UnderRoost, tenant: MilvusClient) -> None:
    def written_rows() -> int:
        return int(ctl(cluster, "call", "list", "--database", SHOP)["databases"][0]["written_rows"])

    before = written_rows()
    table.insert(tenant, range(100, 400))
    tenant.upsert(NAME, [table.row(key) for key in range(20)], **WAITING)
    tenant.delete(NAME, ids=[1, 2, 3], **WAITING)
    rows = {"dbName": SHOP, "collectionName": NAME, "data": [table.row(key) for key in range(4000, 4004)]}
    assert rest(cluster.uri, "/v2/vectordb/entities/insert", rows, TOKEN)[1]["code"] == 0
    assert written_rows() - before == 300 + 20 + 3 + 4


def test_both_passwords_work_during_an_overlap(cluster: UnderRoost, tenant: MilvusClient, tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_text("second password")
    new_token = f"{USER}:second password"
    uris = [cluster.roost.uri(node) for node in NODES]
    with ThreadPoolExecutor() as pool:
        change = pool.submit(ctl, cluster, "user", "password", USER, "--password-file", str(file), "--overlap", "1h")
        while not change.done():
            assert table.count(tenant) == 100
            assert [search_code(uri) for uri in uris] == [0] * len(uris)
        assert change.result()["until_ms"]
    for token in TOKEN, new_token:
        assert table.count(MilvusClient(cluster.uri, token=token, db_name=SHOP, dedicated=True, **WAITING)) == 100
        assert [search_code(uri, token) for uri in uris] == [0] * len(uris)
    assert rest(cluster.uri, "/v2/vectordb/collections/list", {"dbName": SHOP}, TOKEN)[1]["data"] == [NAME]
    assert [search_code(PROXY_URI, token) == 0 for token in (TOKEN, new_token)] == [False, True]

    ctl(cluster, "user", "end-overlap", USER)
    for token in TOKEN, TOKEN.replace(":", "~previous:"):
        assert {rest(uri, SEARCH, {}, token)[0] for uri in [*uris, PROXY_URI]} == {401}
    assert search_code(cluster.uri, new_token) == 0
