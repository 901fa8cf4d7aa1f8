"""The console shows a collection's history, and restores a moment from there."""

import shlex
from collections.abc import Iterator

import pytest
from browser import NAME, PHONE, address, console, visit
from playwright.sync_api import Browser, Page, expect
from test_console_access import PASSWORD, log_in, operator
from watched_cluster import COLLECTION, WatchedCluster

SOURCE = "ledger"
LONG = "a_very_long_name_" * 14
MARKUP = "<img src=x onerror=alert(1)>"
OVERFLOWS = "all => all.filter((one) => one.scrollWidth > one.clientWidth).length"


@pytest.fixture(scope="module")
def tab(browser: Browser, cluster: WatchedCluster) -> Iterator[Page]:
    with console(browser, address(cluster), viewport={"width": 1280, "height": 800}) as page:
        yield page


@pytest.fixture
def ledger(cluster: WatchedCluster) -> Iterator[None]:
    """It has no rows when it loses a partition, because these simulated nodes write no files that could be copied."""
    client = cluster.client()
    client.create_collection(SOURCE, dimension=2)
    client.release_collection(SOURCE)
    client.create_partition(SOURCE, LONG)
    client.drop_partition(SOURCE, LONG)
    yield
    for name in (SOURCE, f"{SOURCE}_old"):
        client.drop_collection(name)


@pytest.mark.usefixtures("ledger")
def test_a_burst_of_deletes_is_found_and_a_moment_is_restored(tab: Page, cluster: WatchedCluster) -> None:
    cluster.client().insert(SOURCE, [{"id": row, "vector": [1.0, 2.0]} for row in range(100)])
    cluster.client().delete(SOURCE, ids=list(range(70)))
    visit(tab, f"collections/default/{SOURCE}")
    history, dialog = tab.get_by_role("region", name="History"), tab.locator("dialog")
    history.get_by_role("button", name="Flush").click()
    dialog.get_by_role("button", name="Flush").click()
    expect(dialog).to_contain_text("Done.")
    tab.keyboard.press("Escape")
    expect(history.get_by_role("row").filter(has_text="Deleted")).to_contain_text("70 rows")

    history.get_by_role("row").filter(has_text="Partition dropped").get_by_role("button").click()
    dialog.get_by_role("button", name="Preview").click()
    expect(dialog.locator("pre")).to_contain_text(f"partition dropped: {LONG}")
    assert dialog.evaluate("dialog => dialog.scrollWidth <= dialog.clientWidth")
    moment = dialog.get_by_label("Moment")
    exact = moment.input_value()
    moment.fill("10m")
    assert not moment.evaluate("input => input.checkValidity()")
    moment.fill(exact)
    dialog.get_by_role("button", name="Preview").click()
    expect(dialog.locator("pre")).to_be_visible()
    # A preview holds only for the texts that it was made with.
    dialog.get_by_label("New collection").fill(MARKUP)
    expect(dialog.locator("pre")).to_have_count(0)
    assert {f"--as={MARKUP}", "--dry-run"} <= set(shlex.split(dialog.locator("code").inner_text()))
    dialog.get_by_role("button", name="Preview").click()
    expect(dialog.locator(".notice")).to_be_visible()
    expect(dialog.locator("img")).to_have_count(0)
    dialog.get_by_label("New collection").fill(f"{SOURCE}_old")
    dialog.get_by_role("button", name="Preview").click()
    expect(dialog.locator("pre")).to_be_visible()
    assert not cluster.client().has_collection(f"{SOURCE}_old")
    dialog.get_by_role("button", name="Restore").click()
    expect(dialog).to_contain_text("has begun")
    tab.keyboard.press("Escape")
    job = tab.get_by_role("region", name="Restores").get_by_role("row").filter(has_text=f"default.{SOURCE}_old")
    expect(job.locator(".pill")).to_have_text("Completed")
    assert LONG in cluster.client().list_partitions(f"{SOURCE}_old")

    assert tab.locator(".scroll").evaluate_all(OVERFLOWS) == 0
    tab.set_viewport_size({"width": PHONE["width"], "height": PHONE["height"]})
    assert tab.evaluate("document.documentElement.scrollWidth <= innerWidth")
    assert history.locator(".scroll").evaluate_all(OVERFLOWS) == 0


@pytest.mark.parametrize("role", ["viewer", "operator"])
def test_only_an_admin_restores(browser: Browser, cluster: WatchedCluster, role: str) -> None:
    with operator(cluster, "hilda", role), console(browser, address(cluster, host=NAME)) as page:
        log_in(page, "hilda", PASSWORD)
        expect(page.get_by_role("button", name="Log out")).to_be_visible()
        visit(page, f"collections/default/{COLLECTION}")
        history = page.get_by_role("region", name="History")
        expect(history).to_contain_text("Earliest moment")
        if role == "viewer":
            expect(history.locator("button:enabled")).to_have_count(0)
            return
        history.get_by_role("button", name="Restore a moment").click()
        page.get_by_role("button", name="Preview").click()
        expect(page.locator("dialog pre")).to_contain_text("embedding")
        expect(page.locator("dialog").get_by_role("button", name="Restore")).to_be_disabled()
