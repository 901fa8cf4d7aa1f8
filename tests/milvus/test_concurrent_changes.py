"""A collection changes while other clients write to it."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import table
from life import WAITING
from processes import eventually
from pymilvus import DataType, MilvusClient
from table import NAME

pytestmark = pytest.mark.real_nodes

WRITERS = 3


def test_fields_are_added_under_inserts(client: MilvusClient) -> None:
    """The engine crashes its node on a row with a field that the WAL has not announced."""
    table.create(client, shards=2)
    table.load(client)
    keys = itertools.count()
    written: list[int] = []
    stop = threading.Event()

    def write() -> None:
        while not stop.is_set():
            key = next(keys)
            table.insert(client, [key])
            written.append(key)

    def wait_for_rows(count: int) -> None:
        eventually("inserts succeed", lambda: len(written) >= count or any(writer.done() for writer in writers))

    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(write) for _ in range(WRITERS)]
        try:
            for number in range(8):
                wait_for_rows(len(written) + 3 * WRITERS)
                client.add_collection_field(NAME, f"added{number}", DataType.INT64, nullable=True, **WAITING)
        finally:
            stop.set()
    for writer in writers:
        writer.result()
    assert table.count(client) == len(written)


def test_a_partition_takes_rows_as_soon_as_it_is_seen(client: MilvusClient) -> None:
    table.create(client, shards=2)
    with ThreadPoolExecutor(1) as pool:
        for number in range(8):
            name = f"part{number}"
            creating = pool.submit(client.create_partition, NAME, name, **WAITING)
            while not client.has_partition(NAME, name, **WAITING) and not creating.done():
                pass
            client.insert(NAME, [table.row(2 * number), table.row(2 * number + 1)], partition_name=name, **WAITING)
            creating.result()
