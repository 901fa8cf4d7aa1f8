"""A short collection lifecycle with each folder of --configuration, under Milvus' own coordinators and under Roost."""

import io
import json
from dataclasses import replace
from pathlib import Path

import books
import calls
import differences
import servers
from books import STRONG, create_index
from calls import Call
from decoding import decode, find
from deployment import Deployment, Milvus, under_mixcoord, under_roost
from life import WAITING, Steps, compact
from processes import eventually
from pymilvus import DataType, MilvusClient
from table import NAME, count, rest_data

# Rows per insert and per import. Each produces one indexed segment.
ROWS = 2000
DELETED = "year < 1905"


def row(number: int) -> books.Row:
    return {name: books.book(number)[name] for name in ("year", "text", "details", "dense")}


class ShortLife(Steps):
    quiet_seconds = 4.0

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment.client())
        self.deployment = deployment

    def calls(self) -> list[Call]:
        return self.deployment.capture.calls()

    def live(self) -> None:
        self.step("create", self.create)
        self.step("insert", lambda: self.client.insert(NAME, [row(number) for number in range(ROWS)], **WAITING))
        self.step("flush", lambda: self.client.flush(NAME, **WAITING))
        self.step("import", self.import_file)
        self.step("index", self.index)
        self.settle({"SortCompaction": 2, "JsonKeyIndexJob": 2})
        self.step("load", lambda: self.client.load_collection(NAME, **WAITING))
        self.search()
        assert count(self.client) == 2 * ROWS
        self.step("delete", self.delete)
        self.step("compact", lambda: compact(self.client, NAME))
        self.settle({"MixCompaction": 1, "Index dense": 3, "LoadSegments Full": 3, "ReleaseSegments": 2})
        self.search()
        assert count(self.client) == sum(row(number)["year"] >= 1905 for number in range(2 * ROWS))
        self.step("drop", lambda: self.client.drop_collection(NAME, **WAITING))
        self.settle({"UnsubDmChannel": 1, "Produce DropCollection": 1})

    def create(self) -> None:
        schema = MilvusClient.create_schema(auto_id=True)
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("year", DataType.INT64)
        schema.add_field("text", DataType.VARCHAR, max_length=200, enable_analyzer=True, enable_match=True)
        schema.add_field("details", DataType.JSON)
        schema.add_field("dense", DataType.FLOAT_VECTOR, dim=books.DIMENSION)
        self.client.create_collection(NAME, schema=schema, **WAITING)

    def import_file(self) -> None:
        content = json.dumps([row(number) for number in range(ROWS, 2 * ROWS)]).encode()
        [bucket] = servers.store().list_buckets()
        servers.store().put_object(bucket.name, "imports/rows.json", io.BytesIO(content), len(content))
        job = rest_data(self.deployment.uri, "jobs/import/create", files=[["imports/rows.json"]])["jobId"]

        def is_completed() -> bool:
            described = rest_data(self.deployment.uri, "jobs/import/describe", jobId=job)
            assert described["state"] != "Failed", described
            return bool(described["state"] == "Completed")

        eventually("the import ends", is_completed)

    def index(self) -> None:
        create_index(self.client, NAME, field_name="dense", index_type="AUTOINDEX", metric_type="L2")
        create_index(self.client, NAME, field_name="year", index_type="AUTOINDEX")

    def search(self) -> None:
        """Finds an inserted and an imported row by their own vectors."""
        wanted = [row(50), row(ROWS + 50)]
        found = self.client.search(NAME, [each["dense"] for each in wanted], limit=10, output_fields=["text"], **STRONG)
        assert [hits[0]["entity"]["text"] for hits in found] == [each["text"] for each in wanted]

    def delete(self) -> None:
        self.client.delete(NAME, filter=DELETED, **WAITING)
        self.client.flush(NAME, **WAITING)
        eventually("the deletes are saved", lambda: self.has_level0() or self.count("Level0DeleteCompaction"))
        compact(self.client, NAME, is_l0=True)
        eventually("the deletes are compacted", lambda: not self.has_level0())
        self.settle({"Level0DeleteCompaction": 1})

    def has_level0(self) -> bool:
        return any(segment.level_name == "L0" for segment in self.client.list_persistent_segments(NAME, **WAITING))


def run(deployment: Deployment) -> list[Call]:
    life = ShortLife(deployment)
    try:
        life.live()
    finally:
        # Saved next to the log files, for debugging failures.
        calls.save(life.calls(), deployment.home / "calls.jsonl.xz")
    deployment.capture.assert_complete()
    assert all(node.running for node in deployment.nodes), f"a process of Milvus ended; see {deployment.home}"
    return life.calls()


def channels(sent: list[Call]) -> set[str]:
    """The comparison of fields ignores the numbers of channels."""
    return {find(decode(call).fields, "pchannel.name") for call in sent if call.method.endswith("/Assign")}


def test_the_nodes_are_sent_the_same(milvus: Milvus, configuration: Path, tmp_path: Path) -> None:
    assert list(configuration.glob("*.yaml")), f"{configuration} is no folder with files of Milvus"
    milvus = replace(milvus, configuration=configuration)
    with under_mixcoord(milvus, tmp_path / "mixcoord") as deployment:
        of_milvus = run(deployment)
        release = deployment.release()
    with under_roost(milvus, tmp_path / "roost") as deployment:
        of_roost = run(deployment)
    assert channels(of_roost) == channels(of_milvus)
    differences.check_short_life(of_milvus, of_roost, release)
