"""Fields that are added and dropped, and rows that expire by a field, on loaded collections."""

import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import grpc
import pytest
from local_cluster import CALL_SECONDS, LocalCluster
from pymilvus import DataType, Function, FunctionType, MilvusClient, MilvusException
from pymilvus.client.prepare import Prepare
from pymilvus.grpc_gen import common_pb2, milvus_pb2, schema_pb2
from waiting import wait_for

Refused = Callable[[int, Callable[[], object]], str]
Ctl = Callable[..., Any]
# Enough for a data node to build an index.
ROWS = 1100


def books(dynamic: bool = False) -> Any:
    schema = MilvusClient.create_schema(enable_dynamic_field=dynamic)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    return schema


def load(client: MilvusClient, name: str, **indexes: str) -> None:
    params = MilvusClient.prepare_index_params()
    params.add_index("vector", index_type="FLAT", metric_type="L2")
    for field, kind in indexes.items():
        params.add_index(field, index_type=kind)
    client.create_index(name, params, timeout=CALL_SECONDS)
    client.load_collection(name, timeout=CALL_SECONDS)


def ids_of_fields(client: MilvusClient, name: str) -> dict[str, int]:
    return {field["name"]: field["field_id"] for field in client.describe_collection(name)["fields"]}


def pages() -> Any:
    members = MilvusClient.create_struct_field_schema()
    members.add_field("number", DataType.INT32)
    members.add_field("picture", DataType.FLOAT_VECTOR, dim=2)
    return members


def test_a_dropped_field_takes_its_index_and_never_returns(
    cluster: LocalCluster, client: MilvusClient, name: str
) -> None:
    client.create_collection(name, schema=books().add_field("year", DataType.INT64))
    load(client, name, year="INVERTED")
    client.insert(name, [{"id": key, "vector": [key, 0], "year": 1900} for key in range(ROWS)])
    client.flush(name)
    client.insert(name, [{"id": ROWS, "vector": [0, 1], "year": 1901}])

    client.drop_collection_field(name, "year")
    assert client.list_indexes(name) == ["vector"]
    assert [set(row) for row in client.get(name, [0, ROWS])] == [{"id", "vector"}] * 2
    client.add_collection_field(name, "year", DataType.INT64, nullable=True)
    assert ids_of_fields(client, name) == {"id": 100, "vector": 101, "year": 103}
    assert client.describe_collection(name)["properties"]["max_field_id"] == "103"

    client.insert(name, [{"id": ROWS + 1, "vector": [0, 2], "year": 2000}])
    client.create_partition(name, "later")
    client.release_collection(name)
    client.load_collection(name, timeout=CALL_SECONDS)
    assert {row["id"]: row["year"] for row in client.get(name, [0, ROWS, ROWS + 1])} == {
        0: None, ROWS: None, ROWS + 1: 2000,
    }
    assert "year with id 102" in cluster.command("ctl", "event", "list", "--kind", "collection")
    client.drop_collection(name)


@pytest.mark.long
def test_the_index_files_of_a_dropped_field_are_collected(tmp_path: Path) -> None:
    cluster = LocalCluster(
        tmp_path, ROOST_OBJECT_STORAGE_GC_INTERVAL_MS="1000", ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS="0"
    )
    with cluster.running():
        cluster.simulate("3.0.0")
        client = cluster.client(1)
        client.create_collection("books", schema=books().add_field("year", DataType.INT64))
        load(client, "books", year="INVERTED")
        client.insert("books", [{"id": key, "vector": [key, 0], "year": 1900} for key in range(ROWS)])
        client.flush("books")
        folder = cluster.home / "storage/index_files"
        wait_for(lambda: any(path.is_file() for path in folder.rglob("*")), "the index has files")
        client.drop_collection_field("books", "year")
        # FLAT has no files.
        wait_for(lambda: not any(path.is_file() for path in folder.rglob("*")), "they are collected")
        assert len(client.get("books", [0, 1])) == 2


