"""Checks that apply to every installation: three voters, TLS between them, and a login for Milvus."""

import json
from contextlib import closing
from http.client import HTTPConnection

import pytest
from containers import Container
from programs import Failed, run, wait_until


def voters(node: Container) -> set[int]:
    members = json.loads(node.run("roostctl", "member", "list", "-o", "json"))["members"]
    return {member["id"] for member in members if member["role"] == "voter"}


def wait_for_three_voters(node: Container) -> None:
    wait_until("three nodes vote", lambda: len(voters(node)) == 3)
    wait_until("all are healthy", lambda: node.run("roostctl", "cluster", "health"))


def check_login_of_milvus(node: Container, password: str) -> None:
    """The tests' own address is in no trusted network, so the password must open nothing but the health check."""
    etcdctl = ["etcdctl", f"--endpoints={node.address}:19530"]
    run(*etcdctl, "member", "list", f"--user=root:{password}")
    with pytest.raises(Failed, match="permission denied"):
        run(*etcdctl, "put", "key", "value", f"--user=root:{password}")
    with pytest.raises(Failed, match="authentication failed"):
        run(*etcdctl, "member", "list", "--user=root:wrong")


def check_tls_between_nodes(node: Container) -> None:
    with closing(HTTPConnection(node.address, 23125, timeout=30)) as connection:
        connection.request("GET", "/")
        assert b"requires TLS" in connection.getresponse().read()
