"""Access decisions at Roost's client port, compared with a real Milvus. See `docs/reference/milvus.md`."""

import json
import lzma
from collections.abc import Iterator
from dataclasses import dataclass

import access_matrix
import grpc
import pytest
from access_matrix import ALLOWED, Caller
from local_cluster import SECURED, LocalCluster
from pymilvus.grpc_gen.milvus_pb2_grpc import MilvusServiceStub
from test_recorded_answers import RECORDED

WITHOUT_A_GRANT_ON_BOOKS = ("nothing", "other_collection", "database", "other_database", "cluster")
# Milvus demands no privilege for these, and grants that of the next ones to `public` on all collections.
OPEN_IN_MILVUS = {
    *("HasCollection", "GetPartitionStatistics", "GetPersistentSegmentInfo", "GetQuerySegmentInfo", "GetReplicas"),
    *("ListImportTasks", "RunAnalyzer", "GetFlushAllState", "GetMetrics"),
}
PUBLIC_IN_MILVUS = {"DescribeIndex", "GetIndexStatistics", "GetIndexState", "GetIndexBuildProgress", "ListAliases"}
ON_ANOTHER_COLLECTION = ("other_collection", "may_DescribeAlias", "may_DropAlias")


@dataclass(frozen=True)
class Difference:
    user: str
    call: str
    milvus: str
    roost: str
    when_connected: str  # Roost's outcome with the same grants, and a connection to the request's database

    def reason(self) -> str | None:
        inside = self.user.removesuffix("_outside")
        is_denied = "permission deny" in self.roost
        if self.call.endswith("DescribeCollection") and inside in WITHOUT_A_GRANT_ON_BOOKS:
            return "describing" if self.roost.startswith("not allowed to access collection") else None
        if self.call in OPEN_IN_MILVUS and is_denied and "permission deny" not in self.milvus:
            return "open in Milvus"
        if self.call in PUBLIC_IN_MILVUS and is_denied and inside in WITHOUT_A_GRANT_ON_BOOKS:
            return "public in Milvus"
        if self.call.endswith("Alias") and self.user in ON_ANOTHER_COLLECTION and is_denied:
            return "aliases"
        if self.call == "DropDatabase" and is_denied and "permission deny" in self.milvus:
            return "the dropped database"
        if self.user != inside and self.roost.replace(self.user, inside) == self.when_connected:
            return "the request's database"
        return None


@pytest.fixture(scope="module")
def stub(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MilvusServiceStub]:
    with LocalCluster(tmp_path_factory.mktemp("access"), **SECURED).running() as cluster:
        with grpc.insecure_channel(cluster.uri(1).removeprefix("http://")) as channel:
            yield MilvusServiceStub(channel)


def test_each_user_may_make_the_calls_that_milvus_allows(stub):
    milvus = json.loads(lzma.decompress((RECORDED / "access.json.xz").read_bytes()))
    roost = access_matrix.outcomes(stub)
    differences = [
        Difference(user, call, outcome, roost[user][call], roost[user.removesuffix("_outside")][call])
        for user, outcomes in milvus.items()
        for call, outcome in outcomes.items()
        if outcome != roost[user][call]
    ]
    assert [difference for difference in differences if not difference.reason()] == []
    reasons = {difference.reason() for difference in differences}
    stricter = {"describing", "open in Milvus", "public in Milvus", "aliases"}
    assert reasons == {*stricter, "the dropped database", "the request's database"}
    assert all("permission deny" in roost["nothing"][call] for call in OPEN_IN_MILVUS & roost["nothing"].keys())


@pytest.mark.parametrize("privilege", ["Search", "DescribeCollection", "IndexDetail"])
def test_a_grant_to_public_lets_everybody_describe_the_collection(stub, privilege):
    root = Caller(stub, database="default")
    access_matrix.furnish(root)
    grant = {"grantor": {"privilege": {"name": privilege}}, "db_name": "default", "collection_name": "books"}
    root.do("OperatePrivilegeV2", role={"name": "public"}, **grant)
    with access_matrix.new_user(root, f"visitor_{privilege}", []) as token:
        visitor = Caller(stub, token, "default")
        assert visitor.outcome("DescribeCollection", {"collection_name": "books"}) == ALLOWED
        assert visitor.outcome("DescribeCollection", {"collection_name": "maps"}).startswith("not allowed")
    root.do("OperatePrivilegeV2", role={"name": "public"}, type="Revoke", **grant)


def test_a_group_of_public_without_a_privilege_on_collections_opens_none(stub):
    root = Caller(stub, database="default")
    access_matrix.furnish(root)
    root.do("CreatePrivilegeGroup", group_name="listing")
    root.do("OperatePrivilegeGroup", group_name="listing", privileges=[{"name": "ListDatabases"}])
    grant = {"grantor": {"privilege": {"name": "listing"}}, "db_name": "*", "collection_name": "*"}
    root.do("OperatePrivilegeV2", role={"name": "public"}, **grant)
    with access_matrix.new_user(root, "lister", []) as token:
        visitor = Caller(stub, token, "default")
        assert visitor.outcome("DescribeCollection", {"collection_name": "books"}).startswith("not allowed")
    root.do("OperatePrivilegeV2", role={"name": "public"}, type="Revoke", **grant)
    root.do("DropPrivilegeGroup", group_name="listing")
