"""With 10,000 collections, a scrape and each page of the console stay quick. The limits are for any build."""

import statistics
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from browser import PAGES, address, console, visit
from playwright.sync_api import Browser, expect
from pymilvus import DataType, MilvusClient
from waiting import wait_for
from watched_cluster import PATIENCE_SECONDS, WatchedCluster, running

pytestmark = pytest.mark.long

COLLECTIONS = 10_000
SCRAPE_MS = 100
PAGE_MS = 200
ROUNDS = 5
# Measures from the URL change until the frame after the first one that shows all reports.
TIME_OF_PAGE = """async (path) => {
    const began = performance.now();
    const frame = () => new Promise(requestAnimationFrame);
    location.hash = `#/${path}`;
    while (document.querySelector("main").dataset.key !== path || document.querySelector("[aria-busy]")) await frame();
    await frame();
    return performance.now() - began;
}"""


@pytest.fixture(scope="module")
def crowded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WatchedCluster]:
    schema = MilvusClient.create_schema(auto_id=False)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("embedding", DataType.FLOAT_VECTOR, dim=2)
    with running(tmp_path_factory.mktemp("crowded")) as cluster, ThreadPoolExecutor(32) as pool:
        client = cluster.client(cluster.leader())
        names = (f"tenant_{number}" for number in range(1, COLLECTIONS))
        list(pool.map(lambda name: client.create_collection(name, schema=schema, timeout=PATIENCE_SECONDS), names))
        wait_for(lambda: not cluster.ctl("broadcast", "list")["pending"], "the collections are not announced")
        wait_for(lambda: cluster.ctl("storage", "list")["total"]["collections"] == COLLECTIONS, "they are not counted")
        yield cluster


def test_a_scrape(crowded: WatchedCluster) -> None:
    url, times = f"http://{crowded.http(crowded.leader())}/metrics", []
    for _ in range(ROUNDS):
        began = time.perf_counter()
        with urllib.request.urlopen(url, timeout=PATIENCE_SECONDS) as answer:
            lines = answer.read().count(b"\n")
        times.append(1000 * (time.perf_counter() - began))
    print(f"scrape of the leader: {statistics.median(times):.0f} ms, {lines} lines")
    assert lines < 2000
    assert statistics.median(times) <= SCRAPE_MS, times


def test_each_page(browser: Browser, crowded: WatchedCluster) -> None:
    with console(browser, address(crowded)) as page:
        visit(page, "collections")
        expect(page.locator("footer")).to_contain_text(f"of {COLLECTIONS:,}")
        rounds = [{path: page.evaluate(TIME_OF_PAGE, path) for path in PAGES} for _ in range(ROUNDS)]
    medians = {path: round(statistics.median(times[path] for times in rounds)) for path in PAGES}
    print(f"milliseconds of each page: {medians}")
    assert max(medians.values()) <= PAGE_MS, medians
