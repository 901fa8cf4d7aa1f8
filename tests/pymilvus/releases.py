"""The folders of tests/released, and reads whose results are compared between a release and the current build."""

import asyncio
import json
from collections.abc import Iterator
from typing import Any

import aetcd
import grpc
from local_cluster import CALL_SECONDS, CHECKOUT, LocalCluster
from pymilvus import MilvusClient
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc

RELEASED = CHECKOUT / "tests/released"
IDS_PER_CALL = 100


def plain(value: Any) -> Any:
    """Converts to JSON types: enums become numbers, and repeated fields become lists."""
    return json.loads(json.dumps(value, default=list))


def differences(found: Any, wanted: Any, path: str) -> Iterator[str]:
    if isinstance(found, dict) and isinstance(wanted, dict):
        for key in sorted(found.keys() | wanted.keys()):
            yield from differences(found.get(key), wanted.get(key), f"{path}/{key}")
    elif found != wanted:
        yield f"{path}: {found}, was {wanted}"


async def keys(uri: str) -> list[list[Any]]:
    host, port = uri.removeprefix("http://").split(":")
    async with aetcd.Client(host=host, port=int(port), timeout=CALL_SECONDS) as client:
        found = await client.get_all()
    return [
        [row.key.decode(), row.value.decode(), row.create_revision, row.mod_revision, row.version, row.lease]
        for row in found
        if not row.key.startswith(b"by-dev/")  # worker nodes joined after the keys were recorded
    ]


def shown(value: dict[str, Any]) -> str:
    return str(dict(sorted(plain(value).items())))


def database(uri: str, name: str) -> dict[str, Any]:
    client = MilvusClient(uri=uri, db_name=name, timeout=CALL_SECONDS)
    try:
        collections = {collection: described(client, collection) for collection in client.list_collections()}
        return {"database": client.describe_database(name), "collections": collections}
    finally:
        client.close()


def described(client: MilvusClient, name: str) -> dict[str, Any]:
    return {
        "aliases": client.list_aliases(name)["aliases"],
        "description": client.describe_collection(name),
        "indexes": {index: client.describe_index(name, index) for index in client.list_indexes(name)},
        "load": client.get_load_state(name)["state"],
        "partitions": sorted(client.list_partitions(name)),
    }


def contents(cluster: LocalCluster, node: int) -> Any:
    """Returns the catalog with its ids, the users, the grants and the etcd keys, as this node serves them."""
    client = cluster.client(node)
    uri = cluster.uri(node)
    databases = {name: database(uri, name) for name in client.list_databases()}
    return plain({
        "databases": databases,
        "ids": {name: assigned_ids(uri, name, list(found["collections"])) for name, found in databases.items()},
        "users": {user: sorted(client.describe_user(user)["roles"]) for user in client.list_users()},
        "roles": {role: sorted(map(shown, client.describe_role(role)["privileges"])) for role in client.list_roles()},
        "groups": sorted(map(shown, client.list_privilege_groups())),
        "keys": {key: rest for key, *rest in asyncio.run(keys(uri))},
    })


def assigned_ids(uri: str, db_name: str, collections: list[str]) -> dict[str, Any]:
    """Returns what apply has chosen for each collection, and MilvusClient does not show."""
    found = {}
    with grpc.insecure_channel(uri.removeprefix("http://")) as channel:
        stub = milvus_pb2_grpc.MilvusServiceStub(channel)
        for name in collections:
            target = {"db_name": db_name, "collection_name": name}
            collection = stub.DescribeCollection(milvus_pb2.DescribeCollectionRequest(**target), timeout=CALL_SECONDS)
            partitions = stub.ShowPartitions(milvus_pb2.ShowPartitionsRequest(**target), timeout=CALL_SECONDS)
            indexes = stub.DescribeIndex(milvus_pb2.DescribeIndexRequest(**target), timeout=CALL_SECONDS)
            found[name] = {
                "collection": collection.collectionID,
                "vchannels": collection.virtual_channel_names,
                "partitions": dict(zip(partitions.partition_names, partitions.partitionIDs, strict=True)),
                "indexes": {index.index_name: index.indexID for index in indexes.index_descriptions},
            }
    return found


def alloc_ids(cluster: LocalCluster, node: int) -> int:
    """Returns the first of IDS_PER_CALL new ids."""
    # pymilvus lacks the messages of AllocID. The count is field 2, and the reply begins like that of AllocTimestamp.
    request = bytes([2 << 3, IDS_PER_CALL])
    secret = [("roost-secret", (cluster.home / "secret").read_text())]
    with grpc.insecure_channel(cluster.internal(node)) as channel:
        call = channel.unary_unary("/milvus.proto.rootcoord.RootCoord/AllocID")
        reply = milvus_pb2.AllocTimestampResponse.FromString(call(request, metadata=secret, timeout=CALL_SECONDS))
    assert reply.status.code == 0, reply.status
    return int(reply.timestamp)


def alloc_timestamp(cluster: LocalCluster, node: int) -> int:
    with grpc.insecure_channel(cluster.uri(node).removeprefix("http://")) as channel:
        stub = milvus_pb2_grpc.MilvusServiceStub(channel)
        reply = stub.AllocTimestamp(milvus_pb2.AllocTimestampRequest(), timeout=CALL_SECONDS)
    assert reply.status.code == 0, reply.status
    return int(reply.timestamp)
