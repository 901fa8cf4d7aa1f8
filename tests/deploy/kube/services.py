"""Emulates CoreDNS and kube-proxy: resolves pod and Service names, and routes a Service to its ready pods."""

import random
import select
import socket
import socketserver
import threading
import time
from contextlib import ExitStack, suppress

from dnslib import AAAA, QTYPE, RCODE, RR, A, DNSRecord
from programs import Json

DOMAIN = "default.svc.cluster.local"


def resolv_conf(server: str) -> str:
    return f"nameserver {server}\nsearch {DOMAIN} svc.cluster.local cluster.local\noptions ndots:5\n"


def is_ready(pod: Json) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def endpoints(service: Json, pods: list[Json]) -> list[Json]:
    selector = service["spec"].get("selector")
    own = [pod for pod in pods if selector and selector.items() <= pod["metadata"].get("labels", {}).items()]
    takes_all = service["spec"].get("publishNotReadyAddresses")
    return [pod for pod in own if "podIP" in pod["status"] and (takes_all or is_ready(pod))]


def relay(one: socket.socket, other: socket.socket) -> None:
    while True:
        for source in select.select([one, other], [], [])[0]:
            if not (data := source.recv(1 << 16)):
                return
            (other if source is one else one).sendall(data)


class Services:
    def __init__(self, stack: ExitStack) -> None:
        self.dns_delay = 0.0
        # DNS overrides, which simulate a cached record or a server outside the cluster.
        self.fixed_names: dict[str, str] = {}
        self._names: dict[str, str] = {}
        self._backends: dict[str, list[str]] = {}
        self._stack = stack

    def update(self, services: list[Json], pods: list[Json]) -> None:
        names = {}
        for service in services:
            name, address = service["metadata"]["name"], service["spec"]["clusterIP"]
            self._backends[name] = [pod["status"]["podIP"] for pod in endpoints(service, pods)]
            if address != "None":
                names[name] = address
            for pod in endpoints(service, pods):
                if pod["spec"].get("subdomain") == name:
                    names[f"{pod['spec']['hostname']}.{name}"] = pod["status"]["podIP"]
        self._names = names

    def serve_dns(self, address: str) -> None:
        answer = self._answer

        class Query(socketserver.DatagramRequestHandler):
            def handle(self) -> None:
                self.wfile.write(answer(self.packet))

        class Server(socketserver.ThreadingUDPServer):
            address_family = socket.AF_INET6 if ":" in address else socket.AF_INET

        self._serve(Server((address, 53), Query))

    def forward(self, service: str, port: int) -> str:
        """Returns a local address whose connections go to the ready pods of a Service."""
        backends = self._backends

        class Connection(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                with suppress(OSError, LookupError):
                    with socket.create_connection((random.choice(backends[service]), port), 5) as pod:
                        relay(self.request, pod)

        server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Connection)
        self._serve(server)
        return f"127.0.0.1:{server.server_address[1]}"

    def _serve(self, server: socketserver.ThreadingTCPServer | socketserver.ThreadingUDPServer) -> None:
        server.daemon_threads = True
        self._stack.enter_context(server)
        self._stack.callback(server.shutdown)
        threading.Thread(target=server.serve_forever).start()

    def _answer(self, packet: bytes) -> bytes:
        query = DNSRecord.parse(packet)
        reply = query.reply()
        address = (self._names | self.fixed_names).get(str(query.q.qname).removesuffix(f".{DOMAIN}."))
        if address is None:
            reply.header.rcode = RCODE.NXDOMAIN
        else:
            kind, record = (QTYPE.AAAA, AAAA) if ":" in address else (QTYPE.A, A)
            if query.q.qtype == kind:
                reply.add_answer(RR(query.q.qname, kind, rdata=record(address)))
        time.sleep(self.dns_delay)
        return bytes(reply.pack())
