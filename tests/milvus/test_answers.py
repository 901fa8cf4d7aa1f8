"""Checks the recordings in tests/pymilvus against Milvus under its own coordinators. --record replaces them."""

import json
import lzma
from collections.abc import Iterator
from dataclasses import replace

import access_matrix
import grpc
import index_requests
import pytest
from deployment import PROXY_URI, Milvus, under_mixcoord
from pymilvus.grpc_gen.milvus_pb2_grpc import MilvusServiceStub
from test_recorded_answers import RECORDED, answer

# Each change waits for the WAL, which by default batches messages for 0.2 s.
QUICK_LOG = {"WOODPECKER_LOGSTORE_SEGMENTSYNCPOLICY_MAXINTERVAL": "10ms"}


@pytest.fixture
def proxy(milvus: Milvus, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MilvusServiceStub]:
    with (
        under_mixcoord(replace(milvus, settings=QUICK_LOG), tmp_path_factory.mktemp("answers"), captured=False),
        grpc.insecure_channel(PROXY_URI.removeprefix("http://")) as channel,
    ):
        yield MilvusServiceStub(channel)


def compare_or_record(name: str, lines: list[str], config: pytest.Config) -> None:
    file = RECORDED / name
    if config.option.record:
        file.write_bytes(lzma.compress("\n".join(lines).encode()))
    assert lines == lzma.decompress(file.read_bytes()).decode().splitlines()


def test_indexes(proxy: MilvusServiceStub, pytestconfig: pytest.Config) -> None:
    answered = [call | {"answer": answer(proxy, call["call"], call["req"])} for call in index_requests.calls()]
    compare_or_record("engine.jsonl.xz", [json.dumps(call, sort_keys=True) for call in answered], pytestconfig)


def test_access(proxy: MilvusServiceStub, pytestconfig: pytest.Config) -> None:
    # Milvus retries some incomplete requests until their deadline.
    outcomes = json.dumps(access_matrix.outcomes(proxy, seconds=2), indent=0, sort_keys=True)
    compare_or_record("access.json.xz", outcomes.splitlines(), pytestconfig)
