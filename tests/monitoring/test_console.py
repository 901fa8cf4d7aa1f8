"""The console's pages in Chromium, on a running cluster."""

import json
import re
import shlex
import time
from collections.abc import Iterator

import pytest
from browser import PAGES, PHONE, address, console, visit
from local_cluster import NODES
from playwright.sync_api import Browser, Page, Route, expect
from waiting import wait_for
from watched_cluster import COLLECTION, ROWS, WatchedCluster

NEW_LEADER_SECONDS = 3.0
MARKUP = "<img src=x onerror=alert(1)><b id=injected>'\"$(reboot)"
# The lowest contrast of any text with what is behind it, as WCAG defines it. A canvas resolves mixed colours.
CONTRAST = """() => {
    const canvas = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true });
    const luminance = (colours) => {
        for (const colour of colours) { canvas.fillStyle = colour; canvas.fillRect(0, 0, 1, 1); }
        const [r, g, b] = [...canvas.getImageData(0, 0, 1, 1).data].map((v) => ((v / 255 + 0.055) / 1.055) ** 2.4);
        return 0.2126 * r + 0.7152 * g + 0.0722 * b + 0.05;
    };
    const behind = (at) => (at ? [...behind(at.parentElement), getComputedStyle(at).backgroundColor] : []);
    const hasText = (at) => [...at.childNodes].some((node) => node.nodeType === Node.TEXT_NODE && node.data.trim());
    return [...document.querySelectorAll("#app *")].filter(hasText).map((at) => {
        const [text, ground] = [luminance([getComputedStyle(at).color]), luminance(behind(at))];
        return [Math.max(text, ground) / Math.min(text, ground), at.textContent];
    }).sort((one, other) => one[0] - other[0])[0];
}"""


@pytest.mark.parametrize(("scheme", "window"), [("light", {}), ("dark", {"viewport": PHONE})], ids=["desk", "phone"])
def test_every_page_is_complete_legible_and_as_wide_as_the_window(
    browser: Browser, cluster: WatchedCluster, scheme: str, window: dict[str, object]
) -> None:
    with console(browser, address(cluster), color_scheme=scheme, **window) as page:
        for path in PAGES:
            visit(page, path)
            expect(page.locator(".notice")).to_have_count(0)
            assert not re.search(r"undefined|NaN|\[object", page.inner_text("#app")), path
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), path
            contrast, text = page.evaluate(CONTRAST)
            assert contrast >= 4.5, (path, text)
        assert is_dark(page) == (scheme == "dark")
        page.get_by_label("Switch between light and dark").click()
        page.reload()
        visit(page, "overview")
        assert is_dark(page) != (scheme == "dark")


def is_dark(page: Page) -> bool:
    colour = page.evaluate("getComputedStyle(document.documentElement).backgroundColor")
    return int(re.findall(r"\d+", colour)[0]) < 128


def test_a_collection_is_drawn_with_the_facts_of_roostctl(browser: Browser, cluster: WatchedCluster) -> None:
    described = cluster.ctl("collection", "describe", COLLECTION)
    [placed] = cluster.ctl("load", "plan", COLLECTION)["segments"]
    with console(browser, address(cluster)) as page:
        visit(page, "collections")
        row = page.get_by_role("row").filter(has_text=COLLECTION)
        expect(row).to_contain_text(f"{ROWS:,}")
        expect(row).to_contain_text(str(described["id"]))
        row.get_by_role("link").click()
        holder = page.locator(".box").filter(has_text=f"querynode {placed['node']}")
        expect(holder.locator("i.served")).to_have_attribute("title", re.compile(f"Segment {placed['segment']},"))
        expect(page.get_by_label("Fields").locator("b")).to_have_text(["id", "embedding"])
        expect(page.get_by_label("Snapshots")).not_to_contain_text("Milvus 3.0")


@pytest.fixture(scope="module")
def tab(browser: Browser, cluster: WatchedCluster) -> Iterator[Page]:
    """One console for several tests, because opening it takes longer than they do."""
    with console(browser, address(cluster), viewport={"width": 1280, "height": 800}) as page:
        yield page


def test_events_have_names_and_undrop_is_beside_the_dropped(tab: Page, cluster: WatchedCluster) -> None:
    cluster.create_with_rows("gone")
    cluster.client().create_partition("gone", "old")
    cluster.client().drop_collection("gone")
    shown = [json.loads(line) for line in cluster.try_ctl("event", "list", "--kind", "load").stdout.splitlines()]
    completed = next(one for one in reversed(shown) if one["action"] == "completed")
    assert (completed["subject"], completed["detail"]) == (str(completed["collection_id"]), "1 partitions")
    assert completed["shown"] == {"subject": f"of default.{COLLECTION}", "detail": "1 partition"}
    visit(tab, "events?kind=partition,index")
    for text in ("Partition old of default.gone created", f"Index embedding of default.{COLLECTION} created"):
        expect(tab.locator("tbody")).to_contain_text(text)
    visit(tab, "collections?match=default.gone")
    tab.get_by_role("button", name="Undrop").click()
    expect(tab.locator("dialog h2")).to_have_text("Bring default.gone back?")
    expect(tab.locator("dialog code")).to_contain_text("roostctl collection undrop --db=default --id=")
    tab.keyboard.press("Escape")


