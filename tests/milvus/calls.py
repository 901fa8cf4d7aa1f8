"""Finds the gRPC requests in the bytes that a node received, and keeps them in files."""

import json
import lzma
from dataclasses import asdict, dataclass, field
from pathlib import Path

import hpack

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_HEADER_BYTES = 9
MESSAGE_HEADER_BYTES = 5
DATA, HEADERS, CONTINUATION = 0, 1, 9
END_HEADERS, PADDED, PRIORITY = 0x4, 0x8, 0x20


@dataclass(frozen=True)
class Call:
    """One request. Each message of a stream counts as one."""

    role: str  # of the receiver
    method: str  # package.Service/Method
    metadata: dict[str, str]
    message: bytes


@dataclass
class Stream:
    header_block: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    data: bytes = b""


class Connection:
    """The client's half of an HTTP/2 connection, from its first byte."""

    def __init__(self, role: str) -> None:
        self.received = 0
        self._role = role
        self._rest = b""
        self._decoder = hpack.Decoder()
        self._streams: dict[int, Stream] = {}

    def feed(self, data: bytes) -> list[Call]:
        """Returns the requests that these bytes complete."""
        self._rest += data[max(0, len(PREFACE) - self.received) :]
        self.received += len(data)
        calls = []
        while len(self._rest) >= (end := FRAME_HEADER_BYTES + int.from_bytes(self._rest[:3])):
            calls += self._frame(self._rest[:FRAME_HEADER_BYTES], self._rest[FRAME_HEADER_BYTES:end])
            self._rest = self._rest[end:]
        return calls

    def _frame(self, header: bytes, payload: bytes) -> list[Call]:
        kind, flags = header[3:5]
        if kind not in (DATA, HEADERS, CONTINUATION):
            return []
        stream = self._streams.setdefault(int.from_bytes(header[5:]), Stream())
        if flags & PADDED:
            payload = payload[1 : len(payload) - payload[0]]
        if kind == DATA:
            stream.data += payload
            return self._messages(stream)
        stream.header_block += payload[5:] if flags & PRIORITY else payload
        if flags & END_HEADERS:
            stream.headers.update(self._decoder.decode(stream.header_block))
            stream.header_block = b""
        return []

    def _messages(self, stream: Stream) -> list[Call]:
        method = stream.headers[":path"].removeprefix("/")
        metadata = {key: value for key, value in stream.headers.items() if is_metadata(key)}
        calls = []
        while len(stream.data) >= (end := MESSAGE_HEADER_BYTES + int.from_bytes(stream.data[1:MESSAGE_HEADER_BYTES])):
            assert stream.data[0] == 0, f"a compressed request to {method}"
            calls.append(Call(self._role, method, metadata, stream.data[MESSAGE_HEADER_BYTES:end]))
            stream.data = stream.data[end:]
        return calls


def is_metadata(header: str) -> bool:
    """Whether the caller itself set this header, rather than its gRPC or tracing library."""
    return not header.startswith((":", "grpc-")) and header not in ("content-type", "te", "traceparent", "user-agent")


def save(calls: list[Call], file: Path) -> None:
    """Keeps the messages as they were sent, so that a later version of the protocol files can read them."""
    with lzma.open(file, "wt") as lines:
        for call in calls:
            print(json.dumps(asdict(call) | {"message": call.message.hex()}), file=lines)


def load(file: Path) -> list[Call]:
    with lzma.open(file, "rt") as lines:
        return [Call(**line | {"message": bytes.fromhex(line["message"])}) for line in map(json.loads, lines)]
