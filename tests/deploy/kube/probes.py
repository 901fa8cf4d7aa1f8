"""A container's probes, with their periods and thresholds."""

import http.client
import socket
import time
from contextlib import closing

from containers import Container
from programs import Failed, Json

from kube.control_plane import UNVERIFIED


class Probe:
    def __init__(self, kind: str, declared: Json, container: Container) -> None:
        self._probe = declared.get(f"{kind}Probe", {})
        self._ports = {port["name"]: port["containerPort"] for port in declared.get("ports", [])}
        self._container = container
        self._due = time.monotonic() + self._probe.get("initialDelaySeconds", 0)
        self._streak: list[bool] = []
        # None until a threshold is reached.
        self.verdict = None if self._probe else True

    def advance(self) -> bool | None:
        if self._probe and time.monotonic() >= self._due:
            self._due = time.monotonic() + self._probe["periodSeconds"]
            passed = self.passes()
            self._streak = [*self._streak, passed] if passed in self._streak else [passed]
            if len(self._streak) >= self._probe["successThreshold" if passed else "failureThreshold"]:
                self.verdict = passed
        return self.verdict

    def passes(self) -> bool:
        try:
            if "exec" in self._probe:
                self._container.run(*self._probe["exec"]["command"])
                return True
            return self._ask(self._probe.get("httpGet") or self._probe["tcpSocket"], self._probe["timeoutSeconds"])
        except (Failed, OSError, http.client.HTTPException):
            return False

    def _ask(self, request: Json, timeout: float) -> bool:
        address, port = self._container.address, self._ports.get(request["port"], request["port"])
        if "path" not in request:
            with socket.create_connection((address, port), timeout):
                return True
        connection = http.client.HTTPConnection(address, port, timeout=timeout)
        if request["scheme"] == "HTTPS":
            # A kubelet neither verifies the server's certificate nor presents a client certificate.
            connection = http.client.HTTPSConnection(address, port, timeout=timeout, context=UNVERIFIED)
        with closing(connection):
            connection.request("GET", request["path"])
            return connection.getresponse().status == 200
