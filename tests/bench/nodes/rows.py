"""A collection client that never retries.

pymilvus retries failed calls, which can store a row twice. It also polls at intervals that are longer than most steps.
"""

import base64
import time
from array import array
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any

import grpc
import numpy
from processes import PATIENCE_SECONDS
from pymilvus.grpc_gen import common_pb2 as common
from pymilvus.grpc_gen import milvus_pb2 as milvus
from pymilvus.grpc_gen import schema_pb2 as schema
from pymilvus.grpc_gen.milvus_pb2_grpc import MilvusServiceStub

# A proxy requires a user for a grant, even with authorization disabled.
AS_ROOT = [("authorization", base64.b64encode(b"root:Milvus").decode())]


class Refused(Exception):
    """The server answered with an error."""


FAILURES = (Refused, grpc.RpcError)


def pairs(**values: object) -> list[Any]:
    return [common.KeyValuePair(key=key, value=str(value)) for key, value in values.items()]


def vector(key: int, dimensions: int) -> bytes:
    """Random values, because files compress regular ones to almost nothing."""
    return bytes(numpy.random.default_rng(key).random(dimensions, numpy.float32).tobytes())


@lru_cache(maxsize=8)
def columns(keys: Sequence[int], dimensions: int, version: int = 0) -> list[Any]:
    ids = schema.FieldData(field_name="id", type=schema.Int64)
    ids.scalars.long_data.data.extend(keys)
    vectors = schema.FieldData(field_name="vector", type=schema.FloatVector)
    vectors.vectors.dim = dimensions
    values = array("f", b"".join(vector(version << 32 | key, dimensions) for key in keys))
    vectors.vectors.float_vector.data.extend(values)
    return [ids, vectors]


class Collection:
    def __init__(self, channel: grpc.Channel, name: str, poll_seconds: float = 0.01, dimensions: int = 8) -> None:
        self.dimensions = dimensions
        self.call_seconds = PATIENCE_SECONDS
        self._stub = MilvusServiceStub(channel)
        self._name = name
        self.poll_seconds = poll_seconds

    def live(self, rows: int, shards: int = 1) -> dict[str, float]:
        """Runs the steps from creating a collection to its first search. Returns each step's duration in seconds."""
        steps: dict[str, Callable[[], None]] = {
            "create": lambda: self._create(shards),
            "insert": lambda: self.insert(range(rows)),
            "flush": self.flush,
            "index": self._index,
            "load": self.load,
            "search": lambda: self.search(rows // 2),
        }
        seconds = {}
        for name, step in steps.items():
            began = time.monotonic()
            step()
            seconds[name] = time.monotonic() - began
        return seconds

    def insert(self, keys: range) -> None:
        self._call("Insert", fields_data=columns(keys, self.dimensions), num_rows=len(keys))

    def upsert(self, keys: tuple[int, ...], version: int) -> None:
        """Each version has other vectors. A sorted file would compress equal ones."""
        self._call("Upsert", fields_data=columns(keys, self.dimensions, version), num_rows=len(keys))

    def release(self) -> None:
        self._call("ReleaseCollection")

    def set_property(self, key: str, value: object) -> None:
        self._call("AlterCollection", properties=pairs(**{key: value}))

    def segments(self) -> list[Any]:
        request = milvus.GetPersistentSegmentInfoRequest(collectionName=self._name)
        return list(self._send("GetPersistentSegmentInfo", request).infos)

    def count(self) -> int:
        """Counts rows with the same key separately."""
        return self._query("", "count(*)")[0]

    def keys(self) -> set[int]:
        return set(self._query("id >= 0", "id"))

    def _query(self, condition: str, field: str) -> list[int]:
        found = self._call("Query", expr=condition, output_fields=[field], consistency_level=common.Strong)
        return list(found.fields_data[0].scalars.long_data.data)

    def _create(self, shards: int) -> None:
        key = schema.FieldSchema(name="id", data_type=schema.Int64, is_primary_key=True)
        parameters = pairs(dim=self.dimensions)
        vectors = schema.FieldSchema(name="vector", data_type=schema.FloatVector, type_params=parameters)
        declared = schema.CollectionSchema(name=self._name, fields=[key, vectors])
        self._call("CreateCollection", schema=declared.SerializeToString(), shards_num=shards)

    def flush(self) -> None:
        flush = self._send("Flush", milvus.FlushRequest(collection_names=[self._name]))
        sealed = {"segmentIDs": flush.coll_segIDs[self._name].data, "flush_ts": flush.coll_flush_ts[self._name]}
        self._poll("flushed", lambda: self._call("GetFlushState", **sealed).flushed)

    def _index(self) -> None:
        # A FLAT index would count as built without any data node task.
        parameters = pairs(index_type="IVF_FLAT", nlist=16, metric_type="L2")
        self._call("CreateIndex", field_name="vector", extra_params=parameters)
        self._poll("indexed", lambda: self._call("DescribeIndex").index_descriptions[0].state == common.Finished)

    def load(self) -> None:
        self._call("LoadCollection")
        self._poll("loaded", lambda: self._call("GetLoadingProgress").progress == 100)

    def search(self, key: int) -> None:
        wanted = common.PlaceholderValue(tag="$0", type=common.FloatVector, values=[vector(key, self.dimensions)])
        found = self._call(
            "Search",
            placeholder_group=common.PlaceholderGroup(placeholders=[wanted]).SerializeToString(),
            dsl_type=common.BoolExprV1,
            nq=1,
            search_params=pairs(anns_field="vector", topk=1, metric_type="L2", params="{}"),
            consistency_level=common.Strong,
        )
        assert list(found.results.ids.int_id.data) == [key], f"the search for row {key} found {found.results.ids}"

    def _poll(self, what: str, holds: Callable[[], object]) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not holds():
            assert time.monotonic() < deadline, f"{self._name} is not {what} after {PATIENCE_SECONDS:.0f} s"
            time.sleep(self.poll_seconds)

    def _call(self, method: str, **fields: object) -> Any:
        return self._send(method, getattr(milvus, f"{method}Request")(collection_name=self._name, **fields))

    def _send(self, method: str, request: Any) -> Any:
        reply = getattr(self._stub, method)(request, timeout=self.call_seconds, metadata=AS_ROOT)
        status = getattr(reply, "status", reply)
        if status.code or status.error_code:
            raise Refused(f"{method} of {self._name}: {status.reason}")
        return reply
