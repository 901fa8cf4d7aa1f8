"""The schema rules that Milvus 3.0 has changed, and the features that Roost explicitly rejects."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from local_cluster import CALL_SECONDS, LocalCluster
from pymilvus import DataType, Function, FunctionType, MilvusClient, MilvusException
from pymilvus.client.prepare import Prepare
from pymilvus.grpc_gen import milvus_pb2_grpc, schema_pb2
from test_fields import Refused, books, ids_of_fields, pages
from waiting import wait_for


def with_min_hash(dim: int = 64, **params: object) -> Any:
    schema = books().add_field("text", DataType.VARCHAR, max_length=99)
    schema.add_field("hashes", DataType.BINARY_VECTOR, dim=dim)
    return schema.add_function(Function("similar", FunctionType.MINHASH, ["text"], ["hashes"], params=params))


@pytest.mark.parametrize(
    ("schema", "text"),
    [
        (with_min_hash(num_hashes=3), "dim 64 does not match expected dim 96"),
        (with_min_hash(dim=40), "dim 40 is not multiple of 32"),
        (with_min_hash(shingle_size=0), "param shingle_size:0 must be positive"),
        (with_min_hash(seed="x"), "param seed:x is not a number"),
        (with_min_hash(hash_function="md5"), "unknown hash function: md5"),
        (with_min_hash(token_level="line"), "unknown token_level: line"),
    ],
)
def test_bad_min_hash(client: MilvusClient, refused: Refused, name: str, schema: Any, text: str) -> None:
    assert text in refused(1100, lambda: client.create_collection(name, schema=schema))


def test_min_hash_is_declared_and_stays_as_it_is(client: MilvusClient, refused: Refused, name: str) -> None:
    schema = with_min_hash(num_hashes=2, token_level="char")
    client.create_collection(name, schema=schema)
    assert client.describe_collection(name)["functions"][0]["type"] == FunctionType.MINHASH
    alter = refused(1100, lambda: client.alter_collection_function(name, "similar", schema.functions[0]))
    assert "function type MinHash has no alterable params" in alter
    analyzer = refused(1100, lambda: client.alter_collection_field(name, "text", {"enable_analyzer": True}))
    assert "a BM25/MinHash function depends on it" in analyzer
    client.drop_collection(name)


def test_limits_and_names(client: MilvusClient, refused: Refused, name: str) -> None:
    def create(*fields: str) -> None:
        schema = books()
        for field in fields:
            schema.add_field(field, DataType.INT64)
        client.create_collection(name, schema=schema)

    assert "NuLl is keyword in milvus" in refused(1701, lambda: create("NuLl"))
    assert "is reserved for internal use" in refused(1701, lambda: create("__virtual_pk__"))
    create(*(f"field_{number}" for number in range(254)))
    full = refused(1100, lambda: client.add_collection_field(name, "more", DataType.INT64, nullable=True))
    assert "has reached the maximum value 256" in full
    reserved = refused(1100, lambda: client.drop_collection_properties(name, ["max_field_id"]))
    assert "cannot delete reserved collection property max_field_id" in reserved
    client.drop_collection(name)


def test_parameters_of_fields_change(client: MilvusClient, refused: Refused, name: str) -> None:
    schema = books().add_field("text", DataType.VARCHAR, max_length=99)
    client.create_collection(name, schema=schema, properties={"warmup.vectorIndex": "async"})

    def alter(**params: object) -> None:
        client.alter_collection_field(name, "text", params)

    typo = json.dumps({"tokenizer": "standrad"})
    assert "unsupported tokenizer" in refused(1100, lambda: alter(enable_analyzer=True, analyzer_params=typo))
    assert "must be a positive integer" in refused(1100, lambda: alter(max_length=0))
    assert "must be 'disable', 'sync' or 'async'" in refused(1100, lambda: alter(warmup="eager"))
    alter(enable_analyzer=True, analyzer_params=json.dumps({"tokenizer": "whitespace"}), warmup="async")
    params = client.describe_collection(name)["fields"][2]["params"]
    assert ("whitespace" in str(params["analyzer_params"]), params["warmup"]) == (True, "async")
    client.drop_collection(name)


@pytest.mark.parametrize(
    ("change", "feature"),
    [
        (lambda schema: schema.fields.add(name="f", data_type=27), "the type Mol"),
        (lambda schema: schema.fields.add(name="f", data_type=28), "the type Date"),
        (lambda schema: schema.fields.add(name="f", data_type=DataType.ARRAY, element_type=29), "the type Time"),
        (lambda schema: schema.fields.add(name="f", data_type=30), "the type Decimal"),
        (lambda schema: schema.functions.add(name="f", type=5), "the function MolFingerprint"),
        (lambda schema: setattr(schema, "external_source", "rows"), "external collections"),
        (lambda schema: setattr(schema, "enable_namespace", True), "namespaces"),
        (lambda schema: setattr(schema, "do_physical_backfill", True), "backfill"),
        (lambda schema: schema.properties.add(key="rls.enabled", value="true"), "row-level security"),
    ],
)
def test_refused_by_name(public: grpc.Channel, name: str, change: Callable[[Any], object], feature: str) -> None:
    request = Prepare.create_collection_request(name, books())
    schema = schema_pb2.CollectionSchema.FromString(request.schema)
    change(schema)
    request.schema = schema.SerializeToString()
    status = milvus_pb2_grpc.MilvusServiceStub(public).CreateCollection(request, timeout=CALL_SECONDS)
    assert status.code == 10
    assert status.reason.startswith(f"Roost does not support {feature}")


def test_older_nodes_allow_only_the_addition_of_a_field(refused: Refused, tmp_path: Path) -> None:
    with LocalCluster(tmp_path).running() as cluster:
        cluster.simulate("2.6.20")
        client = cluster.client(1)
        client.create_collection("books", schema=books(dynamic=True))
        client.add_collection_field("books", "until", DataType.TIMESTAMPTZ, nullable=True)
        assert ids_of_fields(client, "books")["until"] == 103
        assert "max_field_id" not in client.describe_collection("books")["properties"]
        calls: list[tuple[int, Callable[[], object]]] = [
            (10, lambda: client.drop_collection_field("books", "until")),
            (10, lambda: client.add_collection_struct_field("books", "pages", pages(), max_capacity=4)),
            (1100, lambda: client.alter_collection_properties("books", {"dynamicfield.enabled": False})),
            (1100, lambda: client.create_collection("similar", schema=with_min_hash())),
            (3000, lambda: client.alter_collection_properties("books", {"ttl_field": "until"})),
        ]
        for code, call in calls:
            refused(code, call)
        # During an upgrade, each refusal names a node that is too old.
        cluster.replace_simulated(5, "3.0.0")
        for _, call in calls:
            assert "runs 2.6.20" in refused(10, call)


@pytest.mark.long
def test_the_privilege_to_add_a_field_allows_no_drop(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, ROOST_SECURITY_AUTHORIZATION_ENABLED="true")

    def login(user: str) -> MilvusClient | None:
        try:
            return MilvusClient(uri=cluster.uri(1), user=user, password="Milvus", timeout=CALL_SECONDS)
        except MilvusException:
            return None

    with cluster.running():
        wait_for(lambda: login("root"), "root exists")
        root = login("root")
        assert root is not None
        root.create_collection("books", schema=books())
        root.create_user("ann", "Milvus")
        root.create_role("adding")
        root.grant_role("ann", "adding")
        ann = login("ann")
        assert ann is not None
        with pytest.raises((MilvusException, grpc.RpcError), match="permission deny"):
            ann.add_collection_field("books", "year", DataType.INT64, nullable=True)
        root.grant_privilege_v2("adding", "AddCollectionField", "books", "default")
        ann.add_collection_field("books", "year", DataType.INT64, nullable=True)
        with pytest.raises((MilvusException, grpc.RpcError), match="PrivilegeAlterCollectionSchema: permission deny"):
            ann.drop_collection_field("books", "year")
        assert "year" in ids_of_fields(root, "books")
