"""The messages of proto/, compiled when they are first needed."""

import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from local_cluster import CHECKOUT
from processes import PATIENCE_SECONDS


@cache
def pool() -> Any:
    folder = CHECKOUT / "proto"
    patterns = ("milvus/*.proto", "roost/sim.proto", "etcd/rpc.proto")
    files = [file.relative_to(folder) for pattern in patterns for file in folder.glob(pattern)]
    with tempfile.TemporaryDirectory() as scratch:
        compiled = Path(scratch) / "descriptors"
        protoc = [sys.executable, "-m", "grpc_tools.protoc", "-I.", "--include_imports", f"-o{compiled}"]
        done = subprocess.run([*protoc, *map(str, files)], cwd=folder, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        descriptors = descriptor_pb2.FileDescriptorSet.FromString(compiled.read_bytes())
    # pymilvus has put some of the same names into the default pool.
    own = descriptor_pool.DescriptorPool()
    for descriptor in descriptors.file:
        own.Add(descriptor)
    return own


def message_type(name: str) -> Any:
    """Returns a message's class. An unknown message gets an empty class, so all its fields appear by number."""
    try:
        return message_factory.GetMessageClass(pool().FindMessageTypeByName(name))
    except KeyError:
        return message_type("milvus.proto.messages.FlushMessageBody")


def request_type(method: str) -> Any:
    try:
        return message_type(pool().FindMethodByName(method.replace("/", ".")).input_type.full_name)
    except KeyError:
        return message_type("unknown")


def ask(port: int, method: str, seconds: float = PATIENCE_SECONDS, token: str = "", /, **fields: object) -> Any:
    """Calls package.Service/Method at a port of this machine. `token` is that of a login at the etcd API."""
    reply = message_type(pool().FindMethodByName(method.replace("/", ".")).output_type.full_name)
    request = request_type(method)(**fields).SerializeToString()
    login = [("token", token)] if token else []
    with grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        return reply.FromString(channel.unary_unary(f"/{method}")(request, timeout=seconds, metadata=login))
