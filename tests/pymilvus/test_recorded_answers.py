"""The answers of a real Milvus 2.6.20 to calls of MilvusService, compared with Roost's.

`recorded/answers.jsonl.xz` has one call a line: scene, call, request and answer. The calls of a scene build on each
other. `recorded/exceptions.json` lists the answers that differ on purpose, each with its reason.

`recorded/generated.jsonl.xz` has the same form. Its calls combine random values and faults. They were answered by
Milvus' Go code without its C++ engine. Calls are left out if the engine decides them, if two runs disagreed, or if
`docs/reference/milvus.md` lists their difference. `recorded/engine.jsonl.xz` has those of the engine: see
`index_requests.py`.
"""

import itertools
import json
import lzma
import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import json_format, message_factory
from google.protobuf.message import Message
from local_cluster import CHEAP_HASHES, LocalCluster
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc, schema_pb2

RECORDED = Path(__file__).parent / "recorded"
METHODS = milvus_pb2.DESCRIPTOR.services_by_name["MilvusService"].methods_by_name
# Requests that carry a schema as bytes; the recording has it as an object.
NESTED = {"CreateCollection": schema_pb2.CollectionSchema, "AddCollectionField": schema_pb2.FieldSchema}
ROOT = (("authorization", "cm9vdDpNaWx2dXM="),)
OUTCOME_UNKNOWN = 10001
# Fields that no client compares.
IGNORED = {"extra_info", "detail"}
# The function and line of a C++ exception, which each compiler formats differently.
PLACE_IN_ENGINE = re.compile(r"^Error in .* at \w+\.cc:\d+: ")


def recorded(name: str) -> list[dict[str, Any]]:
    with lzma.open(RECORDED / f"{name}.jsonl.xz", "rt", encoding="utf-8") as lines:
        return [json.loads(line) for line in lines]


def request(call: str, fields: dict[str, Any]) -> Message:
    fields = dict(fields)
    schema = fields.pop("schema", None) if call in NESTED else None
    message = json_format.ParseDict(fields, message_factory.GetMessageClass(METHODS[call].input_type)())
    if schema is not None:
        message.schema = json_format.ParseDict(schema, NESTED[call]()).SerializeToString()
    return message


def comparable(value: object, key: str = "") -> Any:
    """Replaces ids and times, which differ between two clusters, and sorts lists of key-value pairs."""
    if isinstance(value, dict):
        return {name: comparable(item, name) for name, item in value.items() if name not in IGNORED}
    if re.search(r"(ID|Id|_id|IDs|_ids)$", key) and value != "0":
        return "<n>"
    if isinstance(value, list):
        items = [comparable(item, key) for item in value]
        pairs = bool(items) and all(isinstance(item, dict) and "key" in item for item in items)
        return sorted(items, key=lambda pair: pair["key"]) if pairs else items
    if isinstance(value, str):
        return re.sub(r"\d{13,}|(?<=[=,])\d{3,}(?=[\],])", "<n>", PLACE_IN_ENGINE.sub("", value))
    return "<n>" if isinstance(value, int | float) and abs(value) >= 1e12 else value


def answer(stub: milvus_pb2_grpc.MilvusServiceStub, call: str, fields: dict[str, Any]) -> object:
    try:
        reply = getattr(stub, call)(request(call, fields), timeout=60, metadata=ROOT)
    except grpc.RpcError as error:
        return {"grpc": error.code().name, "reason": comparable(error.details())}
    return comparable(json_format.MessageToDict(reply, preserving_proto_field_name=True))


def code_of(reply: Any) -> int:
    """A reply is a status or holds one, which AlterCollectionSchema's names `alter_status`."""
    status = reply.get("status") or reply.get("alter_status") or reply
    return int(status.get("code", 0))


@contextmanager
def simulated(home: Path, version: str) -> Iterator[milvus_pb2_grpc.MilvusServiceStub]:
    """A cluster of its own with simulated nodes: the calls leave databases, roles and resource groups behind."""
    with LocalCluster(home, **CHEAP_HASHES).running() as cluster:
        cluster.simulate(version)
        with grpc.insecure_channel(cluster.uri(1).removeprefix("http://")) as channel:
            yield milvus_pb2_grpc.MilvusServiceStub(channel)


def test_every_call_is_answered_as_by_milvus(tmp_path: Path) -> None:
    with simulated(tmp_path, "2.6.20") as milvus:
        replay(milvus, recorded("answers") + recorded("generated") + recorded("engine"), "exceptions.json")


def answered(
    milvus: milvus_pb2_grpc.MilvusServiceStub, cases: list[dict[str, Any]], exceptions: list[dict[str, Any]]
) -> Iterator[tuple[dict[str, Any], object]]:
    """Yields each call with Roost's answer. Invalid indexes change nothing, so adjacent ones are sent concurrently."""

    def is_invalid_index(case: dict[str, Any]) -> bool:
        return case["call"] == "CreateIndex" and case["answer"].get("code") == 1100 and not matching(exceptions, case)

    def ask(case: dict[str, Any]) -> object:
        given = answer(milvus, case["call"], case["req"])
        # A refusal after a change of leader proves nothing about the interrupted attempt, so Roost does not return it.
        if code_of(given) == OUTCOME_UNKNOWN and code_of(case["answer"]):
            return answer(milvus, case["call"], case["req"])
        return given

    patient_until = 0.0
    for concurrent, adjacent in itertools.groupby(cases, is_invalid_index):
        group = list(adjacent)
        if concurrent:
            with ThreadPoolExecutor(8) as pool:
                yield from zip(group, pool.map(ask, group), strict=True)
            continue
        for case in group:
            if case["call"] == "pause":
                # The recording pauses for a load, and asks for its state next. A busy machine needs longer.
                time.sleep(case["req"]["seconds"])
                patient_until = time.monotonic() + 60
                continue
            while (given := ask(case)) != case["answer"] and time.monotonic() < patient_until:
                time.sleep(0.05)
            patient_until = 0.0
            yield case, given


def matching(exceptions: list[dict[str, Any]], case: dict[str, Any]) -> list[int]:
    text = json.dumps(case["req"], ensure_ascii=False)
    return [at for at, one in enumerate(exceptions) if case["call"] in one["calls"] and re.search(one["request"], text)]


def replay(milvus: milvus_pb2_grpc.MilvusServiceStub, cases: list[dict[str, Any]], listed: str) -> None:
    """Fails unless the differing responses are exactly those in the file `listed`, and at most 1% of all."""
    exceptions = json.loads((RECORDED / listed).read_text(encoding="utf-8"))
    used, different, excepted = set(), [], 0
    for case, given in answered(milvus, cases, exceptions):
        if given == case["answer"]:
            continue
        call, text = case["call"], json.dumps(case["req"], ensure_ascii=False)
        allowed = matching(exceptions, case)
        used.update(allowed)
        excepted += 1
        if not allowed:
            different.append(f"{case['scene']}: {call} {text[:300]}\n  Milvus: {case['answer']}\n  Roost:  {given}")
    assert not different, f"{len(different)} answers differ:\n" + "\n".join(different[:40])
    unused = [exceptions[index]["reason"] for index in range(len(exceptions)) if index not in used]
    assert not unused, f"these answers do not differ any more: {unused}"
    assert excepted <= len(cases) // 100
