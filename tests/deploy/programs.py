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
IMAGE = "--set=image.repository=registry.example.com/roost"
HELM = SERVERS / "helm/bin/helm"
VERSION = tomllib.loads((CHECKOUT / "Cargo.toml").read_text())["workspace"]["package"]["version"]


class Failed(Exception):
    """A program has exited with an error."""


def run(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600)
    if done.returncode != 0:
        raise Failed(f"{command[0]}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def wait_until(what: str, condition: Callable[[], object], seconds: float = 90) -> None:
    deadline = time.monotonic() + seconds
    failure = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (Failed, OSError) as error:
            failure = error
        time.sleep(0.25)
    raise TimeoutError(f"waited in vain until {what}") from failure


def from_manual(start: str, page: str = "install.md") -> str:
    """Returns the page's only command with the given prefix, with its continuation lines joined."""
    text = re.sub(r" \\\n +", " ", (CHECKOUT / "docs" / page).read_text())
    [line] = re.findall(f"^{re.escape(start)}.*", text, re.MULTILINE)
    return str(line)
