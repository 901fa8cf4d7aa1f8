"""Test doubles for the call tests: a trace collector, and a proxy whose responses the test controls.

Both serve gRPC and HTTP on loopback. The collector decodes spans with OpenTelemetry's own messages.
"""

import json
import ssl
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import grpc
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)
from pymilvus.grpc_gen import common_pb2, milvus_pb2

Headers = dict[str, str]
Method = Callable[[bytes, Any], bytes]


@contextmanager
def grpc_server(service: str, methods: dict[str, Method]) -> Iterator[str]:
    handlers = {name: grpc.unary_unary_rpc_method_handler(method) for name, method in methods.items()}
    server = grpc.server(ThreadPoolExecutor(4), [grpc.method_handlers_generic_handler(service, handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        server.stop(0)


@contextmanager
def http_server(post: Callable[[str, Headers, bytes], bytes], tls: ssl.SSLContext | None = None) -> Iterator[int]:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            headers = {name.lower(): value for name, value in self.headers.items()}
            answer = post(self.path, headers, self.rfile.read(int(headers["content-length"])))
            self.send_response(200)
            self.send_header("content-length", str(len(answer)))
            self.end_headers()
            self.wfile.write(answer)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


@dataclass
class Span:
    trace: str
    id: str
    parent: str
    name: str
    start_ns: int
    end_ns: int
    failure: str
    attributes: dict[str, str]  # including the attributes of its process
    headers: Headers  # of the export request


class Collector:
    def __init__(self) -> None:
        self.spans: list[Span] = []
        self.is_down = False
        self.partial_success: dict[str, object] | None = None
        self.refused = 0

    def serving_grpc(self) -> Any:
        return grpc_server("opentelemetry.proto.collector.trace.v1.TraceService", {"Export": self.export})

    def export(self, request: bytes, context: Any) -> bytes:
        if self.is_down:
            self.refused += 1
            context.abort(grpc.StatusCode.UNAVAILABLE, "the collector is down")
        self.take(request, dict(context.invocation_metadata()))
        answer: bytes = ExportTraceServiceResponse(partial_success=self.partial_success).SerializeToString()
        return answer

    def post(self, path: str, headers: Headers, body: bytes) -> bytes:
        assert (path, headers["content-type"]) == ("/v1/traces", "application/x-protobuf")
        self.take(body, headers)
        return b""

    def take(self, request: bytes, headers: Headers) -> None:
        for process in ExportTraceServiceRequest.FromString(request).resource_spans:
            for span in (span for scope in process.scope_spans for span in scope.spans):
                pairs = [*process.resource.attributes, *span.attributes]
                self.spans.append(Span(
                    span.trace_id.hex(), span.span_id.hex(), span.parent_span_id.hex(), span.name,
                    span.start_time_unix_nano, span.end_time_unix_nano, span.status.message,
                    {pair.key: pair.value.string_value for pair in pairs}, headers,
                ))

    def children(self, trace: str, parent: str) -> list[Span]:
        return [span for span in self.spans if (span.trace, span.parent) == (trace, parent)]


class Proxy:
    """A fake proxy. The collection name selects the response to a query."""

    def __init__(self) -> None:
        self.last_headers: Headers = {}
        self.released = threading.Event()

    def serving_grpc(self) -> Any:
        return grpc_server("milvus.proto.milvus.MilvusService", {"GetVersion": self.probed, "Query": self.query})

    def probed(self, _request: bytes, context: Any) -> bytes:
        context.abort(grpc.StatusCode.UNAUTHENTICATED, "this proxy checks users")
        return b""

    def query(self, request: bytes, context: Any) -> bytes:
        self.last_headers = dict(context.invocation_metadata())
        collection = milvus_pb2.QueryRequest.FromString(request).collection_name
        reply = milvus_pb2.QueryResults(status=common_pb2.Status())
        if collection == "large":
            reply.collection_name = "x" * (1 << 20)
        elif collection == "broken":
            reply.status.CopyFrom(common_pb2.Status(error_code=1, code=2000, reason="segcore error"))
        elif collection == "forbidden":
            # A real proxy sends its errors in trailers.
            context.send_initial_metadata([])
            context.abort(grpc.StatusCode.PERMISSION_DENIED, "no privilege")
        elif collection == "held":
            self.released.wait(60)
        return bytes(reply.SerializeToString())

    def post(self, _path: str, _headers: Headers, body: bytes) -> bytes:
        is_missing = json.loads(body)["collectionName"] == "missing"
        return b'{"code":100,"message":"collection not found"}' if is_missing else b'{"code":0,"data":[]}'
