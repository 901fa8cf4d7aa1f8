"""Nothing in the newest protocol is silently ignored: methods are served or refused, fields are read or listed."""

import re
import time
import tomllib
from pathlib import Path

import grpc
import pytest
from local_cluster import CALL_SECONDS, CHECKOUT
from newest_protocol import WHOLE, declared, newest, values
from pymilvus import AsyncMilvusClient, MilvusClient
from pymilvus.grpc_gen import common_pb2, milvus_pb2

NEWEST = newest()
UNIMPLEMENTED = 10
CLIENTS = "milvus.proto.milvus."
ROOT_COORD = "/milvus.proto.rootcoord.RootCoord"
HEARTBEAT = "ClientHeartbeat"
# These only wrap data-plane calls, which are forwarded unchanged. The simulated proxy cannot serve them.
ONLY_AT_REAL_PROXIES = {"query_iterator", "search_iterator", "session"}
IGNORED = tomllib.loads((Path(__file__).parent / "ignored_fields.toml").read_text(encoding="utf-8"))


@pytest.fixture
def roost(internal):
    return declared(internal, {method.partition("/")[0] for method in NEWEST.methods})


def test_every_method_is_served_or_refused_by_name(roost, public, internal):
    wrong = {}
    for method, (_, place) in NEWEST.methods.items():
        name = method.partition("/")[2]
        if method in roost.methods or name == HEARTBEAT:
            continue
        channel = public if method.startswith(CLIENTS) else internal
        try:
            reply = channel.unary_unary(f"/{method}")(b"", timeout=CALL_SECONDS)
        except grpc.RpcError as error:
            # Only a method whose reply has no status may fail with a gRPC error.
            if place is not None or not re.match(rf"Roost does not support .*\({name}\)", error.details()):
                wrong[method] = error.details()
            continue
        assert place is not None, f"{method} has succeeded"
        status = common_pb2.Status.FromString(reply if place == WHOLE else b"".join(values(reply, place)))
        if (status.code, status.retriable) != (UNIMPLEMENTED, False) or f"({name})" not in status.reason:
            wrong[method] = status
    assert not wrong


def test_a_method_that_no_milvus_has_is_named_with_the_version(public):
    with pytest.raises(grpc.RpcError) as error:
        public.unary_unary(f"/{CLIENTS}MilvusService/Levitate")(b"", timeout=CALL_SECONDS)
    assert error.value.code() == grpc.StatusCode.UNIMPLEMENTED
    assert re.match(r"Roost \d.* does not serve .*/Levitate", error.value.details())


def test_heartbeats_get_the_time_and_no_commands(public, internal):
    request = milvus_pb2.ClientHeartbeatRequest(report_timestamp=1).SerializeToString()
    for channel, service in [(public, f"/{CLIENTS}ClientTelemetryService"), (internal, ROOT_COORD)]:
        before = time.time_ns() // 10**6
        reply = channel.unary_unary(f"{service}/{HEARTBEAT}")(request, timeout=CALL_SECONDS)
        beat = milvus_pb2.ClientHeartbeatResponse.FromString(reply)
        assert beat.HasField("status") and beat.status.code == 0 and not beat.commands
        assert before <= beat.server_timestamp <= time.time_ns() // 10**6


def test_a_proxy_gets_the_id_of_a_new_and_of_an_existing_partition(internal, create, drop, name):
    create(name)
    request = milvus_pb2.CreatePartitionRequest(collection_name=name, partition_name="shelf").SerializeToString()
    call = internal.unary_unary(f"{ROOT_COORD}/CreatePartitionV2")
    ids = [values(call(request, timeout=CALL_SECONDS), 2) for _ in range(2)]
    listing = milvus_pb2.ShowPartitionsRequest(collection_name=name).SerializeToString()
    reply = internal.unary_unary(f"{ROOT_COORD}/ShowPartitions")(listing, timeout=CALL_SECONDS)
    shown = milvus_pb2.ShowPartitionsResponse.FromString(reply)
    assert ids == [[dict(zip(shown.partition_names, shown.partitionIDs, strict=True))["shelf"]]] * 2
    drop(name)


def words_of_the_product() -> set[str]:
    """Returns the words in Roost's source, ignoring case and underscores, in which Rust and protobuf names differ."""
    files = [file for file in (CHECKOUT / "src").rglob("*.rs") if "test" not in str(file.relative_to(CHECKOUT))]
    code = "".join(file.read_text(encoding="utf-8").partition("#[cfg(test)]\nmod tests {")[0] for file in files)
    return set(re.findall(r"\w+", re.sub(r"//.*", "", code).lower().replace("_", "")))


def test_every_field_of_a_request_is_read_or_listed(roost):
    """Decoding drops a field that Roost does not declare. A declared one must at least be named in its code."""
    words, unread, seen = words_of_the_product(), set(), set()
    served = [method for method in NEWEST.methods if method in roost.methods]
    pending = [(NEWEST.methods[method][0], roost.methods[method][0]) for method in served]
    while pending:
        message, own = pair = pending.pop()
        # Schemas refuse every field that Roost does not declare, whichever it is.
        if pair in seen or message.startswith("schema.") or message not in NEWEST.messages:
            continue
        seen.add(pair)
        for number, (name, kind) in NEWEST.messages[message].items():
            own_name, own_kind = roost.messages[own].get(number, ("", ""))
            if not own_name or own_name.lower().replace("_", "") not in words:
                unread.add(message if message in listed() else f"{message}.{name}")
            elif kind and own_kind:
                pending.append((kind, own_kind))
    assert sorted(unread - listed()) == [], "read or refuse these fields, or list them in ignored_fields.toml"
    assert sorted(listed() - unread) == [], "these fields are no longer ignored"


def listed() -> set[str]:
    return {name for entry in IGNORED["ignored"] for name in entry["fields"]}


def test_every_method_of_the_client_is_in_a_test():
    tests = "".join(file.read_text(encoding="utf-8") for file in (CHECKOUT / "tests/pymilvus").rglob("test_*.py"))
    methods = {name for client in (MilvusClient, AsyncMilvusClient) for name in dir(client) if name[0] != "_"}
    untested = [name for name in methods - ONLY_AT_REAL_PROXIES if not re.search(rf'\.{name}\(|"{name}"', tests)]
    assert sorted(untested) == []
