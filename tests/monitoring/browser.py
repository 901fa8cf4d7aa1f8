"""Headless Chromium, and the console in it. It resolves no name but NAME, which stands for loopback."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from playwright.sync_api import Browser, Page, expect, sync_playwright
from watched_cluster import PATIENCE_SECONDS, WatchedCluster

NAME = "roost.test"
PAGES = ("overview", "nodes", "collections", "collections/default/books", "tasks", "calls", "storage", "events",
         "access", "backups", "settings")
DESKTOP = {"width": 1360, "height": 860}
PHONE = {"width": 375, "height": 740}

expect.set_options(timeout=PATIENCE_SECONDS * 1000)


@contextmanager
def chromium() -> Iterator[Browser]:
    program = os.environ.get("ROOST_CHROMIUM") or shutil.which("chromium")
    assert program, "chromium is not installed; scripts/test monitoring installs it"
    names = f"--host-resolver-rules=MAP {NAME} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=[names, "--no-proxy-server", "--disable-gpu"])


def address(cluster: WatchedCluster, node: int = 1, host: str = "127.0.0.1") -> str:
    return f"http://{host}:{cluster.ports(node)[3]}/webui/"


@contextmanager
def console(browser: Browser, url: str, **context: Any) -> Iterator[Page]:
    """Opens the console. A script error, a security policy violation or a cross-origin request fails the test."""
    faults: list[str] = []
    with browser.new_context(**{"viewport": DESKTOP} | context) as window:
        page = window.new_page()
        page.set_default_timeout(PATIENCE_SECONDS * 1000)
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("console", lambda line: faults.extend([line.text] if is_fault(line.type, line.text) else []))
        page.on("request", lambda request: faults.extend([] if request.url.startswith(url) else [request.url]))
        page.goto(url)
        yield page
    assert not faults, faults


def is_fault(level: str, text: str) -> bool:
    # Chromium also logs each refused login, and each call of a node that was killed.
    return level == "error" and not text.startswith("Failed to load resource")


def visit(page: Page, path: str) -> None:
    """Goes to a page, and waits until it has all its reports."""
    page.evaluate("path => { location.hash = `#/${path}` }", path)
    page.locator(f'main[data-key="{path.partition("?")[0]}"]').wait_for()
    expect(page.locator("[aria-busy]")).to_have_count(0)
