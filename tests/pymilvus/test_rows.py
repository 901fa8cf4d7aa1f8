"""Data-plane calls through Roost's nodes to simulated Milvus nodes.

`scripts/cluster milvus --simulated` starts them and checks a collection's whole lifecycle. These tests check what that
script does not: that every node returns the same rows, and that invalid calls are rejected.
"""

import time
import uuid

import grpc
import pytest
from conftest import book_schema
from local_cluster import CALL_SECONDS, NODES, RECONNECT_SECONDS, LocalCluster
from pymilvus import DataType, MilvusClient, MilvusException, connections, utility
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc
from waiting import wait_for

ROWS = 300
UNAVAILABLE, QUOTA_EXCEEDED, UNIMPLEMENTED = 2, 9, 10
STRONG = {"consistency_level": "Strong", "timeout": CALL_SECONDS}


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    cluster = LocalCluster(tmp_path_factory.mktemp("rows"))
    try:
        cluster.command("up")
        # The command fails if a response is wrong.
        cluster.command("milvus", "--simulated")
        yield cluster
    finally:
        cluster.command("down", "--wipe")


def wait_for_proxy(client, name):
    """Waits until the node has found the proxy."""
    deadline = time.monotonic() + RECONNECT_SECONDS
    while True:
        try:
            client.delete(name, ids=[-1], timeout=CALL_SECONDS)
            return
        except MilvusException as error:
            assert error.code == UNAVAILABLE and time.monotonic() < deadline, error
            time.sleep(0.05)


