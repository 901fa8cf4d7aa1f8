"""Runs `store_access.py` in a network that has only loopback, so that no credential request can leave it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from object_stores import place


def test_regions_identities_and_health_of_the_object_store(tmp_path: Path) -> None:
    if subprocess.run(["unshare", "-rn", "true"]).returncode != 0:
        pytest.skip("this machine allows no user namespaces")
    inner = [sys.executable, "-B", "-m", "pytest", "-q", "--noconftest", "-p", "no:cacheprovider"]
    inner += ["--basetemp", str(tmp_path / "inner"), str(Path(__file__).with_name("store_access.py"))]
    environment = {name: str(place(name)) for name in ("ROOSTD", "ROOSTCTL")}
    environment["PATH"] = os.environ["PATH"] + ":/usr/sbin"
    command = ["unshare", "-rn", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *inner]
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
