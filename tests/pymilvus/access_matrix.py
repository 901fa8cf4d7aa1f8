"""Calls every MilvusService method with no grant, a matching grant and an unrelated one, and reports what is allowed.

`recorded/access.json.xz` has the outcomes at a proxy of Milvus 2.6.20 under its own coordinators.
"""

import base64
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import grpc
from google.protobuf import json_format
from pymilvus.grpc_gen import milvus_pb2_grpc
from test_recorded_answers import METHODS, request

PASSWORD = "a-password"
DATABASE = "shop"
ALLOWED = "allowed"
# Roost refuses row-level security and tags to everybody. The others are streams, or wait for a second cluster.
NOT_ASKED = ("RLS", "RowPolic", "Tag", "CreateReplicateStream", "DumpMessages", "GetReplicateInfo")
# Called last, because they change the objects that the other calls use.
LAST = ("AlterAlias", "DropAlias", "DropCollection")
# For each listing call, the response field that may reveal objects on which the user has no grant.
SHOWN = {"ShowCollections": "collection_names", "ListDatabases": "db_names", "ListAliases": "aliases"}
SCHEMA = {
    "fields": [
        {"name": "id", "data_type": "Int64", "is_primary_key": True},
        {"name": "v", "data_type": "FloatVector", "type_params": [{"key": "dim", "value": "2"}]},
    ]
}
# A privilege or group, its database and its collection.
Grant = tuple[str, str, str]
GROUPS: dict[str, list[Grant]] = {
    "nothing": [],
    "fitting": [("CollectionAdmin", DATABASE, "books")],
    "reader": [("CollectionReadOnly", DATABASE, "books")],
    "loader": [("Load", DATABASE, "books"), ("Flush", DATABASE, "books")],
    "all_collections": [("CollectionAdmin", DATABASE, "*")],
    "other_collection": [("CollectionAdmin", DATABASE, "maps")],
    "database": [("DatabaseAdmin", DATABASE, "*")],
    "other_database": [("CollectionAdmin", "default", "*"), ("DatabaseAdmin", "default", "*")],
    "cluster": [("ClusterAdmin", "*", "*")],
}


@dataclass(frozen=True)
class Caller:
    stub: milvus_pb2_grpc.MilvusServiceStub
    token: str = "root:Milvus"
    database: str = DATABASE  # of its connection
    seconds: float = 60

    def ask(self, call: str, **fields: object) -> dict[str, Any]:
        metadata = (("authorization", base64.b64encode(self.token.encode()).decode()), ("dbname", self.database))
        reply = getattr(self.stub, call)(request(call, fields), timeout=self.seconds, metadata=metadata)
        return dict(json_format.MessageToDict(reply, preserving_proto_field_name=True))

    def do(self, call: str, **fields: object) -> None:
        status = self.ask(call, **fields)
        assert not status.get("code"), (call, fields, status)

    def outcome(self, call: str, fields: dict[str, object]) -> str:
        """Any error other than an access error counts as allowed."""
        try:
            reply = self.ask(call, **fields)
        except grpc.RpcError as error:
            assert error.code() not in (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.UNAVAILABLE), (call, error)
            return str(error.details()) if error.code() == grpc.StatusCode.PERMISSION_DENIED else ALLOWED
        for part in reply.get("responses", [reply]):
            if (status := part.get("status", part)).get("code") in (1400, 1401):
                return str(status["reason"])
        return f"shows {sorted(reply.get(SHOWN[call], []))}" if call in SHOWN else ALLOWED


def harmless(call: str, collection: str) -> dict[str, object]:
    """Returns a request that names its object. Most lack something else, and so change nothing."""
    fields = METHODS[call].input_type.fields_by_name
    named = dict.fromkeys(("collection_name", "collectionName", "oldName"), collection)
    known: dict[str, object] = {**named, "alias": f"{collection}_alias", "username": "stranger"}
    known |= dict.fromkeys(("db_name", "dbName"), "no/such" if call in ("CreateDatabase", "DropDatabase") else DATABASE)
    special: dict[str, dict[str, object]] = {
        "BatchDescribeCollection": {"collection_name": [collection]},
        "Flush": {"collection_names": [collection]},
        "SelectUser": {"user": {"name": "stranger"}},
        "SelectGrant": {"entity": {"role": {"name": "admin"}}},
    }
    return {name: value for name, value in known.items() if name in fields} | special.get(call, {})


@contextmanager
def new_user(root: Caller, name: str, grants: list[Grant]) -> Iterator[str]:
    """Yields the token."""
    root.do("CreateCredential", username=name, password=base64.b64encode(PASSWORD.encode()).decode())
    if grants:
        root.do("CreateRole", entity={"name": name})
        root.do("OperateUserRole", username=name, role_name=name)
    for privilege, database, collection in grants:
        grant = {"grantor": {"privilege": {"name": privilege}}, "db_name": database, "collection_name": collection}
        root.do("OperatePrivilegeV2", role={"name": name}, **grant)
    yield f"{name}:{PASSWORD}"
    # A cluster has at most ten roles.
    if grants:
        root.do("DropRole", role_name=name, force_drop=True)


def furnish(root: Caller) -> None:
    for name in ("books", "maps"):
        root.do("CreateCollection", collection_name=name, schema=SCHEMA | {"name": name})
        root.do("CreateAlias", collection_name=name, alias=f"{name}_alias")


def tried(user: Caller, calls: list[str], collection: str) -> dict[str, str]:
    return {call: user.outcome(call, harmless(call, collection)) for call in sorted(calls, key=LAST.__contains__)}


def single_privileges(root: Caller) -> Iterator[Grant]:
    scopes = {"CollectionAdmin": (DATABASE, "ghost"), "DatabaseAdmin": (DATABASE, "*"), "ClusterAdmin": ("*", "*")}
    for group in root.ask("ListPrivilegeGroups")["privilege_groups"]:
        if scope := scopes.get(group["group_name"]):
            yield from ((privilege["name"], *scope) for privilege in group["privileges"])


def outcomes(stub: milvus_pb2_grpc.MilvusServiceStub, seconds: float = 60) -> dict[str, dict[str, str]]:
    """Returns the outcome of each call for each user of a new server. A call that lasts `seconds` was not denied."""
    root = Caller(stub)
    Caller(stub, database="default").do("CreateDatabase", db_name=DATABASE)
    calls = [call for call in METHODS if not any(part in call for part in NOT_ASKED)]
    found = {}
    for name, grants in GROUPS.items():
        # The second user is connected to one database, and its requests name another.
        for user, database in ((name, DATABASE), (f"{name}_outside", "default")):
            furnish(root)
            with new_user(root, user, grants) as token:
                found[user] = tried(Caller(stub, token, database, seconds), calls, "books")
    furnish(root)
    for grant in list(single_privileges(root)):
        user = f"may_{grant[0]}"[:32]
        needing = [call for call, denial in found["nothing"].items() if denial.startswith(f"Privilege{grant[0]}:")]
        with new_user(root, user, [grant]) as token:
            found[user] = tried(Caller(stub, token, DATABASE, seconds), needing, "ghost")
    return found
