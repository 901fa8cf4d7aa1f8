"""An analyzer reaches a streaming node only if it is valid, because the node would otherwise crash."""

import json
from collections.abc import Iterator

import grpc
import pytest
from local_cluster import CALL_SECONDS, LocalCluster
from pymilvus import DataType, Function, FunctionType, MilvusClient
from pymilvus.client.prepare import Prepare
from pymilvus.grpc_gen import common_pb2, milvus_pb2, schema_pb2
from pymilvus.grpc_gen.milvus_pb2_grpc import MilvusServiceStub as Stub

TYPO = {"tokenizer": "standrad"}
BUILT_IN = {"tokenizer": "standard", "filter": ["lowercase"]}
WITH_DICTIONARY = {"tokenizer": {"type": "lindera", "dict_kind": "ipadic"}}


@pytest.fixture
def own(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LocalCluster, Stub]]:
    """A cluster that begins without Milvus' nodes."""
    with LocalCluster(tmp_path_factory.mktemp("analyzers")).running() as cluster:
        with grpc.insecure_channel(cluster.uri(1).removeprefix("http://")) as channel:
            yield cluster, Stub(channel)


def create(stub: Stub, name: str, bm25: bool = True, **analysis: object) -> common_pb2.Status:
    schema = MilvusClient.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("language", DataType.VARCHAR, max_length=9)
    schema.add_field("text", DataType.VARCHAR, max_length=99, enable_analyzer=True, **analysis)
    schema.add_field("scores", DataType.SPARSE_FLOAT_VECTOR)
    if bm25:
        schema.add_function(Function("bm25", FunctionType.BM25, ["text"], ["scores"]))
    return stub.CreateCollection(Prepare.create_collection_request(name, schema), timeout=CALL_SECONDS)


def add(stub: Stub, name: str, analyzer: object) -> common_pb2.Status:
    params = {"max_length": "9", "enable_analyzer": "true", "analyzer_params": json.dumps(analyzer)}
    pairs = [common_pb2.KeyValuePair(key=key, value=value) for key, value in params.items()]
    field = schema_pb2.FieldSchema(name=name, data_type=DataType.VARCHAR, nullable=True, type_params=pairs)
    request = milvus_pb2.AddCollectionFieldRequest(collection_name="built_in", schema=field.SerializeToString())
    return stub.AddCollectionField(request, timeout=CALL_SECONDS)


def test_only_built_in_analyzers_pass_without_a_node_and_a_node_judges_all(own: tuple[LocalCluster, Stub]) -> None:
    cluster, stub = own
    assert create(stub, "built_in", analyzer_params=BUILT_IN).code == 0
    assert add(stub, "first", BUILT_IN).code == 0
    for analyzer in (TYPO, WITH_DICTIONARY):
        for status in (create(stub, "unchecked", analyzer_params=analyzer), add(stub, "unchecked", analyzer)):
            assert (status.code, status.reason.partition(":")[0]) == (2, "no node can check analyzers")

    cluster.command("milvus", "--simulated")
    assert create(stub, "japanese", analyzer_params=WITH_DICTIONARY).code == 0
    assert add(stub, "second", WITH_DICTIONARY).code == 0
    several = {"by_field": "language", "analyzers": {"default": BUILT_IN, "en": BUILT_IN | {"filter": ["lower"]}}}
    typo = "field: text, error: unsupported tokenizer: standrad"
    for status, why in (
        (create(stub, "typo", analyzer_params=TYPO), typo),
        (create(stub, "typo", bm25=False, analyzer_params=TYPO), typo),
        (create(stub, "typo", multi_analyzer_params=several), "field: text, name: en, error: filter not found :lower"),
        (add(stub, "text2", TYPO), typo.replace("text", "text2")),
    ):
        assert (status.code, status.reason) == (1100, f"validate analyzer failed for {why}: invalid parameter")

    client = cluster.client(1)
    assert {"typo", "unchecked"}.isdisjoint(client.list_collections())
    assert [field["name"] for field in client.describe_collection("built_in")["fields"]][4:] == ["first", "second"]
