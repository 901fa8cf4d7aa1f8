"""One collection of a Milvus client through its whole life at one address: a node of Roost.

Prints each call's result and duration. Exits with an error on an unexpected result.
"""

import argparse
import logging
import sys
import time
from collections.abc import Callable
from typing import Any

from pymilvus import CollectionSchema, DataType, MilvusClient, MilvusException

NAME = "roost_walk"
DIMENSION = 8
ROWS = 1000
CALL_SECONDS = 60.0  # generous: nodes that have just started are slow
PROXY_SECONDS = 60.0  # how long a node of Roost may take to find the first proxy
UNAVAILABLE = 2  # Milvus' code, here: no proxy is known yet


class Walk:
    """Makes calls one by one and prints a line about each."""

    def __init__(self, address: str) -> None:
        self.client = MilvusClient(uri=f"http://{address}", timeout=CALL_SECONDS)
        self.started = time.monotonic()

    def __call__(
        self,
        what: str,
        method: str,
        *arguments: object,
        expected: object = None,
        seen: Callable[[Any], object] | None = None,
        **named: object,
    ) -> object:
        """`expected`: the required result; `seen`: extracts the part of the response to print and compare."""
        started = time.monotonic()
        try:
            answer = getattr(self.client, method)(*arguments, timeout=CALL_SECONDS, **named)
        except MilvusException as error:
            sys.exit(f"FAILED: {what}: {error.message} (code {error.code})")
        took = time.monotonic() - started
        told = seen(answer) if seen else answer
        print(f"  {what:<34} {took:6.2f} s  {'' if told is None else told}", flush=True)
        if expected is not None and told != expected:
            sys.exit(f"WRONG: {what}: {told}, and not {expected}")
        return answer


def vector(row: float) -> list[float]:
    """Rows lie on a line: the nearest to row N are N and its neighbours, at distances that are known."""
    return [float(row)] + [0.0] * (DIMENSION - 1)


def book(row: int) -> dict[str, object]:
    return {"id": row, "title": f"book {row}", "year": 1900 + row % 100, "embedding": vector(row), "shelf": row % 7}


def schema() -> CollectionSchema:
    declared = MilvusClient.create_schema(auto_id=False, enable_dynamic_field=True, description="walks on Roost")
    declared.add_field("id", DataType.INT64, is_primary=True)
    declared.add_field("title", DataType.VARCHAR, max_length=64)
    declared.add_field("year", DataType.INT64)
    declared.add_field("embedding", DataType.FLOAT_VECTOR, dim=DIMENSION)
    return declared


def wait_for_proxy(client: MilvusClient) -> None:
    """Retries an insert until the Roost node has found a proxy to forward it to."""
    deadline = time.monotonic() + PROXY_SECONDS
    while True:
        try:
            client.insert(NAME, [book(0)], timeout=CALL_SECONDS)
            return
        except MilvusException as error:
            if error.code != UNAVAILABLE or time.monotonic() > deadline:
                sys.exit(f"FAILED: no proxy is found: {error.message} (code {error.code})")
            time.sleep(0.1)


def ids(hits: list[dict[str, int]]) -> list[int]:
    return [hit["id"] for hit in hits]


def count(answer: list[dict[str, int]]) -> int:
    return answer[0]["count(*)"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("address", metavar="HOST:PORT", help="of any node of Roost")
    options = parser.parse_args()
    # Silence pymilvus' logging, so that each failure is reported only once.
    logging.getLogger("pymilvus").setLevel(logging.CRITICAL)

    walk = Walk(options.address)
    if walk.client.has_collection(NAME):
        walk("drop what an earlier walk left", "drop_collection", NAME)
    walk("create a collection", "create_collection", NAME, schema=schema(), num_shards=2)
    wait_for_proxy(walk.client)
    rows = [book(row) for row in range(1, ROWS)]
    walk("insert", "insert", NAME, rows, seen=lambda done: done["insert_count"], expected=ROWS - 1)
    walk("flush", "flush", NAME)
    index = MilvusClient.prepare_index_params()
    index.add_index("embedding", index_type="FLAT", metric_type="L2")
    walk("build an index", "create_index", NAME, index)
    walk("load", "load_collection", NAME)
    strongly: dict[str, Any] = {"consistency_level": "Strong"}
    walk("count", "query", NAME, output_fields=["count(*)"], seen=count, expected=ROWS, **strongly)
    near: dict[str, Any] = {"data": [vector(500.25)], "anns_field": "embedding", "limit": 3, **strongly}
    walk("search near row 500", "search", NAME, seen=lambda found: ids(found[0]), expected=[500, 501, 499], **near)
    fields: dict[str, Any] = {"output_fields": ["title", "year", "shelf"], **strongly}
    told = [{"id": 7, "title": "book 7", "year": 1907, "shelf": 0}]
    walk("read one row", "query", NAME, ids=[7], seen=lambda found: list(map(dict, found)), expected=told, **fields)
    between = "id >= 10 and id < 13"
    walk(f"query: {between}", "query", NAME, filter=between, seen=ids, expected=[10, 11, 12], **fields)
    walk("delete two rows", "delete", NAME, ids=[500, 501], seen=lambda done: done["delete_count"], expected=2)
    changed = {**book(499), "title": "another book"}
    walk("upsert a row", "upsert", NAME, [changed], seen=lambda done: done["upsert_count"], expected=1)
    walk("search again", "search", NAME, seen=lambda found: ids(found[0]), expected=[499, 502, 498], **near)
    title: dict[str, Any] = {"seen": lambda found: found[0]["title"], "expected": "another book"}
    walk("read the row that changed", "query", NAME, ids=[499], **title, **fields)
    walk("count again", "query", NAME, output_fields=["count(*)"], seen=count, expected=ROWS - 2, **strongly)
    walk("release", "release_collection", NAME)
    walk("drop", "drop_collection", NAME)
    print(f"everything as it must be, after {time.monotonic() - walk.started:.1f} s")


if __name__ == "__main__":
    main()
