"""Reads what coordinators send to nodes from the loopback interface of the test's own network. It delays no packet."""

import ctypes
import mmap
import os
import select
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from calls import Call, Connection

# From linux/if_packet.h and related headers.
SOL_PACKET, PACKET_RX_RING, PACKET_VERSION, TPACKET_V3, SO_ATTACH_FILTER, ETH_P_IP = 263, 5, 10, 2, 26, 0x0800
SYN = 0x2
# Without privileges a socket's buffer is too small for a burst of inserts. A ring has no such limit.
BLOCKS = 512
BLOCK_BYTES = 256 << 10
BLOCK_MILLISECONDS = 50


@dataclass
class Flow:
    """The bytes of one connection to a node."""

    first: int  # sequence number
    connection: Connection
    segments: dict[int, bytes] = field(default_factory=dict)  # by their offset

    def add(self, sequence: int, data: bytes) -> list[Call]:
        """TCP segments may be duplicated or arrive out of order."""
        self.segments[(sequence - self.first) % 2**32] = data
        calls = []
        while self.segments and (offset := min(self.segments)) <= self.connection.received:
            calls += self.connection.feed(self.segments.pop(offset)[self.connection.received - offset :])
        return calls


class Capture:
    def __init__(self, roles: dict[int, str], nodes: Callable[[], list[int]]) -> None:
        """`roles` has the nodes' ports. `nodes` returns their processes, so that node-to-node calls can be skipped."""
        self._roles = roles
        self._nodes = nodes
        self._flows: dict[tuple[int, int], Flow] = {}
        self._calls: list[Call] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)
        keep_only(self._socket, min(roles), max(roles))
        self._socket.setsockopt(SOL_PACKET, PACKET_VERSION, TPACKET_V3)
        ring = struct.pack("7I", BLOCK_BYTES, BLOCKS, BLOCK_BYTES, BLOCKS, BLOCK_MILLISECONDS, 0, 0)
        self._socket.setsockopt(SOL_PACKET, PACKET_RX_RING, ring)
        self._ring = mmap.mmap(self._socket.fileno(), BLOCKS * BLOCK_BYTES)
        self._socket.bind(("lo", ETH_P_IP))

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
        self._ring.close()
        self._socket.close()

    def calls(self) -> list[Call]:
        """Returns all requests so far."""
        assert self._thread.is_alive(), "the capture failed"
        return list(self._calls)

    def assert_complete(self) -> None:
        assert not any(flow.segments for flow in list(self._flows.values())), "the capture lost packets"

    def _read(self) -> None:
        block = 0
        while not self._stop.is_set():
            status = block * BLOCK_BYTES + 8
            if not self._ring[status] & 1:
                select.select([self._socket], [], [], 0.2)
                continue
            for packet in self._packets(block * BLOCK_BYTES):
                self._take(packet)
            # Returns the block to the kernel.
            struct.pack_into("I", self._ring, status, 0)
            block = (block + 1) % BLOCKS

    def _packets(self, block: int) -> Iterator[bytes]:
        count, offset = struct.unpack_from("II", self._ring, block + 12)
        for _ in range(count):
            step, length, start = struct.unpack_from("I8xI10xH", self._ring, block + offset)
            yield self._ring[block + offset + start : block + offset + start + length]
            offset += step

    def _take(self, packet: bytes) -> None:
        segment = packet[4 * (packet[0] & 0xF) :]
        source, target, sequence, header, flags = struct.unpack_from("!HHI4xBB", segment)
        data = segment[4 * (header >> 4) :]
        if flags & SYN:
            self._flows.pop((source, target), None)
            if not owns(self._nodes(), source, target):
                self._flows[source, target] = Flow(sequence + 1, Connection(self._roles[target]))
        elif data and (flow := self._flows.get((source, target))):
            self._calls += flow.add(sequence, data)


def keep_only(packets: socket.socket, first: int, last: int) -> None:
    """Lets the kernel drop everything but TCP to these ports."""
    program = [
        (0x30, 0, 0, 9),  # load the protocol
        (0x15, 0, 5, socket.IPPROTO_TCP),
        (0xB1, 0, 0, 0),  # load the length of the IP header
        (0x48, 0, 0, 2),  # load the target port
        (0x35, 0, 2, first),
        (0x25, 1, 0, last),
        (0x06, 0, 0, BLOCK_BYTES),  # keep
        (0x06, 0, 0, 0),  # drop
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    packets.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(program), ctypes.addressof(code)))


def owns(processes: list[int], source: int, target: int) -> bool:
    """Whether one of the processes has opened the connection between these ports."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    ours = [row for row in rows if row[1].endswith(f":{source:04X}") and row[2].endswith(f":{target:04X}")]
    sockets = {f"socket:[{row[9]}]" for row in ours}
    return any(file in sockets for process in processes for file in open_files(process))


def open_files(process: int) -> Iterator[str]:
    # The process may end, or close a file, at any time.
    with suppress(OSError):
        for descriptor in os.listdir(f"/proc/{process}/fd"):
            with suppress(OSError):
                yield os.readlink(f"/proc/{process}/fd/{descriptor}")