def test_settings_have_meanings_and_their_events_values(tab: Page, cluster: WatchedCluster) -> None:
    values = {"limits.max_shards": "9", "limits.max_roles": "11", "tso.window_ms": "4000", "kafka.saslPassword": "hush"}
    cluster.ctl("config", "set", *(f"{key}={value}" for key, value in values.items()))
    try:
        rows = tab.locator("tbody tr")
        visit(tab, "events?kind=setting")
        expect(rows.first).to_contain_text("4 settings set")
        rows.first.get_by_role("link", name="Show all 4").click()
        for key, text in [("limits.max_shards", "now 9, by default 16"), ("kafka.saslPassword", "now (secret)"),
                          ("tso.window_ms", "from 3000 to 4000 after a restart")]:
            expect(rows.filter(has_text=f"Setting {key} set").first).to_contain_text(text)
        visit(tab, "settings?all=yes")
        for key, text in [("gc_drop_tolerance_ms", "dropped segments are kept.*1 d"),
                          ("kafka.saslPassword", "secret"),
                          ("compaction.level0_max_bytes", "compaction of deletes.*64 MiB")]:
            expect(rows.filter(has_text=key)).to_contain_text(re.compile(text))
        unexplained = rows.filter(has=tab.locator("td:first-child .detail:empty")).filter(has_not_text="milvus")
        assert unexplained.all_inner_texts() == []
    finally:
        cluster.ctl("config", "unset", *values)


def test_nodes_have_roles_and_memory_and_calls_of_clients_come_first(tab: Page, cluster: WatchedCluster) -> None:
    _, node = cluster.simulated("querynode")
    cluster.client().list_collections()
    visit(tab, "nodes")
    held = [[int(name) for name in text.split()] for text in tab.locator(".chips").all_inner_texts()]
    assert held and all(numbers == sorted(numbers) for numbers in held), held
    row = tab.get_by_label("Milvus' nodes").get_by_role("row").filter(has_text=f"querynode {node}")
    expect(row.locator("[data-label=Memory]")).to_contain_text("%")
    row.get_by_role("button", name="Drain").click()
    expect(tab.locator("dialog h2")).to_have_text(f"Drain querynode {node}?")
    tab.keyboard.press("Escape")
    visit(tab, "calls?all=yes")
    methods = tab.get_by_label("By method")
    expect(methods.locator("tbody tr")).to_have_count(20)
    expect(methods.locator("tbody tr").first).to_contain_text("MilvusService")
    methods.get_by_role("link", name="Show all").click()
    expect(methods.locator("tbody tr").nth(20)).to_be_visible()
    assert methods.locator(".scroll").evaluate("table => table.scrollWidth <= table.clientWidth")


def test_problems_with_one_remedy_share_a_card(tab: Page, cluster: WatchedCluster) -> None:
    slow = {"kind": "slow_disk", "state": "Degraded", "since_ms": 1, "remedy": "Move it.", "commands": []}
    found = [slow | {"subject": f"node {node}", "title": f"Disk {node} is slow", "cause": "Syncs."} for node in NODES]
    report = cluster.ctl("problems") | {"state": "Degraded", "problems": found}

    def answer(route: Route) -> None:
        if '"problems"' in (route.request.post_data or ""):
            route.fulfill(json={"output": [report]})
        else:
            route.fallback()

    visit(tab, "overview")
    tab.route("**/api/run", answer)
    expect(tab.locator(".problem h2")).to_have_text("Disk 1 is slow (and 2 more like it)")
    expect(tab.locator(".problem dd").first.locator("p")).to_have_text([f"Node {node}: Syncs." for node in NODES])
    tab.unroute("**/api/run")


def test_pages_follow_the_cluster_and_texts_stay_texts(browser: Browser, cluster: WatchedCluster) -> None:
    with console(browser, address(cluster)) as page:
        visit(page, "collections?match=marked")
        expect(page.get_by_text("No name matches.")).to_be_visible()
        cluster.client().create_collection("marked", dimension=2, description=MARKUP)
        cluster.ctl("collection", "alter", "marked", "--set", f"note={MARKUP}")
        cluster.ctl("gc", "pause", "--ticket", MARKUP)
        try:
            page.get_by_role("link", name="marked").click()
            expect(page.get_by_label("Details")).to_contain_text(MARKUP)
            visit(page, "storage")
            page.get_by_role("button", name="Resume").click()
            assert shlex.split(page.inner_text("dialog code")) == ["roostctl", "gc", "resume", f"--ticket={MARKUP}"]
            expect(page.locator("#injected, main img, dialog img")).to_have_count(0)
            page.locator("dialog").get_by_role("button", name="Resume").click()
            expect(page.locator("dialog")).to_contain_text("Done.")
            assert not cluster.ctl("gc", "list")["pauses"]
        finally:
            cluster.client().drop_collection("marked")


