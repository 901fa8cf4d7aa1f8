"""Each fault shows as one problem in roostctl and in the console, and fires one alert. Fixing it clears all three."""

import os
from pathlib import Path

import pytest
from browser import address, console, visit
from expected_problems import check_problem, expected, only_problem
from playwright.sync_api import Browser, Page, expect
from prometheus import Prometheus
from troubles import TROUBLES
from watched_cluster import WatchedCluster


@pytest.mark.parametrize("trouble", TROUBLES)
def test_a_trouble_is_shown_with_its_cause_and_remedy(
    cluster: WatchedCluster, prometheus: Prometheus, browser: Browser, trouble: str
) -> None:
    with TROUBLES[trouble](cluster):
        check_problem(cluster, trouble)
        prometheus.check_alert(trouble)
        with console(browser, address(cluster)) as page:
            check_first_page(cluster, page, trouble)
            expect(page.locator(".member").filter(has_text="Short of space")).to_have_count(int(trouble == "disk_full"))
            if folder := os.environ.get("ROOST_SCREENSHOTS"):
                page.screenshot(path=Path(folder) / f"{trouble}.png", full_page=True)
    prometheus.wait_until_quiet()


def check_first_page(cluster: WatchedCluster, page: Page, trouble: str) -> None:
    problem = only_problem(cluster, expected(cluster, trouble).kind)
    visit(page, "overview")
    shown = page.locator(".problem")
    expect(shown).to_have_attribute("data-kind", problem["kind"])
    expect(shown).to_contain_text(problem["title"], ignore_case=True)
    expect(shown.locator(".command")).to_have_text(problem["commands"])