def test_what_cannot_be_dropped(client: MilvusClient, refused: Refused, name: str) -> None:
    schema = books(dynamic=True)
    schema.add_field("shelf", DataType.INT64, is_partition_key=True)
    schema.add_field("year", DataType.INT64, is_clustering_key=True)
    schema.add_field("until", DataType.TIMESTAMPTZ, nullable=True)
    schema.add_field("language", DataType.VARCHAR, max_length=9)
    several = {"by_field": "language", "analyzers": {"default": {"tokenizer": "standard"}}}
    schema.add_field("text", DataType.VARCHAR, max_length=99, enable_analyzer=True, multi_analyzer_params=several)
    schema.add_field("scores", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_field("pages", DataType.ARRAY, element_type=DataType.STRUCT, struct_schema=pages(), max_capacity=4)
    schema.add_function(Function("bm25", FunctionType.BM25, ["text"], ["scores"]))
    client.create_collection(name, schema=schema, properties={"ttl_field": "until"})

    def refusal(field: str) -> str:
        return refused(1100, lambda: client.drop_collection_field(name, field))

    for field, text in {
        "id": "cannot drop primary key field: id",
        "shelf": "cannot drop partition key field: shelf",
        "year": "cannot drop clustering key field: year",
        "until": "referenced by collection property ttl_field, drop the property first",
        "language": 'multi analyzer dependent field "language" not exist',
        "text": "field is referenced by function bm25 as input",
        "scores": "field is referenced by function bm25 as output",
        "number": "cannot drop sub-field of struct array field: pages.number",
        "pages[number]": "field not found: pages[number]",
        "$meta": "field not found: $meta",
        "RowID": "field not found: RowID",
    }.items():
        assert text in refusal(field)
    assert "field not found with id: 1" in refused(1100, lambda: client.drop_collection_field(name, field_id=1))
    assert "no longer supported" in refused(1100, lambda: client.drop_collection_function(name, "bm25"))

    client.drop_function_field(name, "bm25")
    client.drop_collection_field(name, "pages")
    client.drop_collection_field(name, field_id=ids_of_fields(client, name)["text"])
    assert list(ids_of_fields(client, name)) == ["id", "vector", "shelf", "year", "until", "language"]
    assert "cannot drop the last vector field: vector" in refusal("vector")
    client.drop_collection(name)


def test_the_dynamic_field_comes_back_empty(client: MilvusClient, name: str) -> None:
    client.create_collection(name, schema=books(dynamic=True))
    load(client, name)
    client.insert(name, [{"id": 1, "vector": [0, 1], "colour": "red"}])
    assert client.get(name, 1)[0]["colour"] == "red"
    for is_on in (False, True):
        client.alter_collection_properties(name, {"dynamicfield.enabled": is_on})
        assert client.describe_collection(name)["enable_dynamic_field"] == is_on
        assert "colour" not in client.get(name, 1)[0]
    client.drop_collection(name)


def test_a_struct_field_is_added_and_copied(
    client: MilvusClient, refused: Refused, ctl: Ctl, name: str, tmp_path: Path
) -> None:
    client.create_collection(name, schema=books())
    client.add_collection_struct_field(name, "pages", pages(), max_capacity=4)
    again = refused(1100, lambda: client.add_collection_struct_field(name, "pages", pages(), max_capacity=4))
    assert "duplicated field name pages" in again
    described = ctl("collection", "describe", name)
    members = [(one["id"], one["attributes"]) for one in described["fields"] if "." in one["name"]]
    assert members == [(103, ["nullable"]), (104, ["nullable"])]

    (tmp_path / "copy.json").write_text(json.dumps(described))
    ctl("collection", "create", f"{name}_copy", "--schema", str(tmp_path / "copy.json"))
    assert client.describe_collection(f"{name}_copy")["fields"] == client.describe_collection(name)["fields"]
    client.drop_collection(f"{name}_copy")
    client.drop_collection(name)


def test_proxies_change_schemas_through_rootcoord(client: MilvusClient, internal: grpc.Channel, name: str) -> None:
    def call(method: str, request: Any, reply: Any) -> Any:
        path = f"/milvus.proto.rootcoord.RootCoord/{method}"
        stub = internal.unary_unary(path, type(request).SerializeToString, reply.FromString)
        return stub(request, timeout=CALL_SECONDS)

    def alter(**change: Any) -> Any:
        request = Prepare.alter_collection_schema_request(name, **change)
        return call("AlterCollectionSchema", request, milvus_pb2.AlterCollectionSchemaResponse).alter_status

    client.create_collection(name, schema=books())
    year = schema_pb2.FieldSchema(name="year", data_type=DataType.INT64, nullable=True)
    assert alter(field_schema=year).code == 0
    assert alter(field_schema=year).reason.startswith("duplicated field name year")
    assert alter(drop_field_name="year").code == 0
    year.external_field = "column"
    external = alter(field_schema=year)
    assert (external.code, "external collections" in external.reason) == (10, True)

    capacity = common_pb2.KeyValuePair(key="max_capacity", value="4")
    number = schema_pb2.FieldSchema(
        name="pages[number]", data_type=DataType.ARRAY, element_type=DataType.INT32, type_params=[capacity]
    )
    struct = schema_pb2.StructArrayFieldSchema(name="pages", fields=[number], nullable=True)
    request = milvus_pb2.AddCollectionStructFieldRequest(collection_name=name, struct_array_field_schema=struct)
    assert call("AddCollectionStructField", request, common_pb2.Status).code == 0
    assert ids_of_fields(client, name) == {"id": 100, "vector": 101, "pages": 103}
    client.drop_collection(name)


def test_expiry_needs_a_field_of_times_and_no_other_ttl(client: MilvusClient, refused: Refused, name: str) -> None:
    schema = books().add_field("until", DataType.TIMESTAMPTZ, nullable=True)
    seconds = {"collection.ttl.seconds": "60"}

    def create(properties: dict[str, str]) -> None:
        client.create_collection(name, schema=schema, properties=properties)

    def alter(properties: dict[str, str]) -> None:
        client.alter_collection_properties(name, properties)

    assert "ttl field must be timestamptz" in refused(1100, lambda: create({"ttl_field": "id"}))
    assert "cannot be set at the same time" in refused(1100, lambda: create({"ttl_field": "until"} | seconds))
    create(seconds)
    assert "collection TTL is already set" in refused(1100, lambda: alter({"ttl_field": "until"}))
    client.drop_collection_properties(name, list(seconds))
    assert "ttl field name none not found" in refused(1100, lambda: alter({"ttl_field": "none"}))
    alter({"ttl_field": "until"})
    assert "ttl field is already exists" in refused(1100, lambda: alter(seconds))
    client.drop_collection(name)


@pytest.mark.long
def test_a_segment_is_rewritten_when_a_fifth_of_its_rows_has_expired(client: MilvusClient, name: str) -> None:
    schema = books().add_field("until", DataType.TIMESTAMPTZ, nullable=True)
    client.create_collection(name, schema=schema, properties={"ttl_field": "until"})
    load(client, name)
    soon = (datetime.now(UTC) + timedelta(seconds=10)).isoformat()
    client.insert(name, [{"id": key, "vector": [key, 0], "until": soon if key < 30 else None} for key in range(100)])
    client.flush(name)

    def sorted_rows() -> list[int]:
        try:
            return [segment.num_rows for segment in client.list_persistent_segments(name) if segment.is_sorted]
        except MilvusException:
            # A segment was replaced during the call.
            return []

    wait_for(lambda: sorted_rows() == [100], "the segment is sorted before its rows expire")
    wait_for(lambda: sorted_rows() == [70], "the expired rows are gone")
    assert [row["id"] for row in client.get(name, [29, 30])] == [30]
    client.drop_collection(name)
