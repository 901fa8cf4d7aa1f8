"""The overview shows the progress of a live move, and nothing about it in other clusters."""

import time

from browser import PHONE, address, console, visit
from playwright.sync_api import Browser, expect
from test_console_facts import answering
from watched_cluster import WatchedCluster

MARKUP = "<img src=x onerror=alert(1)>"


def report(**fields: object) -> dict[str, object]:
    move = {"stage": "forwarding", "etcd": ["etcd-1:2379"], "root_path": "by-dev", "began_ms": int(time.time() * 1000)}
    progress = {"processes": [process("mixcoord", True)], "segments": 2000, "segments_left": 0, "blockers": []}
    return move | progress | {"failure": "", "held_for_ms": 0} | fields


def process(name: str, uses_roost: bool) -> dict[str, object]:
    return {"name": name, "address": "10.0.0.7:21123", "uses_roost": uses_roost}


def test_the_overview_follows_a_move(browser: Browser, cluster: WatchedCluster) -> None:
    with console(browser, address(cluster), viewport=PHONE) as page:
        card = page.get_by_role("region", name="Move from Milvus")
        with page.expect_response(lambda response: "migrate status" in (response.request.post_data or "")) as asked:
            visit(page, "overview")
        assert asked.value.json()["output"][0].keys() >= report().keys()
        assert asked.value.json()["output"][0]["stage"] == "none"
        expect(card).to_have_count(0)

        processes = [process("mixcoord", True), process("querynode-7", False)]
        with answering(page, "migrate status", report(processes=processes, segments_left=500, blockers=[MARKUP])):
            for text in ("Forwarding", "1 of 2 use Roost", "1,500 of 2,000 are copied", MARKUP):
                expect(card).to_contain_text(text)
            expect(card.locator("tbody tr")).to_contain_text(["querynode-7"])
            expect(card.locator("img, .command")).to_have_count(0)
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        with answering(page, "migrate status", report(failure="the hold has exceeded 5 s")):
            expect(card.locator(".notice")).to_contain_text("exceeded 5 s")
            expect(card.locator(".command")).to_have_text("roostctl migrate cutover")
            with answering(page, "migrate status", report(stage="done", held_for_ms=250)):
                expect(card).to_contain_text("250 ms")
                page.reload()
                visit(page, "overview")
                expect(card).to_have_count(0)
