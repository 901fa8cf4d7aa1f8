"""Reads the broadcasts that are in Woodpecker's files."""

import base64
import re
from collections import defaultdict
from collections.abc import Iterator

import servers
from calls import Call
from decoding import decode, find
from protocol import message_type

# Woodpecker stores a message's properties as a protobuf map, whose entries are contiguous.
PROPERTY = re.compile(rb"\x12(?:[\x80-\xff]*[\x00-\x7f])\x0a([\x01-\x7f])(?=_)")
Copy = tuple[int, str]  # one copy of a broadcast: (broadcast id, vchannel)


def varint(content: bytes, start: int) -> tuple[int, int]:
    """Returns the number and where it ends."""
    end = next(at for at in range(start, len(content)) if content[at] < 0x80) + 1
    return sum((byte & 0x7F) << 7 * index for index, byte in enumerate(content[start:end])), end


def messages(content: bytes) -> Iterator[dict[bytes, bytes]]:
    """Returns the properties of each message."""
    properties: dict[bytes, bytes] = {}
    end = 0
    while entry := PROPERTY.search(content, end):
        if entry.start() != end:
            yield properties
            properties = {}
        key_end = entry.end() + entry[1][0]
        if content[key_end : key_end + 1] != b"\x12":
            end = entry.end()
            continue
        length, start = varint(content, key_end + 1)
        end = start + length
        properties[content[entry.end() : key_end]] = content[start:end]
    yield properties


def written() -> dict[Copy, set[bytes]]:
    """Returns the time ticks of each copy. Woodpecker merges files, so one message may be in two of them."""
    header = message_type("milvus.proto.messages.BroadcastHeader")
    store = servers.store()
    ticks = defaultdict(set)
    for file in store.list_objects(servers.BUCKET, "files/wp/", recursive=True):
        for properties in messages(store.get_object(servers.BUCKET, file.object_name).read()):
            if b"_bh" in properties:
                broadcast = header.FromString(base64.b64decode(properties[b"_bh"])).broadcast_id
                ticks[broadcast, properties[b"_vc"].decode()].add(properties[b"_tt"])
    return ticks


def assert_each_broadcast_is_written_once(calls: list[Call]) -> None:
    """A broadcast may be sent again, because a node refuses it while its channel moves."""
    produced = [find(decode(call).fields, "produce.message.properties") for call in calls if "/Produce" in call.method]
    sent = [(each["_bh"]["broadcast_id"], each["_vc"]) for each in produced if each and "_bh" in each]
    ticks = written()
    print(f"{len(set(sent))} messages of broadcasts were sent {len(sent)} times")
    assert sent
    assert not {copy: ticks[copy] for copy in {*sent, *ticks} if len(ticks[copy]) != 1}
