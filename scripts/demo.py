"""Inserts and searches through one node of Roost, has the leader killed, and does both again."""

import argparse
import logging
import subprocess
import sys
import time

from pymilvus import MilvusClient, MilvusException

NAME = "roost_demo"
CALL_SECONDS = 60.0  # generous: nodes that have just started are slow
UNAVAILABLE = 2  # Milvus' code, here: no proxy is known yet
BIRDS = [
    {"id": 1, "vector": [1.0, 0.0], "bird": "robin"},
    {"id": 2, "vector": [0.8, 0.6], "bird": "wren"},
    {"id": 3, "vector": [0.0, 1.0], "bird": "heron"},
]
LATE_BIRD = {"id": 4, "vector": [0.9, 0.1], "bird": "finch"}


def insert(client: MilvusClient, rows: list[dict[str, object]]) -> None:
    """Waits until the node has found a proxy."""
    deadline = time.monotonic() + CALL_SECONDS
    while True:
        try:
            client.insert(NAME, rows, timeout=CALL_SECONDS)
            break
        except MilvusException as error:
            if error.code != UNAVAILABLE or time.monotonic() > deadline:
                raise
            time.sleep(0.1)
    print("    insert:", ", ".join(str(row["bird"]) for row in rows), flush=True)


def search(client: MilvusClient, expected: list[str]) -> None:
    hits = client.search(NAME, [[1.0, 0.0]], limit=2, output_fields=["bird"], timeout=CALL_SECONDS)[0]
    found = [hit["entity"]["bird"] for hit in hits]
    print("    search:", ", ".join(found), flush=True)
    if found != expected:
        sys.exit(f"WRONG: the nearest are {expected}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address", metavar="HOST:PORT", help="of a node that is not the leader")
    parser.add_argument("kill", nargs="+", metavar="COMMAND", help="kills the leader")
    options = parser.parse_args()
    # A call that fails permanently is reported once, by its exception.
    logging.getLogger("pymilvus").setLevel(logging.CRITICAL)

    client = MilvusClient(f"http://{options.address}", timeout=CALL_SECONDS)
    client.drop_collection(NAME, timeout=CALL_SECONDS)
    client.create_collection(NAME, dimension=2, consistency_level="Strong", timeout=CALL_SECONDS)
    insert(client, BIRDS)
    search(client, ["robin", "wren"])

    subprocess.run(options.kill, check=True)
    killed = time.monotonic()
    search(client, ["robin", "wren"])
    insert(client, [LATE_BIRD])
    search(client, ["robin", "finch"])
    print(f"    no row is lost; the three calls after the kill took {time.monotonic() - killed:.1f} s", flush=True)
    client.drop_collection(NAME, timeout=CALL_SECONDS)


if __name__ == "__main__":
    main()
