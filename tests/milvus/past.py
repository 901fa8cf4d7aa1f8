"""A tenant's collection, and a model of what it had at each moment of its past."""

import random
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import table
from books import STRONG, Row, create_index
from life import WAITING, compact
from pymilvus import DataType, MilvusClient
from table import NAME

DEFAULT = "_default"
EXTRA = "extra"
# Nodes use a batch of timestamps for a while, so a write may carry one from before its call.
TIMESTAMP_AGE = timedelta(milliseconds=300)
QUIET = timedelta(milliseconds=500)


@dataclass(frozen=True)
class Content:
    """Each partition's rows as sorted pairs of key and version. The field EXTRA has the negative version."""

    rows: dict[str, list[tuple[int, int]]]
    fields: list[str]
    indexed_fields: list[str]


@dataclass(frozen=True)
class Period:
    """A time without a call that changes the collection."""

    after: str
    first: datetime
    last: datetime
    content: Content

    def any_moment(self, choices: random.Random) -> str:
        """Rounds to milliseconds within the period."""
        moment = self.first + (self.last - self.first) * choices.random() + timedelta(milliseconds=1)
        return moment.isoformat(timespec="milliseconds")


def content_of(client: MilvusClient, name: str) -> Content:
    """Loads the collection, and reads all that the model knows."""
    fields = [field["name"] for field in client.describe_collection(name, **WAITING)["fields"]]
    indexes = [client.describe_index(name, index, **WAITING) for index in client.list_indexes(name, **WAITING)]
    client.load_collection(name, **WAITING)
    rows: dict[str, list[tuple[int, int]]] = {}
    for partition in client.list_partitions(name, **WAITING):
        found = client.query(name, "id >= 0", fields, partition_names=[partition], **STRONG)
        assert all(row.get(EXTRA, -row["version"]) == -row["version"] for row in found), found
        assert all(list(row["vector"]) == [row["id"], row["version"]] for row in found), found
        rows[partition] = sorted((row["id"], row["version"]) for row in found)
    # Unlike a query, a count shows a key that is there twice.
    counted = client.query(name, "", ["count(*)"], **STRONG)[0]["count(*)"]
    assert counted == sum(map(len, rows.values())), f"{name} has {counted} rows"
    return Content(rows, fields, sorted(index["field_name"] for index in indexes))


class Past:
    """Makes one change at a time, and remembers the periods between them."""

    def __init__(self, client: MilvusClient, choices: random.Random) -> None:
        self.periods: list[Period] = []
        self._client = client
        self._choices = choices
        self._rows: dict[str, dict[int, int]] = {DEFAULT: {}}
        self._fields = ["id", "version", "vector", EXTRA]
        self._next_key = 0
        self._version = 0
        schema = table.schema()
        schema.add_field(EXTRA, DataType.INT64)
        table.create(client, schema, shards=2)
        create_index(client, NAME, field_name=EXTRA, index_type="INVERTED")
        table.load(client)

    def content(self) -> Content:
        rows = {partition: sorted(versions.items()) for partition, versions in self._rows.items()}
        return Content(rows, list(self._fields), sorted({"vector", EXTRA}.intersection(self._fields)))

    def insert(self, count: int = 200) -> None:
        for partition in self._rows:
            keys = list(range(self._next_key, self._next_key + count))
            self._next_key += count
            self._write(self._client.insert, partition, keys)
        self._rest("an insert")

    def upsert(self) -> None:
        for partition in self._rows:
            self._write(self._client.upsert, partition, self._some_keys(partition))
        self._rest("an upsert")

    def delete(self) -> None:
        for partition, versions in self._rows.items():
            keys = self._some_keys(partition)
            self._client.delete(NAME, ids=keys, **WAITING)
            for key in keys:
                del versions[key]
        self._rest("a delete")

    def flush(self) -> None:
        table.flush_and_sort(self._client)

    def compact(self) -> None:
        self.flush()
        compact(self._client, NAME, is_l0=True)
        compact(self._client, NAME)
        self._rest("compactions")

    def truncate(self) -> None:
        self._client.truncate_collection(NAME, **WAITING)
        self._rows = {partition: {} for partition in self._rows}
        self._rest("a truncation")

    def add_partition(self, name: str) -> None:
        self._client.create_partition(NAME, name, **WAITING)
        self._rows[name] = {}

    def drop_partition(self, name: str) -> None:
        self._client.release_partitions(NAME, [name], **WAITING)
        self._client.drop_partition(NAME, name, **WAITING)
        del self._rows[name]
        self._rest("the drop of a partition")

    def drop_field(self) -> None:
        self._client.drop_collection_field(NAME, EXTRA, **WAITING)
        self._fields.remove(EXTRA)
        self._rest("the drop of a field")

    def _some_keys(self, partition: str) -> list[int]:
        """A fifth of all keys, so that some are in segments of every age."""
        keys = list(self._rows[partition])
        return self._choices.sample(keys, len(keys) // 5)

    def _write(self, call: Any, partition: str, keys: list[int]) -> None:
        self._version += 1
        extra: Row = {EXTRA: -self._version} if EXTRA in self._fields else {}
        rows = [{"id": key, "version": self._version, "vector": [float(key), float(self._version)]} for key in keys]
        call(NAME, [row | extra for row in rows], partition_name=partition, **WAITING)
        self._rows[partition].update(dict.fromkeys(keys, self._version))

    def _rest(self, after: str) -> None:
        first = datetime.now(UTC)
        time.sleep(QUIET.total_seconds())
        self.periods.append(Period(after, first, first + QUIET - TIMESTAMP_AGE, self.content()))
