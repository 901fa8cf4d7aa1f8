"""Makes the README's screenshot of the console: a working cluster, in which an index cannot be built."""

import random
import sys
import tempfile
import threading
from pathlib import Path

from browser import address, chromium, console, visit
from playwright.sync_api import expect
from troubles import TROUBLES
from watched_cluster import COLLECTION, DIMENSION, WatchedCluster, running

# The time span that the chart shows.
TRAFFIC_SECONDS = 60


def search(cluster: WatchedCluster, stop: threading.Event) -> None:
    while not stop.wait(random.uniform(0, 0.05)):
        cluster.client(2).search(COLLECTION, [[random.random()] * DIMENSION], limit=3)


def main(picture: Path) -> None:
    stop = threading.Event()
    with tempfile.TemporaryDirectory() as folder, running(Path(folder)) as cluster, chromium() as browser:
        client = threading.Thread(target=search, args=(cluster, stop), daemon=True)
        client.start()
        with TROUBLES["index_fails"](cluster), console(browser, address(cluster)) as page:
            client.join(TRAFFIC_SECONDS)
            visit(page, "overview")
            expect(page.locator(".problem")).to_have_count(1)
            page.screenshot(path=picture, full_page=True)
        stop.set()
        client.join()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
