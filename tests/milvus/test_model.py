"""Random steps on a loaded collection. After each of them the real nodes must have exactly the rows of a model."""

import io
import json
import os
import random
from collections.abc import Callable

import pytest
import servers
import table
from books import Row
from deployment import UnderRoost
from life import WAITING, compact
from processes import eventually
from pymilvus import MilvusClient
from table import NAME, rest_data

pytestmark = pytest.mark.real_nodes


class Model:
    def __init__(self, uri: str, client: MilvusClient, seed: int) -> None:
        self.uri = uri
        self.client = client
        self.random = random.Random(seed)
        self.versions: dict[int, int] = {}
        self._next_key = 0

    def new_keys(self) -> range:
        keys = range(self._next_key, self._next_key + self.random.randint(1, 400))
        self._next_key = keys.stop
        return keys

    def used_keys(self) -> list[int]:
        """Samples the keys used so far, including those of deleted rows."""
        return self.random.sample(range(self._next_key), min(self._next_key, self.random.randint(1, 100)))

    def written(self, keys: range | list[int]) -> list[Row]:
        version = self.random.randrange(10**9)
        self.versions.update(dict.fromkeys(keys, version))
        return [table.row(key, version) for key in keys]

    def insert(self) -> None:
        self.client.insert(NAME, self.written(self.new_keys()), **WAITING)

    def upsert(self) -> None:
        self.client.upsert(NAME, self.written(self.used_keys()), **WAITING)

    def delete(self) -> None:
        keys = self.used_keys()
        self.client.delete(NAME, keys, **WAITING)
        for key in keys:
            self.versions.pop(key, None)

    def flush(self) -> None:
        self.client.flush(NAME, **WAITING)

    def flush_all(self) -> None:
        self.client.flush_all(**WAITING)

    def compact(self) -> None:
        table.flush_and_sort(self.client)
        compact(self.client, NAME, is_l0=True)
        compact(self.client, NAME)

    def import_file(self) -> None:
        keys = self.new_keys()
        content = json.dumps(self.written(keys)).encode()
        file = f"imports/{keys.start}.json"
        servers.store().put_object(servers.BUCKET, file, io.BytesIO(content), len(content))
        job = rest_data(self.uri, "jobs/import/create", files=[[file]])["jobId"]

        def is_completed() -> bool:
            described = rest_data(self.uri, "jobs/import/describe", jobId=job)
            assert described["state"] != "Failed", described
            return bool(described["state"] == "Completed")

        eventually("the import ends", is_completed)
        self.client.refresh_load(NAME, **WAITING)

    def truncate(self) -> None:
        self.client.truncate_collection(NAME, **WAITING)
        self.versions.clear()

    def reload(self) -> None:
        self.client.release_collection(NAME, **WAITING)
        self.client.load_collection(NAME, **WAITING)

    def steps(self) -> list[Callable[[], None]]:
        """Each kind of step comes at least twice, and the last one reads everything from the files and the WAL."""
        writes = [self.insert, self.insert, self.upsert, self.delete]
        others = [self.flush, self.flush_all, self.compact, self.import_file, self.truncate, self.reload]
        steps = 5 * writes + 2 * others
        self.random.shuffle(steps)
        return [self.insert, *steps, self.reload]


def test_the_rows_are_those_of_the_model(cluster: UnderRoost, client: MilvusClient) -> None:
    seed = int(os.environ.get("ROOST_MODEL_SEED", "1"))
    table.create(client, shards=2)
    table.load(client)
    model = Model(cluster.uri, client, seed)
    for step in model.steps():
        print(f"seed {seed}: {step.__name__}", flush=True)
        step()
        assert table.versions(client) == model.versions
        assert table.count(client) == len(model.versions)
