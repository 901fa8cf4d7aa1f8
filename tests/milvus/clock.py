"""Moves the time of day of a test's own processes; the machine's clock stays as it is. Only on x86-64.

A preloaded library would miss MinIO, which is linked statically, and an object store rejects requests whose time
differs from its own. So this changes the process' private copy of the vDSO, through which every program reads clocks.
"""

import ctypes
import os
import signal
import struct
from pathlib import Path

# The vDSO ends with unused bytes.
ROOM = 32


def _vdso(pid: int) -> range:
    line = next(line for line in Path(f"/proc/{pid}/maps").read_text().splitlines() if line.endswith("[vdso]"))
    start, end = line.split()[0].split("-")
    return range(int(start, 16), int(end, 16))


def _entry() -> int:
    """Returns the offset of clock_gettime, which is the same in all processes."""
    function = ctypes.CDLL("linux-vdso.so.1")["__vdso_clock_gettime"]
    return (ctypes.cast(function, ctypes.c_void_p).value or 0) - _vdso(os.getpid()).start


def _clock_gettime(seconds: int) -> bytes:
    return b"".join([
        b"\xb8\xe4\x00\x00\x00",  # mov eax, SYS_clock_gettime
        b"\x0f\x05",  # syscall
        b"\x85\xff\x75\x07",  # unless the clock is CLOCK_REALTIME, skip the next instruction
        b"\x48\x81\x06" + struct.pack("<i", seconds),  # add [tv_sec], seconds
        b"\xc3",  # ret
    ])


def set_ahead(pid: int, seconds: int) -> None:
    """Lasts until the process ends or executes another program."""
    vdso = _vdso(pid)
    entry = vdso.start + _entry()
    replacement = vdso.stop - ROOM
    os.kill(pid, signal.SIGSTOP)
    try:
        with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
            os.pwrite(memory.fileno(), _clock_gettime(seconds), replacement)
            os.pwrite(memory.fileno(), b"\xe9" + struct.pack("<i", replacement - entry - 5), entry)  # jmp
    finally:
        os.kill(pid, signal.SIGCONT)
