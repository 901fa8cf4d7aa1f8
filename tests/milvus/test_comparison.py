"""The same collection lifecycle on real nodes, once under Milvus' own coordinators and once under Roost."""

from collections.abc import Callable
from dataclasses import dataclass

import books
import calls
import differences
import pytest
from books import NAME
from calls import Call
from deployment import Deployment, Milvus, under_mixcoord, under_roost
from life import READER, WAITING, Life, Step

BATCH = 10_000


class RealLife(Life):
    rows = 100_000
    newer_rows = 6000
    # Milvus' slowest checker runs every 10 s.
    quiet_seconds = 12.0

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment.client())
        self.deployment = deployment
        self.version = deployment.version()
        self.release = deployment.release()

    def calls(self) -> list[Call]:
        return self.deployment.capture.calls()

    def insert(self, name: str, keys: range, row: Callable[[int], books.Row]) -> None:
        rows = [row(key) for key in keys]
        batches = [rows[start : start + BATCH] for start in range(0, len(rows), BATCH)]
        self.step(name, lambda: [self.client.insert(NAME, batch, **WAITING)["insert_count"] for batch in batches])

    def delete(self, keys: range) -> None:
        self.step("delete", lambda: self.client.delete(NAME, list(keys), **WAITING)["delete_count"])

    def read(self, when: str) -> None:
        reader = self.deployment.client(":".join(READER))
        assert self.step(f"search{when}", lambda: books.search(reader)) == books.expected_search(self.keys)
        assert self.step(f"filter{when}", lambda: books.filter_rows(reader)) == books.expected_filter(self.keys)


@dataclass(frozen=True)
class Run:
    steps: list[Step]
    calls: list[Call]
    version: str
    release: str


def run(deployment: Deployment, is_recording: bool) -> Run:
    life = RealLife(deployment)
    # In a collection with a function, Milvus' coordinators after 3.0.0 never index a V2 segment of an older schema.
    # A recording must keep the order of the simulated life.
    life.adds_cover_first = life.version != "2.6" and not is_recording
    try:
        life.live()
    finally:
        # Saved next to the log files, for debugging failures.
        calls.save(life.calls(), deployment.home / "calls.jsonl.xz")
    deployment.capture.assert_complete()
    assert all(node.running for node in deployment.nodes), f"a process of Milvus ended; see {deployment.home}"
    return Run(life.steps, life.calls(), life.version, life.release)


@pytest.fixture(scope="module")
def with_milvus(milvus: Milvus, tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config) -> Run:
    with under_mixcoord(milvus, tmp_path_factory.mktemp("mixcoord")) as deployment:
        done = run(deployment, pytestconfig.option.record)
    if pytestconfig.option.record:
        calls.save(done.calls, differences.RECORDINGS[done.version])
    return done


@pytest.fixture(scope="module")
def with_roost(milvus: Milvus, tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config) -> Run:
    with under_roost(milvus, tmp_path_factory.mktemp("roost")) as deployment:
        return run(deployment, pytestconfig.option.record)


def test_the_results_are_the_same(with_milvus: Run, with_roost: Run) -> None:
    for milvus, roost in zip(with_milvus.steps, with_roost.steps, strict=True):
        assert roost.result == milvus.result, roost.name


def test_no_step_is_much_slower(with_milvus: Run, with_roost: Run, capsys: pytest.CaptureFixture[str]) -> None:
    pairs = list(zip(with_milvus.steps, with_roost.steps, strict=True))
    with capsys.disabled():
        print(f"\n{'step':<32} {'Milvus':>9} {'Roost':>9} {'ratio':>6}")
        for milvus, roost in pairs:
            ratio = roost.seconds / milvus.seconds
            print(f"{milvus.name:<32} {milvus.seconds:7.2f} s {roost.seconds:7.2f} s {ratio:6.2f}")
    assert not [roost.name for milvus, roost in pairs if roost.seconds > 1.5 * milvus.seconds + 1]


def test_the_nodes_are_sent_the_same(with_milvus: Run, with_roost: Run) -> None:
    differences.check(with_milvus.calls, with_roost.calls, "real", with_milvus.release)
