"""The methods and request fields of the newest Milvus, and those that a node of Roost declares.

The clients' services come from pymilvus, so a newer one brings its additions. Those of the coordinators are in
`recorded/coordinators-3.0.json.xz`: the names and numbers of Milvus 3.0.0, in the form of `Protocol`.
"""

import json
import lzma
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import descriptor_pb2, empty_pb2, unknown_fields, wrappers_pb2
from local_cluster import CALL_SECONDS
from pymilvus.grpc_gen import common_pb2, feder_pb2, milvus_pb2, msg_pb2, rg_pb2, schema_pb2

STATUS = "common.Status"
WHOLE = 0
REFLECTION = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"


@dataclass
class Protocol:
    # By service/method: the request type and the reply's status field (WHOLE: the reply is a status; None: no status).
    methods: dict[str, tuple[str, int | None]] = field(default_factory=dict)
    # By message and number: the field's name, and its type if that is a message.
    messages: dict[str, dict[int, tuple[str, str]]] = field(default_factory=dict)


def short(name: str) -> str:
    return name.removeprefix(".milvus.proto.")


def described(files: Iterable[bytes]) -> Protocol:
    protocol, parsed = Protocol(), [descriptor_pb2.FileDescriptorProto.FromString(file) for file in files]
    pending = [(f".{file.package}", message) for file in parsed for message in file.message_type]
    while pending:
        scope, message = pending.pop()
        name = f"{scope}.{message.name}"
        protocol.messages[short(name)] = {
            one.number: (one.name, short(one.type_name) if one.type == one.TYPE_MESSAGE else "")
            for one in message.field
        }
        pending += [(name, nested) for nested in message.nested_type]
    for file in parsed:
        for service in file.service:
            for method in service.method:
                reply = short(method.output_type)
                places = (number for number, (_, kind) in protocol.messages.get(reply, {}).items() if kind == STATUS)
                place = WHOLE if reply == STATUS else next(places, None)
                protocol.methods[f"{file.package}.{service.name}/{method.name}"] = (short(method.input_type), place)
    return protocol


def newest() -> Protocol:
    modules = (common_pb2, feder_pb2, milvus_pb2, msg_pb2, rg_pb2, schema_pb2)
    protocol = described(module.DESCRIPTOR.serialized_pb for module in modules)
    recorded = Path(__file__).parents[1] / "recorded/coordinators-3.0.json.xz"
    internal = json.loads(lzma.decompress(recorded.read_bytes()))
    protocol.methods |= {name: tuple(method) for name, method in internal["methods"].items()}
    for name, fields in internal["messages"].items():
        protocol.messages[name] = {int(number): tuple(one) for number, one in fields.items()}
    return protocol


def declared(channel: grpc.Channel, services: Iterable[str]) -> Protocol:
    """Asks a node's reflection for these services. A node does not start unless it serves all that they declare."""
    symbol, file_name, descriptors = 4, 3, 4
    files: dict[str, bytes] = {}
    pending = [(symbol, service) for service in services]
    while pending:
        number, name = pending.pop()
        if name in files:
            continue
        # Encodes a message with one string field, by changing the field number of a StringValue.
        request = bytes([number << 3 | 2]) + wrappers_pb2.StringValue(value=name).SerializeToString()[1:]
        try:
            (reply,) = channel.stream_stream(REFLECTION)(iter([request]), timeout=CALL_SECONDS)
        except grpc.RpcError as error:
            assert error.code() == grpc.StatusCode.NOT_FOUND, error
            continue
        for content in values(values(reply, descriptors)[0], 1):
            file = descriptor_pb2.FileDescriptorProto.FromString(content)
            files[file.name] = content
            pending += [(file_name, dependency) for dependency in file.dependency]
    return described(files.values())


def values(message: bytes, number: int) -> list[Any]:
    """Returns all occurrences of a field in an encoded message of any type."""
    fields = unknown_fields.UnknownFieldSet(empty_pb2.Empty.FromString(message))
    return [one.data for one in fields if one.field_number == number]
