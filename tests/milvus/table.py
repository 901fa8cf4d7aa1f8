"""A small collection for the tests on the shared cluster, and helpers to inspect it."""

import json
from collections.abc import Iterable
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from books import STRONG, Row, create_index
from deployment import ROOT, Deployment
from life import WAITING
from processes import PATIENCE_SECONDS, eventually
from protocol import ask
from pymilvus import DataType, MilvusClient, MilvusException

NAME = "rows"
# Smaller segments get no index.
INDEXED_ROWS = 1500
SEGMENT_NOT_FOUND = 600


def schema(**version: object) -> Any:
    """`version` holds the options for the field of that name."""
    declared = MilvusClient.create_schema(auto_id=False)
    declared.add_field("id", DataType.INT64, is_primary=True)
    declared.add_field("version", DataType.INT64, **version)
    declared.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    return declared


def row(key: int, version: int = 0) -> Row:
    return {"id": key, "version": version, "vector": [float(key), 0.0]}


def create(client: MilvusClient, declared: Any = None, shards: int = 1) -> None:
    client.create_collection(NAME, schema=declared or schema(), num_shards=shards, **WAITING)


def load(client: MilvusClient) -> None:
    create_index(client, NAME, field_name="vector", index_type="FLAT", metric_type="L2")
    client.load_collection(NAME, **WAITING)


def insert(client: MilvusClient, keys: Iterable[int], **more: object) -> None:
    client.insert(NAME, [row(key, key % 10) | more for key in keys], **WAITING)


def segments(client: MilvusClient) -> list[Any]:
    """A proxy asks for the ids first, and fails if one of these segments is compacted before its second call."""
    while True:
        try:
            return list(client.list_persistent_segments(NAME, **WAITING))
        except MilvusException as error:
            if error.code != SEGMENT_NOT_FOUND:
                raise


def flush_and_sort(client: MilvusClient) -> None:
    client.flush(NAME, **WAITING)

    def is_sorted() -> bool:
        return all(segment.is_sorted or segment.level_name == "L0" for segment in segments(client))

    eventually("all segments are sorted", is_sorted)


def write_past_a_flush(client: MilvusClient) -> set[int]:
    """Creates the collection, and leaves 40 of its writes in the buffers of the nodes. Returns its 80 keys."""
    create(client, shards=2)
    load(client)
    insert(client, range(100))
    client.flush(NAME, **WAITING)
    client.delete(NAME, list(range(30)), **WAITING)
    insert(client, range(100, 110))
    return set(range(30, 110))


def versions(client: MilvusClient) -> dict[int, int]:
    return {found["id"]: found["version"] for found in client.query(NAME, "id >= 0", ["version"], **STRONG)}


def count(client: MilvusClient, condition: str = "") -> int:
    """Counts rows with the same key separately, unlike a query."""
    return int(client.query(NAME, condition, ["count(*)"], **STRONG)[0]["count(*)"])


def collection_id(client: MilvusClient) -> int:
    return int(client.describe_collection(NAME, **WAITING)["collection_id"])


def distributions(cluster: Deployment) -> list[Any]:
    """Returns the data distribution that the nodes themselves report."""
    nodes = cluster.having("querynode") + cluster.having("streamingnode")
    return [ask(node.query_port, "milvus.proto.query.QueryNode/GetDataDistribution") for node in nodes]


def loaded_segments(cluster: Deployment, collection: int) -> list[Any]:
    segments = [segment for distribution in distributions(cluster) for segment in distribution.segments]
    return [segment for segment in segments if segment.collection == collection]


def index_types(segment: Any) -> set[str]:
    params = [pair for index in segment.index_info.values() for pair in index.index_params]
    return {pair.value for pair in params if pair.key == "index_type"}


def rest(uri: str, path: str, body: Row, token: str = ROOT, idempotency_key: str = "") -> tuple[int, Row]:
    """Posts to Milvus' REST API. Returns the HTTP status and the answer."""
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    headers |= {"Idempotency-Key": idempotency_key} if idempotency_key else {}
    with closing(HTTPConnection(uri.removeprefix("http://"), timeout=PATIENCE_SECONDS)) as connection:
        connection.request("POST", path, json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, json.load(response)


def rest_data(uri: str, call: str, token: str = ROOT, /, **body: object) -> Any:
    """Makes a REST v2 call on the collection, which must succeed."""
    status, answer = rest(uri, f"/v2/vectordb/{call}", {"collectionName": NAME, **body}, token)
    assert (status, answer["code"]) == (200, 0), answer
    return answer["data"]
