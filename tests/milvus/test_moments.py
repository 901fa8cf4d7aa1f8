"""Restores to random moments equal a model, beside another tenant, killed leaders and garbage collection."""

import json
import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace
from itertools import cycle
from typing import Any

import pytest
import servers
import table
from deployment import PROXY_URI, ROLES, ROOT, V3_SETTINGS, Milvus, UnderRoost, under_roost
from life import WAITING
from past import Past, Period, content_of
from processes import Process, eventually
from pymilvus import MilvusClient
from table import INDEXED_ROWS, NAME
from traffic import Traffic, assert_nothing_is_lost

SHOP = "shop"
# Only the shop has a window, so garbage collection has files to delete beside those that it must keep.
SETTINGS = {"ROOST_QUOTA_FLUSH": "{enabled: false}", "ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS": "0"}
# Each of the four phases has five.
RESTORES_OF_PHASE = 5
# A node's session survives this pause.
HELD_SECONDS_MAX = 4.0
TRIMS_V3_SINCE = (3, 0, 4)


@pytest.fixture(scope="module", params=["V2", "V3"])
def cluster(
    request: pytest.FixtureRequest, milvus: Milvus, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[UnderRoost]:
    is_v3 = request.param == "V3"
    milvus = replace(milvus, settings=V3_SETTINGS if is_v3 else {})
    home = tmp_path_factory.mktemp("moments")
    with under_roost(milvus, home, ROLES, False, **SETTINGS) as running:
        if is_v3 and tuple(map(int, running.release().split("."))) < TRIMS_V3_SINCE:
            pytest.skip("only data nodes of Milvus 3.0.4 or later trim segments of Storage V3")
        servers.allow_listings()
        # A client of the proxy outlives any node of Roost.
        running.uri = PROXY_URI
        yield running


def ctl(cluster: UnderRoost, *arguments: str) -> Any:
    return json.loads(cluster.roost.command("ctl", "-o", "json", "--yes", "--timeout", "120", *arguments))


class Restores:
    """Restores moments of the shop's collection. A paused process keeps each restore in a step for a killed leader."""

    def __init__(self, cluster: UnderRoost, tenant: MilvusClient, choices: random.Random) -> None:
        self.count = 0
        # The state of each job when its leader was killed.
        self.interrupted: list[str] = []
        self._cluster = cluster
        self._tenant = tenant
        self._choices = choices
        (streaming_node,) = cluster.having("streamingnode")
        (data_node,) = cluster.having("datanode")
        # These hold up the flush, the trims of segments, and the copies of files.
        self._steps: Iterator[tuple[Process | None, str]] = cycle(
            [(streaming_node, "reading"), (data_node, "copying"), (cluster.store, "copying"), (None, "revealing")]
        )

    def check_some(self, periods: list[Period], chosen: list[Period]) -> None:
        """Checks the chosen periods first, and then random ones."""
        for period in chosen + self._choices.sample(periods, RESTORES_OF_PHASE - len(chosen)):
            self._check(period)

    def _check(self, period: Period) -> None:
        self.count += 1
        name = f"copy_{self.count}"
        moment = period.any_moment(self._choices)
        print(f"{name}: {moment}, after {period.after}")
        command = ("collection", "restore", NAME, "--db", SHOP, "--at", moment, "--as", name)
        self._interrupt(command, name, *next(self._steps))
        ctl(self._cluster, "gc", "run", "--wait")
        if self._state(name) == "requested":
            ctl(self._cluster, *command)
        eventually(f"{name} is restored", lambda: self._state(name) == "completed")
        ctl(self._cluster, "gc", "run", "--wait")
        assert content_of(self._tenant, name) == period.content, f"{name}, after {period.after}"
        self._tenant.drop_collection(name, **WAITING)

    def _interrupt(self, command: tuple[str, ...], name: str, holder: Process | None, step: str) -> None:
        roost = self._cluster.roost
        leader = roost.leader()
        with ThreadPoolExecutor(1) as pool:
            with holder.paused() if holder else nullcontext():
                begun = pool.submit(roost.run, "ctl", "--timeout", "60", *command, "--no-wait")
                self.interrupted.append(self._wait_for_step(name, step))
                roost.kill(leader)
            roost.command("up")
            print(f"killed in {self.interrupted[-1]}: {begun.result().stdout}{begun.result().stderr}")

    def _wait_for_step(self, name: str, step: str) -> str:
        """Returns the state that the job has got to. It may pass a step that has nothing to do, or be held earlier."""
        deadline = time.monotonic() + HELD_SECONDS_MAX
        while (state := self._state(name)) not in (step, "completed") and time.monotonic() < deadline:
            time.sleep(0.01)
        return state

    def _state(self, name: str) -> str:
        jobs = [job for job in ctl(self._cluster, "collection-snapshot", "jobs")["jobs"] if job["collection"] == name]
        assert not [job for job in jobs if job["state"] in ("undoing", "failed")], jobs
        return str(jobs[0]["state"]) if jobs else "requested"


def write_and_compact(past: Past, restores: Restores) -> None:
    # Each of the two shards has enough rows for an index.
    past.insert(3 * INDEXED_ROWS)
    past.flush()
    past.add_partition("old")
    for step in past.insert, past.delete, past.upsert, past.compact, past.insert, past.delete, past.upsert, past.insert:
        step()
    # These two are in the buffers of the streaming node, between other writes.
    restores.check_some(past.periods, past.periods[-3:-1])


def truncate(past: Past, restores: Restores) -> None:
    past.compact()
    past.delete()
    past.truncate()
    around = past.periods[-2:]
    for step in past.insert, past.upsert, past.flush, past.delete, past.insert:
        step()
    restores.check_some(past.periods, around)


def drop_parts(past: Past, restores: Restores, drops_field: bool) -> None:
    past.insert()
    past.drop_partition("old")
    around = past.periods[-2:]
    past.upsert()
    if drops_field:
        past.drop_field()
        around += past.periods[-2:]
    for step in past.insert, past.delete, past.compact:
        step()
    restores.check_some(past.periods, around)


def drop_everything(past: Past, restores: Restores, root: MilvusClient, tenant: MilvusClient) -> None:
    past.insert()
    past.delete()
    assert content_of(tenant, NAME) == past.content(), "the restores have changed their source"
    tenant.drop_collection(NAME, **WAITING)
    root.drop_database(SHOP, **WAITING)
    root.create_database(SHOP, **WAITING)
    restores.check_some(past.periods, past.periods[-2:])


def test_twenty_restores_equal_the_model(cluster: UnderRoost) -> None:
    seed = random.randrange(2**32)
    print(f"seed {seed}")
    choices = random.Random(seed)
    root = cluster.client()
    root.create_database(SHOP, **WAITING)
    tenant = MilvusClient(PROXY_URI, token=ROOT, db_name=SHOP, **WAITING)
    ctl(cluster, "ceiling", "set", SHOP, "--history", "1d")
    table.create(root)
    table.load(root)
    traffic = Traffic(root)
    with traffic.running():
        traffic.wait_for_progress()
        neighbours_files = servers.files(f"files/insert_log/{table.collection_id(root)}/")
        past = Past(tenant, choices)
        restores = Restores(cluster, tenant, choices)
        write_and_compact(past, restores)
        truncate(past, restores)
        drop_parts(past, restores, drops_field=cluster.version() != "2.6")
        drop_everything(past, restores, root, tenant)
        traffic.wait_for_progress()
    assert restores.count == 20
    assert {"reading", "copying"} <= set(restores.interrupted), restores.interrupted
    assert neighbours_files - servers.files("files/insert_log/"), "garbage collection has deleted nothing"
    assert_nothing_is_lost(root, traffic)
    assert all(node.running for node in cluster.nodes)
    ctl(cluster, "doctor")