@pytest.fixture(scope="module")
def books(served):
    """A loaded collection. Its rows were written round-robin through each node, half of them before the load."""
    name = f"c{uuid.uuid4().hex[:12]}"
    client = served.client(1)
    client.create_collection(name, schema=book_schema(), num_shards=2, timeout=CALL_SECONDS)
    for node in NODES:
        wait_for_proxy(served.client(node), name)
    write(served, name, range(0, ROWS // 2))
    client.flush(name, timeout=CALL_SECONDS)
    index = MilvusClient.prepare_index_params()
    index.add_index("embedding", index_type="FLAT", metric_type="IP")
    client.create_index(name, index, timeout=CALL_SECONDS)
    client.load_collection(name, timeout=CALL_SECONDS)
    write(served, name, range(ROWS // 2, ROWS))
    return name


def write(served, name, rows):
    for node in NODES:
        batch = [{"id": row, "title": f"book {row}", "embedding": [row] * 8, "shelf": row % 7} for row in rows]
        served.client(node).insert(name, [row for row in batch if row["id"] % 3 == node - 1], timeout=CALL_SECONDS)


@pytest.mark.parametrize("node", NODES)
def test_each_node_finds_all_rows(served, books, node):
    client = served.client(node)
    assert client.query(books, output_fields=["count(*)"], **STRONG)[0]["count(*)"] == ROWS
    hits = client.search(books, [[1.0] * 8], anns_field="embedding", limit=2, output_fields=["shelf"], **STRONG)[0]
    assert [(hit["id"], hit["distance"], hit["entity"]["shelf"]) for hit in hits] == [
        (ROWS - 1, 8.0 * (ROWS - 1), (ROWS - 1) % 7),
        (ROWS - 2, 8.0 * (ROWS - 2), (ROWS - 2) % 7),
    ]
    rows = client.query(books, ids=[5, 200], output_fields=["title"], **STRONG)
    assert [dict(row) for row in rows] == [{"id": 5, "title": "book 5"}, {"id": 200, "title": "book 200"}]


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("title == 'book 5'", [5]),
        ('title in ["book 7", "book 299"] and id > 7', [299]),
        ("shelf == 3 and id < 20", [3, 10, 17]),
        ("shelf != 'top'", []),
        ("colour != 'red'", []),
    ],
)
def test_filters_read_declared_and_dynamic_fields(served, books, condition, expected):
    assert [row["id"] for row in served.client(1).query(books, filter=condition, **STRONG)] == expected


@pytest.mark.parametrize(
    ("condition", "reason"),
    [
        ("title == 5", "another type"),
        ("id > 1.5", "another type"),
        ("id like '1%'", "non-string"),
        ("title['a'] == 'b'", "no such key"),
        ("array_contains(title, 'a')", "neither an array nor JSON"),
    ],
)
def test_a_filter_that_does_not_suit_its_field_is_refused(served, books, condition, reason):
    with pytest.raises(MilvusException, match=reason):
        served.client(1).query(books, filter=condition, **STRONG)


BIRDS: list[dict[str, object]] = [
    {"name": "wren", "kg": 0.01, "sings": True, "tags": ["small"], "nest": {"eggs": [5, 8]}, "year": 2020},
    {"name": "heron", "kg": 1.2, "sings": False, "tags": [], "nest": {"in": "tree"}, "year": "unknown"},
    {"name": "robin", "kg": None, "sings": True, "tags": ["red", "small"], "nest": {"in": "hedge"}, "year": 2022},
    {"name": "Émeu", "kg": 40.0, "sings": False, "tags": ["tall"], "nest": {}},
]
BIRD_FILTERS = {
    "name != ''": ["heron", "robin", "wren", "Émeu"],
    "name like '%r_n' or name > 'z'": ["heron", "wren", "Émeu"],
    "kg == 1.2": ["heron"],
    "not (0 < kg <= 1.2)": ["Émeu"],
    "kg is null || sings == false && kg < 2": ["heron", "robin"],
    "array_contains(tags, 'small') and tags[0] != 'red'": ["wren"],
    "nest['in'] not in ['tree'] or nest['eggs'][1] > 7.5": ["robin", "wren"],
    "year != 2020": ["robin"],
    "$meta['year'] is null": ["Émeu"],
}


def create_birds(client, name, **key):
    schema = MilvusClient.create_schema(enable_dynamic_field=True)
    schema.add_field("name", DataType.VARCHAR, is_primary=True, max_length=20, **key)
    schema.add_field("kg", DataType.FLOAT, nullable=True)
    schema.add_field("sings", DataType.BOOL)
    schema.add_field("tags", DataType.ARRAY, element_type=DataType.VARCHAR, max_capacity=4, max_length=10)
    schema.add_field("nest", DataType.JSON)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    index = MilvusClient.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, num_shards=2, timeout=CALL_SECONDS)


def test_rows_with_varchar_keys_are_filtered_and_outlive_a_compaction(served, books):
    client, soon = served.client(1), {"timeout": CALL_SECONDS}
    create_birds(client, "birds")

    def names(condition, **more):
        return [row["name"] for row in client.query("birds", filter=condition, **more, **STRONG)]

    def segments():
        return {segment.segment_id for segment in client.list_persistent_segments("birds", **soon)}

    rows = [bird | {"vector": [1, 0]} for bird in [*BIRDS, BIRDS[0] | {"name": "dodo"}]]
    assert list(client.insert("birds", rows, **soon)["ids"]) == [row["name"] for row in rows]
    client.upsert("birds", [BIRDS[0] | {"vector": [0, 1]}], **soon)
    client.delete("birds", ids=["dodo"], **soon)
    assert {condition: names(condition) for condition in BIRD_FILTERS} == BIRD_FILTERS

    client.flush("birds", **soon)
    flushed = segments()

    def are_all_replaced():
        for kind in [{"is_l0": True}, {}]:
            job = client.compact("birds", **kind, **soon)
            wait_for(lambda: job < 0 or client.get_compaction_state(job, **soon) == "Completed")
        return not flushed & segments()

    wait_for(are_all_replaced)
    client.release_collection("birds", **soon)
    client.load_collection("birds", **soon)
    assert {condition: names(condition) for condition in BIRD_FILTERS} == BIRD_FILTERS
    assert names("name in {some} and kg > {kg}", filter_params={"some": ["wren", "heron"], "kg": 0.5}) == ["heron"]
    assert [row["vector"] for row in client.get("birds", ["wren", "dodo"], **STRONG)] == [[0, 1]]
    # Hits with the same distance are in the order of their keys.
    hits = client.search("birds", [[0, 1]], limit=5, **STRONG)[0]
    assert [(hit["name"], hit["distance"]) for hit in hits] == [("wren", 0), ("heron", 2), ("robin", 2), ("Émeu", 2)]
    assert client.delete("birds", filter="sings == true or name like 'h%'", **soon)["delete_count"] == 3
    assert names("", limit=5) == ["Émeu"]


def test_varchar_keys_are_generated(served, books):
    client = served.client(1)
    create_birds(client, "unnamed", auto_id=True)
    row = {"sings": True, "tags": [], "nest": {}, "vector": [1, 0]}
    keys = list(client.insert("unnamed", [row, row], timeout=CALL_SECONDS)["ids"])
    assert all(key.isdigit() for key in keys)
    assert [row["name"] for row in client.get("unnamed", keys, **STRONG)] == keys


@pytest.mark.parametrize(
    "ask",
    [
        lambda client, name: client.query(name, filter="id % 2 == 0", **STRONG),
        lambda client, name: client.delete(name, filter="id == 1 or id == shelf", timeout=CALL_SECONDS),
        lambda client, name: client.search(name, [[1.0] * 8], group_by_field="title", **STRONG),
    ],
    ids=["filter", "delete", "grouping"],
)
def test_what_the_simulated_proxy_lacks_is_refused(served, books, ask):
    """A response that ignored part of the request would be wrong."""
    with pytest.raises(MilvusException, match="the simulated proxy does not serve .* docs/install.md") as error:
        ask(served.client(2), books)
    assert error.value.code == UNIMPLEMENTED
    assert served.client(2).query(books, output_fields=["count(*)"], **STRONG)[0]["count(*)"] == ROWS


def test_a_client_goes_on_inserting_after_a_field_is_added(served):
    """The client sends its cached schema version, and refetches the schema on the legacy code SchemaMismatch."""
    name = f"c{uuid.uuid4().hex[:12]}"
    client = served.client(1)
    client.create_collection(name, schema=book_schema(), timeout=CALL_SECONDS)
    wait_for_proxy(client, name)
    row = {"title": "book", "embedding": [1] * 8}
    client.insert(name, [{"id": 1, **row}], timeout=CALL_SECONDS)
    client.add_collection_field(name, "year", DataType.INT64, nullable=True, timeout=CALL_SECONDS)
    assert client.insert(name, [{"id": 2, **row}], timeout=CALL_SECONDS)["insert_count"] == 1
    client.drop_collection(name, timeout=CALL_SECONDS)


def test_a_sound_cluster_is_healthy(served, books):
    wait_for(lambda: not served.health_findings(), served.health_findings)


def test_a_database_that_denies_writes_gets_none(served):
    """With the default settings."""
    served.client(1).create_database("archive", timeout=CALL_SECONDS)
    client = MilvusClient(served.uri(2), db_name="archive", timeout=CALL_SECONDS)
    client.create_collection("books", schema=book_schema(), timeout=CALL_SECONDS)

    def code_of_insert():
        try:
            client.insert("books", [{"id": 1, "title": "book", "embedding": [1] * 8}], timeout=CALL_SECONDS)
        except MilvusException as error:
            return error.code
        return 0

    for denies, code in [("true", QUOTA_EXCEEDED), ("false", 0)]:
        client.alter_database_properties("archive", {"database.force.deny.writing": denies}, timeout=CALL_SECONDS)
        wait_for(lambda: code_of_insert() == code)
    client.close()


def test_an_import_shows_its_rows(served):
    client = served.client(1)
    client.create_collection("imported", schema=book_schema(), timeout=CALL_SECONDS)
    connections.connect("import", uri=served.uri(3))
    task = utility.do_bulk_insert("imported", ["/import/1-500.json"], using="import", timeout=CALL_SECONDS)
    wait_for(lambda: utility.get_bulk_insert_state(task, using="import").state_name == "Completed")
    assert utility.get_bulk_insert_state(task, using="import").row_count == 500
    connections.disconnect("import")
    assert client.get_collection_stats("imported", timeout=CALL_SECONDS)["row_count"] == 500


def test_a_retried_import_runs_once_through_a_proxy_that_drops_its_key(served: LocalCluster) -> None:
    served.client(1).create_collection("retried", schema=book_schema(), timeout=CALL_SECONDS)
    request = milvus_pb2.ImportRequest(collection_name="retried", files=["/import/1-500.json"])

    def submit(node: int, key: str) -> int:
        with grpc.insecure_channel(served.uri(node).removeprefix("http://")) as channel:
            stub = milvus_pb2_grpc.MilvusServiceStub(channel)
            reply = stub.Import(request, metadata=[("idempotency-key", key)], timeout=CALL_SECONDS)
        assert reply.status.code == 0, reply
        return int(reply.tasks[0])

    assert submit(1, "a") == submit(2, "a") != submit(3, "b")
