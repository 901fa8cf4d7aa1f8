"""File resources. A simulated node refuses an analyzer, a load and a compaction whose resource it lacks."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from local_cluster import CALL_SECONDS, NODES, LocalCluster
from pymilvus import CollectionSchema, DataType, MilvusClient
from waiting import wait_for

INVALID = 1100
Refused = Callable[[int, Callable[[], object]], str]


@pytest.fixture
def words(storage: Path, name: str) -> str:
    file = storage / "words" / f"{name}.txt"
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("the\n")
    return str(file)


def schema_reading(resource: str) -> CollectionSchema:
    file = {"type": "remote", "resource_name": resource, "file_name": f"{resource}.txt"}
    analyzer = {"tokenizer": "standard", "filter": [{"type": "stop", "stop_words_file": file}]}
    schema = MilvusClient.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("text", DataType.VARCHAR, max_length=99, enable_analyzer=True, analyzer_params=analyzer)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    return schema


def paths(client: MilvusClient) -> dict[str, str]:
    return {resource.name: resource.path for resource in client.list_file_resources()}


def test_only_a_file_that_stays_can_be_a_resource(
    client: MilvusClient, refused: Refused, storage: Path, name: str, words: str
) -> None:
    for path, why in [
        (f"{words}.missing", "file resource path not exist"),
        (f"{storage}/words", "file resource path not exist"),
        (f"{storage}/words/../words/{name}.txt", "file resource path not exist"),
        (f"{storage}/index_files/7/a.txt", "where garbage is collected"),
        (__file__, "object_storage.import_folders"),
    ]:
        assert why in refused(INVALID, lambda path=path: client.add_file_resource(name, path))  # type: ignore[misc]
    assert "file resource name" in refused(1101, lambda: client.add_file_resource("", words))
    for _ in range(2):
        client.add_file_resource(name, words)
    other = Path(words).with_suffix(".other")
    other.touch()
    assert "already exists" in refused(INVALID, lambda: client.add_file_resource(name, str(other)))
    assert paths(client)[name] == words
    for _ in range(2):
        client.remove_file_resource(name)
    assert name not in paths(client) and Path(words).exists()


def test_new_nodes_get_a_resource_that_stays_until_its_collection_is_dropped(
    cluster: LocalCluster, client: MilvusClient, ctl: Callable[..., Any], refused: Refused, name: str, words: str
) -> None:
    assert "not found" in refused(INVALID, lambda: client.create_collection(name, schema=schema_reading(name)))
    ctl("file-resource", "add", name, words)
    indexes = MilvusClient.prepare_index_params("vector", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema_reading(name), timeout=CALL_SECONDS)
    client.insert(name, [{"id": key, "text": "the word", "vector": [key, 0]} for key in range(10)])
    # The query node and the data node begin without any file.
    for number in (4, 5):
        cluster.replace_simulated(number, "3.0.0")
    client.flush(name)
    client.create_index(name, indexes, timeout=60)
    client.load_collection(name, timeout=60)
    assert client.query(name, output_fields=["count(*)"])[0]["count(*)"] == 10

    [listed] = [one for one in ctl("file-resource", "list")["resources"] if one["name"] == name]
    assert listed["used_by"] == [f"default.{name}"]
    assert f"file resource {name} is still in use: 1" in refused(INVALID, lambda: client.remove_file_resource(name))
    client.drop_collection(name)
    ctl("file-resource", "remove", name)
    assert name not in paths(client)


def test_a_collection_returns_only_when_the_streaming_nodes_have_its_file(
    cluster: LocalCluster, client: MilvusClient, ctl: Callable[..., Any], name: str, words: str
) -> None:
    client.add_file_resource(name, words)
    client.create_collection(name, schema=schema_reading(name), timeout=CALL_SECONDS)
    client.drop_collection(name)
    # A channel that moves during the drop leaves it incomplete.
    wait_for(lambda: all(row["state"] != "flushing" for row in ctl("collection", "dropped")["collections"]))
    Path(words).unlink()
    cluster.replace_simulated(3, "3.0.0")
    cluster.command("ctl", "--yes", "collection", "undrop", name, check=False)
    assert not client.has_collection(name)
    Path(words).touch()
    ctl("collection", "undrop", name)
    assert client.has_collection(name)
    client.drop_collection(name)
    client.remove_file_resource(name)


@pytest.mark.long
def test_a_new_leader_supplies_a_node_once_a_lost_file_is_back(tmp_path: Path) -> None:
    with LocalCluster(tmp_path).running() as cluster:
        cluster.simulate("3.0.0")
        leader = cluster.leader()
        client = cluster.client(next(node for node in NODES if node != leader))
        file = cluster.home / "storage" / "words.txt"
        file.touch()
        client.add_file_resource("words", str(file))
        client.create_collection("books", schema=schema_reading("words"))
        client.insert("books", [{"id": 1, "text": "the word", "vector": [1, 0]}])
        client.flush("books")

        file.unlink()
        cluster.replace_simulated(4, "3.0.0")
        deadline = time.monotonic() + 60
        while "cannot fetch the file resources" not in cluster.command("ctl", "problems", check=False):
            assert time.monotonic() < deadline, "the node without the file is not named"
            time.sleep(1)
        cluster.kill(leader)
        file.touch()
        indexes = MilvusClient.prepare_index_params("vector", index_type="FLAT", metric_type="L2")
        client.create_index("books", indexes, timeout=60)
        client.load_collection("books", timeout=60)
        assert client.query("books", output_fields=["count(*)"])[0]["count(*)"] == 1
