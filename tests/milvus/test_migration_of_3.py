"""Migrates file resources, a dropped field and two-phase imports from Milvus 3.0's coordinators to Roost and back."""

import io
import json
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import moving
import pytest
import servers
import table
from books import STRONG
from deployment import ROLES, Milvus
from life import WAITING
from moving import Moving
from processes import eventually
from pymilvus import DataType
from table import NAME, rest, rest_data
from test_migration import EXPORT, IMPORT, SETTINGS, assert_moved
from traffic import FAILURES


@pytest.fixture
def cluster(milvus: Milvus, tmp_path: Path) -> Iterator[Moving]:
    with ExitStack() as stack:
        cluster = Moving(replace(milvus, settings=SETTINGS), tmp_path, stack, ROLES)
        cluster.start()
        if cluster.version() == "2.6":
            pytest.skip("these features need Milvus 3.0")
        yield cluster


def upload(file: str, content: bytes) -> str:
    servers.store().put_object(servers.BUCKET, file, io.BytesIO(content), len(content))
    return file


class User:
    """Knows which rows a query must find."""

    def __init__(self, cluster: Moving) -> None:
        self.cluster = cluster
        self.client = cluster.client()
        self.keys: set[int] = set()

    def call(self, route: str, **body: object) -> Any:
        return rest_data(self.cluster.uri, route, **body)

    def refusal(self, route: str, **body: object) -> str:
        return str(rest(self.cluster.uri, f"/v2/vectordb/{route}", body)[1]["message"])

    def add_resource(self, name: str) -> dict[str, object]:
        """Returns the options of a field whose analyzer reads it."""
        self.call("file_resources/add", name=name, path=upload(f"words/{name}.txt", b"the\n"))
        file = {"type": "remote", "resource_name": name, "file_name": f"{name}.txt"}
        analyzer = {"tokenizer": "standard", "filter": [{"type": "stop", "stop_words_file": file}]}
        return {"max_length": 99, "nullable": True, "enable_analyzer": True, "analyzer_params": analyzer}

    def assert_in_use(self, *names: str) -> None:
        assert sorted(resource["name"] for resource in self.call("file_resources/list")) == sorted(names)
        for name in names:
            assert f"file resource {name} is still in use: 1" in self.refusal("file_resources/remove", name=name)

    def import_until(self, state: str, keys: range, **options: str) -> str:
        file = upload(f"imports/{keys.start}.json", json.dumps([table.row(key) for key in keys]).encode())
        job = str(self.call("jobs/import/create", files=[[file]], options=options)["jobId"])
        self.wait_for(job, state)
        return job

    def wait_for(self, job: str, state: str) -> None:
        def has_state() -> bool:
            described = self.call("jobs/import/describe", jobId=job)
            assert described["state"] in (state, "Pending", "Importing", "Uncommitted", "Committing"), described
            return bool(described["state"] == state)

        eventually(f"the import is {state}", has_state)

    def commit(self, job: str, keys: range) -> None:
        """Deletes one imported key before the commit and one after it. Only the second delete takes effect."""
        self.wait_for(job, "Uncommitted")
        self.client.delete(NAME, [keys[0]], **WAITING)
        self.assert_rows()
        self.call("jobs/import/commit", jobId=job)
        self.wait_for(job, "Completed")
        self.client.delete(NAME, [keys[1]], **WAITING)
        self.keys |= set(keys) - {keys[1]}
        self.client.refresh_load(NAME, **WAITING)
        self.assert_rows()

    def assert_rows(self) -> None:
        assert set(table.versions(self.client)) == self.keys

    def reconnect(self) -> None:
        self.client = self.cluster.client()

        def is_served() -> bool:
            try:
                self.client.query(NAME, "id >= 0", ["id"], limit=1, **STRONG)
            except FAILURES:
                return False
            return True

        eventually("the collection is served", is_served)
        self.assert_rows()

    def field_ids(self) -> dict[str, int]:
        return {field["name"]: field["field_id"] for field in self.client.describe_collection(NAME)["fields"]}


def settle_in(user: User) -> None:
    declared = table.schema()
    declared.add_field("text", DataType.VARCHAR, enable_match=True, **user.add_resource("first"))
    declared.add_field("dropped", DataType.INT64, nullable=True)
    table.create(user.client, declared, shards=2)
    user.call("collections/fields/drop", fieldName="dropped")
    table.load(user.client)
    user.import_until("Completed", range(100))
    user.client.refresh_load(NAME, **WAITING)
    user.keys |= set(range(100))
    user.assert_rows()


def live_under_roost(user: User) -> None:
    options = user.add_resource("second")
    user.client.add_collection_field(NAME, "added", DataType.VARCHAR, **options, **WAITING)
    assert user.field_ids()["added"] == user.field_ids()["text"] + 2, "the id of the dropped field stays unused"
    user.assert_in_use("first", "second")
    assert "path not exist" in user.refusal("file_resources/add", name="third", path="words/none.txt")

    aborted = user.import_until("Uncommitted", range(900, 999), auto_commit="false")
    user.call("jobs/import/abort", jobId=aborted)
    assert user.call("jobs/import/describe", jobId=aborted)["reason"] == "aborted by user"
    ordinary = user.import_until("Completed", range(200, 300))
    assert "abort not allowed" in user.refusal("jobs/import/abort", jobId=ordinary)
    user.keys |= set(range(200, 300))

    # The deletes around the commit are flushed, and then the rows get the commit timestamp.
    user.client.flush(NAME, **WAITING)
    for kind in (["--deletes"], []):
        request = user.cluster.ctl("compaction", "run", NAME, *kind)["id"]
        assert request, f"there is nothing to compact with {kind}"
        eventually("it ends", lambda: not user.cluster.ctl("compaction", "list")["compactions"])
        user.client.release_collection(NAME, **WAITING)
        user.client.load_collection(NAME, **WAITING)
        user.assert_rows()
    assert user.cluster.ctl("doctor")["findings"] == []


def test_the_features_move_in_and_out(cluster: Moving) -> None:
    user = User(cluster)
    settle_in(user)
    job = user.import_until("Uncommitted", range(100, 200), auto_commit="false")
    cluster.stop()
    eventually("the sessions end", lambda: not moving.sessions())
    report = cluster.ctl(*IMPORT)
    assert_moved(report)
    for feature in ("dropping a field", "an analyzer with a file resource", "an import in two phases"):
        assert feature in "".join(report["changed"]["lines"])

    cluster.start_under_roost()
    user.reconnect()
    user.assert_in_use("first")
    user.commit(job, range(100, 200))
    live_under_roost(user)
    job = user.import_until("Uncommitted", range(300, 400), auto_commit="false")

    cluster.etcd.kill()
    cluster.start_etcd("new")
    cluster.stop()
    eventually("the sessions end", lambda: not cluster.ctl("node", "list")["nodes"])
    report = cluster.ctl(*EXPORT)
    assert_moved(report)
    assert "only Milvus 3.0 can use this export" in "".join(report["changed"]["lines"])
    cluster.roost.command("down")
    cluster.start_under_mixcoord()
    user.reconnect()
    user.assert_in_use("first", "second")
    user.commit(job, range(300, 400))
