"""Console authentication and authorization. A browser that uses the host name NAME counts as remote."""

import json
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

from browser import NAME, address, console, visit
from playwright.sync_api import Browser, Page, expect
from watched_cluster import COLLECTION, WatchedCluster

PASSWORD = "a long pässword"
PAUSE = {"verb": "gc pause", "options": {"minutes": "1"}}


def call(cluster: WatchedCluster, name: str, body: object, node: int = 1, **headers: str) -> tuple[int, Any]:
    """Calls the API as a remote browser would."""
    headers = {"Host": NAME, "Roost-Console": "1"} | headers
    request = urllib.request.Request(address(cluster, node) + f"api/{name}", json.dumps(body).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as refusal:
        return refusal.code, json.load(refusal)


@contextmanager
def operator(cluster: WatchedCluster, name: str, role: str) -> Iterator[None]:
    (cluster.home / "password").write_text(PASSWORD)
    cluster.ctl("operator", "add", name, "--role", role, "--password-file", "password")
    try:
        yield
    finally:
        cluster.ctl("operator", "remove", name)


def bearer(cluster: WatchedCluster, **login: str) -> str:
    status, answer = call(cluster, "login", login)
    assert status == 200, answer
    return f"Bearer {answer['token']}"


def log_in(page: Page, name: str, password: str) -> None:
    page.get_by_label("Operator").fill(name)
    page.get_by_label("Password").fill(password)
    page.keyboard.press("Enter")


def test_a_viewer_logs_in_sees_all_and_loses_the_page_with_the_account(
    browser: Browser, cluster: WatchedCluster
) -> None:
    with console(browser, address(cluster, host=NAME)) as page:
        with operator(cluster, "vera", "viewer"):
            log_in(page, "vera", "wrong")
            expect(page.get_by_role("alert")).to_contain_text("name or password is wrong")
            log_in(page, "vera", PASSWORD)
            expect(page.locator("h1")).to_have_text("All is well")
            assert PASSWORD not in page.evaluate("JSON.stringify([localStorage, sessionStorage, document.cookie])")
            for path in ("nodes", "tasks", "calls", "storage", "events", "access", "backups", "settings"):
                visit(page, path)
                assert not page.locator(".notice").all_inner_texts(), path
            visit(page, f"collections/default/{COLLECTION}")
            expect(page.get_by_role("button", name="Release")).to_be_disabled()
            cluster.ctl("operator", "role", "vera", "operator")
            expect(page.locator(".who")).to_have_text("operator · vera")
            page.get_by_role("button", name="Release").click()
            expect(page.locator("dialog")).to_be_visible()
        expect(page.get_by_label("Password")).to_be_visible()
        expect(page.locator("dialog")).to_have_count(0)
    assert any('user="operator:vera"' in line and 'outcome="denied"' in line for line in cluster.log(1).splitlines())


def test_the_node_holds_a_token_to_its_role_and_its_password(cluster: WatchedCluster) -> None:
    with operator(cluster, "olga", "viewer"):
        token = bearer(cluster, operator="olga", password=PASSWORD)
        assert "needs the role operator" in call(cluster, "run", PAUSE, Authorization=token)[1]["error"]
        cluster.ctl("operator", "role", "olga", "operator")
        assert call(cluster, "run", PAUSE, node=2, Authorization=token)[1]["exit_code"] == 0
        cluster.ctl("gc", "resume")
        assert any('user="operator:olga"' in line and "PauseGarbage" in line for line in cluster.log(2).splitlines())
        cluster.ctl("operator", "password", "olga", "--password-file", "password")
        assert call(cluster, "run", PAUSE, Authorization=token)[0] == 401
        assert any('outcome="denied"' in line and "login has expired" in line for line in cluster.log(1).splitlines())


def test_the_secret_is_an_admin_and_reaches_no_file_of_the_node(cluster: WatchedCluster) -> None:
    assert call(cluster, "run", PAUSE)[0] == 401
    assert call(cluster, "login", {"secret": ""})[0] == 401
    token = bearer(cluster, secret=cluster.secret())
    assert call(cluster, "visitor", {}, Authorization=token)[1]["role"] == "admin"
    written = cluster.home / "written"
    for line in [
        {"verb": "snapshot save", "arguments": [str(written)]},
        {"verb": "backup list", "options": {"config": str(cluster.config(1))}},
    ]:
        assert call(cluster, "run", line, Authorization=token)[1]["exit_code"] == 2
    assert not written.exists()
    assert call(cluster, "run", [1], Authorization=token)[0] == 400
    assert call(cluster, "run", {"verb": "x" * 70_000}, Authorization=token)[0] == 413


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


def test_another_page_can_neither_act_nor_frame(browser: Browser, cluster: WatchedCluster) -> None:
    """On loopback the console needs no login, so only these guards stand between a page and the cluster."""
    forge = """async ([url, body]) => {
        const post = (how) =>
            fetch(`${url}api/run`, { method: "POST", body, ...how }).then((r) => r.type, () => "refused");
        const frame = Object.assign(document.createElement("iframe"), { src: url });
        await new Promise((onload) => document.body.append(Object.assign(frame, { onload })));
        return [await post({ mode: "no-cors" }), await post({ headers: { "Roost-Console": "1" } })];
    }"""
    with HTTPServer(("127.0.0.1", 0), EmptyPage) as other, browser.new_context() as window:
        threading.Thread(target=other.serve_forever, daemon=True).start()
        page = window.new_page()
        page.goto(f"http://127.0.0.1:{other.server_port}/")
        assert page.evaluate(forge, [address(cluster), json.dumps(PAUSE)]) == ["opaque", "refused"]
        assert page.frames[1].locator("#app").count() == 0
        page.close()
        other.shutdown()
    assert not cluster.ctl("gc", "list")["pauses"]
    assert "need the header Roost-Console" in cluster.log(1)
