"""Turns a request into a tree of its fields, with the messages that it carries as bytes, and names its kind."""

import base64
import json
from dataclasses import dataclass
from typing import Any

from calls import Call
from google.protobuf.unknown_fields import UnknownFieldSet
from protocol import message_type, pool, request_type

Tree = dict[str, Any]

TASKS = {
    "Compaction": "milvus.proto.data.CompactionPlan",
    "Index": "milvus.proto.index.CreateJobRequest",
    "PreImport": "milvus.proto.data.PreImportRequest",
    "Import": "milvus.proto.data.ImportRequest",
    "Stats": "milvus.proto.index.CreateStatsRequest",
}
# WAL message bodies whose names cannot be derived from the message type.
BODIES = {
    "CreateCollection": "milvus.proto.msg.CreateCollectionRequest",
    "DropCollection": "milvus.proto.msg.DropCollectionRequest",
    "Import": "milvus.proto.msg.ImportMsg",
}
# The end of an id range is not itself an id.
RANGES = [("begin", "end"), ("startLogID", "endLogID")]
# The fields that divide a method's requests into kinds. Requests are compared only within one kind.
KINDS = {
    "LoadSegments": ["load_scope"],
    "SyncDistribution": ["actions.0.type"],
    "CreateTask": ["properties.task_type", "payload.type", "payload.subJobType", "payload.field_name"],
    "InvalidateCollectionMetaCache": ["base.msg_type"],
    "Produce": ["produce.message.properties._t"],
}


@dataclass(frozen=True)
class Request:
    kind: str  # such as: datanode CreateTask Compaction MixCompaction
    fields: Tree


def decode(call: Call) -> Request:
    method = call.method.partition("/")[2]
    fields = tree(request_type(call.method).FromString(call.message))
    if method == "CreateTask":
        task = message_type(TASKS.get(fields["properties"]["task_type"], "unknown"))
        fields["payload"] = tree(task.FromString(fields["payload"]))
    if method == "Produce" and fields["produce"]:
        unpack_log_message(fields["produce"]["message"])
    purposes = [find(fields, path) for path in KINDS.get(method, [])]
    if method == "LoadSegments":
        # Timing decides which scopes are needed before and after a change of the schema.
        purposes.append(f"schema{find(fields, 'schema.version') or 0}")
        purposes.append(None if find(fields, "infos.0.segmentID") else "without a segment")
    kind = " ".join([call.role, method, *filter(None, purposes)])
    return Request(kind, fields | {"metadata": dict(call.metadata)})


def find(value: Any, path: str) -> Any:
    try:
        for step in path.split("."):
            value = value[int(step) if step.isdigit() else step]
    except (LookupError, TypeError):
        return None
    return value


def unpack_log_message(message: Tree) -> None:
    properties = message["properties"]
    name = enum_name(pool().FindEnumTypeByName("milvus.proto.messages.MessageType"), int(properties["_t"]))
    properties["_t"] = name
    for key, header in ("_h", f"{name}MessageHeader"), ("_bh", "BroadcastHeader"):
        if key in properties:
            content = base64.b64decode(properties[key])
            properties[key] = tree(message_type(f"milvus.proto.messages.{header}").FromString(content))
    body = message_type(BODIES.get(name, f"milvus.proto.messages.{name}MessageBody"))
    message["payload"] = tree(body.FromString(message["payload"] or b""))


def tree(message: Any) -> Tree:
    """A field that was not sent is None. One that proto/ lacks is named #NUMBER."""
    sent = {field.name: value for field, value in message.ListFields()}
    fields: Tree = {}
    for field in message.DESCRIPTOR.fields:
        if field.name in sent:
            fields[field.name] = converted(field, sent[field.name])
        elif field.enum_type and not field.is_repeated:
            fields[field.name] = enum_name(field.enum_type, 0)
        else:
            fields[field.name] = None
    for begin, end in RANGES:
        if fields.get(end):
            fields[end] = f"{begin} + {fields[end] - (fields[begin] or 0)}"
    for unknown in UnknownFieldSet(message):
        fields.setdefault(f"#{unknown.field_number}", []).append(unknown.data)
    return fields


def converted(field: Any, value: Any) -> Any:
    if field.message_type and field.message_type.GetOptions().map_entry:
        entry = field.message_type.fields_by_name["value"]
        return {str(key): single(entry, value[key]) for key in value}
    if field.message_type and field.message_type.name == "KeyValuePair" and field.is_repeated:
        return {pair.key: parsed(pair.value) for pair in value}
    return [single(field, item) for item in value] if field.is_repeated else single(field, value)


def single(field: Any, value: Any) -> Any:
    if field.message_type:
        return tree(value)
    if field.enum_type:
        return enum_name(field.enum_type, value)
    return parsed(value) if isinstance(value, str) else value


def parsed(text: str) -> Any:
    """Parses a JSON object, so that key order and whitespace are ignored."""
    try:
        return json.loads(text) if text.startswith("{") else text
    except ValueError:
        return text


def enum_name(enum: Any, number: int) -> str:
    return str(enum.values_by_number[number].name if number in enum.values_by_number else number)