def tab_to(page: Page, text: str) -> None:
    for _ in range(60):
        page.keyboard.press("Tab")
        if page.evaluate("document.activeElement.textContent") == text:
            assert page.evaluate("getComputedStyle(document.activeElement).outlineStyle") != "none"
            return
    pytest.fail(f"the keyboard does not reach {text}")


def test_the_keyboard_alone_releases_a_collection_after_a_question(browser: Browser, cluster: WatchedCluster) -> None:
    def is_loaded() -> bool:
        return cluster.ctl("collection", "describe", COLLECTION)["load_percent"] is not None

    with console(browser, address(cluster)) as page:
        expect(page.locator("h1")).to_have_text("All is well")
        for link, drawn in [("Collections", "a.name"), (f"default.{COLLECTION}", "table.map")]:
            tab_to(page, link)
            page.keyboard.press("Enter")
            page.locator(drawn).first.wait_for()
        tab_to(page, "Release")
        with page.expect_response(lambda response: "segment list" in (response.request.post_data or "")):
            pass  # a refresh must not take the focus away
        page.keyboard.press("Enter")
        expect(page.locator("dialog code")).to_have_text(f"roostctl load release {COLLECTION} --db=default")
        page.keyboard.press("Enter")
        expect(page.locator("dialog")).to_have_count(0)
        assert is_loaded(), "a second Enter cancels"
        page.keyboard.press("Enter")
        tab_to(page, "Release")
        page.keyboard.press("Enter")
        try:
            expect(page.locator("dialog")).to_contain_text("Done.")
            assert not is_loaded()
            page.keyboard.press("Escape")
            expect(page.get_by_text("It is not loaded")).to_be_visible()
        finally:
            cluster.client().load_collection(COLLECTION)
    audited = [line for line in cluster.log(1).splitlines() if 'method="ReleaseCollection"' in line]
    assert 'user="console"' in audited[-1] and 'outcome="done"' in audited[-1], audited


def test_a_setting_is_changed_and_unset(browser: Browser, cluster: WatchedCluster) -> None:
    def value() -> str:
        return str(cluster.ctl("config", "show", "limits.max_partitions")["settings"][0]["value"])

    before = value()
    with console(browser, address(cluster)) as page:
        visit(page, "settings?match=limits.max_partitions")
        dialog = page.locator("dialog")
        page.get_by_role("button", name="Change").first.click()
        for text, answer in [("many", "limits.max_partitions"), ("77", "Done.")]:
            dialog.get_by_label("Value").fill(text)
            dialog.get_by_role("button", name="Change").click()
            expect(dialog.get_by_role("status")).to_contain_text(answer)
        assert value() == "77"
        page.keyboard.press("Escape")
        page.get_by_role("button", name="Unset").click()
        dialog.get_by_role("button", name="Unset").click()
        expect(dialog).to_contain_text("Done.")
    assert value() == before


def test_a_survivor_shows_the_new_leader_in_time(browser: Browser, cluster: WatchedCluster) -> None:
    # Elections are randomised, and the first round may have no winner.
    times = (seconds_to_new_leader(browser, cluster) for _ in range(3))
    assert any(took <= NEW_LEADER_SECONDS for took in times)


def seconds_to_new_leader(browser: Browser, cluster: WatchedCluster) -> float:
    """Kills the leader. Its own console page must stop showing a healthy state until the node is back."""
    old = cluster.leader()
    survivors = [node for node in NODES if node != old]
    with console(browser, address(cluster, survivors[0])) as page, console(browser, address(cluster, old)) as orphan:
        expect(page.locator("#leader")).to_have_text(f"Node {old} leads")
        expect(orphan.locator("h1")).to_have_text("All is well")
        killed = time.monotonic()
        cluster.kill(old)
        try:
            shown = re.compile("|".join(f"Node {node} leads" for node in survivors))
            wait_for(lambda: shown.match(page.inner_text("#leader")), "no new leader is shown")
            took = time.monotonic() - killed
            expect(orphan.locator("h1")).to_have_text("The state is unknown")
            expect(orphan.locator(".member .pill")).to_have_text(["Unknown"] * len(NODES))
        finally:
            cluster.command("up")
            cluster.wait_until_well()
        expect(orphan.locator("h1")).to_have_text("All is well")
    print(f"the new leader was shown after {took:.2f} s")
    return took


def test_the_api_passes_on_the_json_of_roostctl(browser: Browser, cluster: WatchedCluster) -> None:
    line = {"verb": "collection describe", "arguments": [COLLECTION]}
    with console(browser, address(cluster)) as page:
        answer = page.request.post(address(cluster) + "api/run", headers={"Roost-Console": "1"}, data=json.dumps(line))
        assert answer.ok, answer.text()
        assert json.loads(answer.text())["output"] == [cluster.ctl("collection", "describe", COLLECTION)]
