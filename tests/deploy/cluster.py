"""Checks that apply to every installation: three voters, and a login for Milvus."""

import json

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
    put = ["etcdctl", f"--endpoints={node.address}:19530", "put", "key", "value"]
    assert run(*put, f"--user=root:{password}") == "OK"
    with pytest.raises(Failed, match="authentication failed"):
        run(*put, "--user=root:wrong")
