"""Runs programs, waits for conditions, and reads the manual's commands."""

import os
import re
import subprocess
import time
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

Json = dict[str, Any]

CHECKOUT = Path(__file__).resolve().parents[2]
DEPLOY = CHECKOUT / "scripts/deploy"
SERVERS = Path(os.environ["ROOST_SERVERS"])
PROGRAMS = Path(os.environ["ROOST_BIN_DIR"])
HELM = SERVERS / "helm/bin/helm"
VERSION = tomllib.loads((CHECKOUT / "Cargo.toml").read_text())["workspace"]["package"]["version"]


class Failed(Exception):
    """A program has exited with an error."""


def run(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600)
    if done.returncode != 0:
        raise Failed(f"{command[0]}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 90
    failure = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (Failed, OSError) as error:
            failure = error
        time.sleep(0.1)
    raise TimeoutError(f"waited in vain until {what}") from failure


def from_manual(start: str) -> str:
    """Returns the one line of the page on installing that begins so."""
    [line] = re.findall(f"^{re.escape(start)}.*", (CHECKOUT / "docs/install.md").read_text(), re.MULTILINE)
    return str(line)
