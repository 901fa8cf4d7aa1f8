"""The console never says what is untrue, and an action does what it seems to."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from browser import address, console, visit
from playwright.sync_api import Browser, Page, Route, expect
from waiting import wait_for
from watched_cluster import COLLECTION, ROWS, WatchedCluster

LONG = "a_very_long_name_" * 14


@pytest.fixture(scope="module")
def tab(browser: Browser, cluster: WatchedCluster) -> Iterator[Page]:
    with console(browser, address(cluster), viewport={"width": 1280, "height": 800}) as page:
        yield page


@contextmanager
def answering(page: Page, verb: str, report: Any, error: str | None = None) -> Iterator[None]:
    def answer(route: Route) -> None:
        if json.loads(route.request.post_data or "{}").get("verb") == verb:
            route.fulfill(json={"output": [report], "error": error, "notes": [], "texts": []})
        else:
            route.fallback()

    page.route("**/api/run", answer)
    try:
        yield
    finally:
        page.unroute("**/api/run")


def confirm(page: Page, label: str, result: str) -> None:
    page.locator("dialog").get_by_role("button", name=label).click()
    expect(page.locator("dialog pre")).to_contain_text(result)
    page.keyboard.press("Escape")


def test_a_dropped_collection_shows_its_rows_and_may_get_another_name(tab: Page, cluster: WatchedCluster) -> None:
    cluster.create_with_rows("twin")
    visit(tab, "collections/default/twin")
    expect(tab.get_by_role("button", name="Compact")).to_be_visible()
    cluster.client().drop_collection("twin")
    expect(tab.locator("main .notice")).to_contain_text("twin")
    expect(tab.locator("main button, main .pill")).to_have_count(0)
    assert cluster.ctl("collection", "drop", "twin")["done"] == "did not exist"

    cluster.ctl("alias", "create", "twin", "--collection", COLLECTION)
    visit(tab, "collections?match=twin")
    expect(tab.get_by_role("row").filter(has_text=f"default.{COLLECTION}")).to_contain_text("also twin")
    dropped = tab.get_by_role("row").filter(has_text="default.twin")
    expect(dropped.locator("[data-label='Saved rows']")).to_have_text(f"{ROWS:,}")
    expect(dropped.locator("time")).to_contain_text("ago")
    dropped.get_by_role("button", name="Undrop").click()
    tab.locator("dialog").get_by_label("Name").fill("twin_again")
    # The undrop itself would fail, because these simulated nodes write no files.
    expect(tab.locator("dialog code")).to_contain_text("--as=twin_again")
    expect(tab.locator("dialog code")).not_to_contain_text("--allow-incomplete")
    with answering(tab, "collection undrop", None, error="repeat the undrop with --allow-incomplete"):
        tab.locator("dialog").get_by_role("button", name="Undrop").click()
        expect(tab.get_by_role("button", name="Undrop without those writes")).to_be_visible()
    expect(tab.locator("dialog code")).to_contain_text("--allow-incomplete")
    tab.keyboard.press("Escape")
    cluster.ctl("alias", "drop", "twin")


@pytest.mark.long
def test_a_load_after_a_release_brings_back_the_same_load(tab: Page, cluster: WatchedCluster) -> None:
    def load() -> list[Any]:
        described = cluster.ctl("collection", "describe", "parted")
        return [described[key] for key in ("load_percent", "replicas", "loaded_partitions")]

    cluster.create_with_rows("parted")
    cluster.client().create_partition("parted", "hot")
    cluster.create_index("parted", "HNSW")
    cluster.ctl("load", "start", "parted", "--partition", "hot")
    wait_for(lambda: load() == [100, 1, ["hot"]], load)
    visit(tab, "collections?match=parted")
    expect(tab.locator("tbody .pill")).to_have_text(["Loaded in part"])
    visit(tab, "collections/default/parted")
    tab.get_by_role("button", name="Release").click()
    expect(tab.locator("dialog")).to_contain_text("1 replica; only the partitions hot")
    confirm(tab, "Release", "collection default.parted released")
    tab.get_by_role("button", name="Load", exact=True).click()
    expect(tab.locator("dialog code")).to_contain_text("--replicas=1 --partition=hot")
    confirm(tab, "Load", "collection default.parted loading")
    wait_for(lambda: load() == [100, 1, ["hot"]], load)
    cluster.client().drop_collection("parted")


@pytest.mark.long
def test_a_collection_keeps_its_changes_among_those_of_others(tab: Page, cluster: WatchedCluster) -> None:
    client = cluster.client()
    client.create_collection("busy", dimension=2, auto_id=True)
    for number in range(110):
        client.alter_collection_properties("busy", {"note": number})
    client.drop_collection("busy")
    visit(tab, f"collections/default/{COLLECTION}")
    expect(tab.get_by_label("Recent changes")).to_contain_text(f"of default.{COLLECTION}")
    visit(tab, "events?kind=collection")
    expect(tab.locator("tbody tr").first).to_contain_text("Collection default.busy dropped")


def test_a_faulty_backup_does_not_count(tab: Page) -> None:
    good = {"name": "new", "time_ms": 1_700_086_400_000, "bytes": 1, "missing": False, "fault": None}
    faulty = good | {"name": "old", "time_ms": 1_600_000_000_000, "fault": "it is damaged"}
    with answering(tab, "backup list", {"backups": [good, faulty]}):
        visit(tab, "backups")
        expect(tab.locator("tbody .pill")).to_have_text(["Kept", "Verification failed"])
        expect(tab.locator(".tile").filter(has_text="Reaches back to")).to_contain_text("2023-")


def test_access_answers_the_question_in_its_form(tab: Page, cluster: WatchedCluster) -> None:
    def ask(**texts: str) -> None:
        for name, text in texts.items():
            tab.locator(f"form input[name={name}]").fill(text)
        tab.get_by_role("button", name="Explain").click()

    client = cluster.client()
    client.create_user("ann", "a-password-for-ann")
    client.create_role("office")
    client.grant_role("ann", "office")
    client.grant_privilege_v2("office", "CollectionReadOnly", COLLECTION, "default")
    condition = "address == '10.0.0.7'"
    cluster.ctl("grant", "condition", "office", "CollectionReadOnly", "--collection", COLLECTION, condition)
    answer = tab.locator("[role=status]")
    visit(tab, "access")
    ask(user="ann", privilege="GetStatistics", collection=COLLECTION)
    expect(answer.locator(".pill")).to_have_text("Depends")
    for address_of_client, decision in [("10.0.0.8", "Denied"), ("10.0.0.7", "Allowed")]:
        ask(address=address_of_client)
        expect(answer.locator(".pill")).to_have_text(decision)
    ask(privilege="Search")
    expect(answer).to_contain_text("Search needs a grant without a condition")
    for misspelt in ("search", "PrivilegeSearch"):
        ask(privilege=misspelt)
        expect(answer).to_contain_text(f"{misspelt} (did you mean Search?)")
    visit(tab, "access?user=root&privilege=Search")
    expect(answer).to_contain_text("root, Search on default.*")
    expect(tab.locator("form input[name=user]")).to_have_value("root")
    client.drop_user("ann")
    client.drop_role("office", force_drop=True)


def test_filters_change_neither_totals_nor_facts(tab: Page, cluster: WatchedCluster) -> None:
    visit(tab, "storage?match=nothing")
    expect(tab.locator(".tile").first).to_contain_text(f"{cluster.ctl('storage', 'list')['total']['collections']} coll")
    visit(tab, "collections?offset=500")
    expect(tab.get_by_text("The list ends before this page.")).to_be_visible()
    tab.get_by_role("link", name="Previous").click()
    expect(tab.get_by_role("link", name=f"default.{COLLECTION}")).to_be_visible()
    assert "must be from 0 to 1" in cluster.try_ctl("config", "set", "compaction.small_ratio=7").stderr
    cluster.ctl("config", "set", "compaction.small_ratio=0.5")
    visit(tab, "settings")
    expect(tab.get_by_label("On this node")).to_contain_text("compaction.small_ratio")
    cluster.ctl("config", "unset", "compaction.small_ratio")


@pytest.mark.long
def test_long_names_push_no_column_out_of_view(tab: Page, cluster: WatchedCluster) -> None:
    client = cluster.client()
    client.create_collection(LONG, dimension=2, vector_field_name=LONG)
    client.create_role("long")
    client.grant_privilege_v2("long", "Search", LONG, "default")
    cluster.create_with_rows(f"{LONG}_gone")
    client.drop_collection(f"{LONG}_gone")
    for path in ("storage", "collections", "access", f"collections/default/{LONG}"):
        visit(tab, path)
        expect(tab.locator("tbody").filter(has_text=LONG).first).to_be_visible()
        overflows = "all => all.filter((one) => one.scrollWidth > one.clientWidth).length"
        assert tab.locator(".scroll").evaluate_all(overflows) == 0, path
    client.drop_role("long", force_drop=True)
    client.drop_collection(LONG)
