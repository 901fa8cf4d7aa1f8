"""The runner of Milvus' suite, on a small suite of our own. A folder stands for a cluster."""

import math
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from suite.cases import Case, in_order
from suite.forks import Forks, SuiteError, collected
from suite.journal import Journal
from suite.report import NOT_RUN, UNDECIDED, Report, left_out
from suite.runner import Limits, Runner
from suite.verdicts import Result, Side, Trial, Verdict, judge

SUITE = """
import os, pathlib, threading, uuid, pytest

@pytest.fixture
def cluster(request):
    folder = pathlib.Path(request.config.option.cluster)
    assert not (folder / "broken").exists()
    return folder

@pytest.mark.parametrize("name", [uuid.uuid4().hex, uuid.uuid4().hex])
def test_search(cluster, name): pass
def test_only_roost(cluster): assert "Roost" not in cluster.name, "the wrong answer"
def test_both(cluster): assert False
def test_first_time(cluster): assert not cluster.name.startswith("0-")
def test_skipped(): pytest.skip()
def test_exits(): os._exit(1)
def test_hangs(): threading.Event().wait()
def test_breaks(cluster): (cluster / "broken").touch(); assert False
def test_after_the_break(cluster): pass
@pytest.mark.parametrize("kind", ["a", "b"])
def test_index(cluster, kind): pass
def test_rbac(cluster): pass
@pytest.mark.tags("MultiQueryNodes")
def test_transfer(cluster): assert "-8-" in cluster.name
def test_model(): dict(endpoint="https://models.invalid")
"""
LIMITS = Limits(deadline=math.inf, case_seconds=60, quick_seconds=60, jobs=2)


@dataclass(frozen=True)
class FolderCluster:
    folder: Path

    def options(self) -> dict[str, object]:
        return {"cluster": str(self.folder)}

    def trouble(self) -> str | None:
        return "a node ended" if (self.folder / "broken").exists() else None


@contextmanager
def forks_of(source: str, home: Path) -> Iterator[Forks]:
    (home / "test_own.py").write_text(source)
    with collected(Path(sys.executable), home, ["test_own.py"], home / "pytest") as forks:
        yield forks


@pytest.fixture(scope="module")
def forks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Forks]:
    with forks_of(SUITE, tmp_path_factory.mktemp("suite")) as forks:
        yield forks


def short(case: Case) -> str:
    return case.key.removeprefix("test_own.py::test_").removesuffix("#0")


def cases_of(forks: Forks, names: str) -> list[Case]:
    cases = {short(case): case for function in forks.functions for case in function.cases()}
    return [cases[name] for name in names.split()]


class SuiteRun:
    def __init__(self, forks: Forks, home: Path, names: str, limits: Limits = LIMITS) -> None:
        self._home = home
        self.started: list[Side] = []
        cases = cases_of(forks, names)
        self.runner = Runner(forks, Journal(home / "journal"), self._start, limits)
        self.runner.run(cases)
        self.report = Report(cases, Journal(home / "journal"), limits.quick_seconds)
        self.states = {short(case): state for state, cases in self.report.by_state.items() for case in cases}

    @contextmanager
    def _start(self, side: Side, query_nodes: int) -> Iterator[FolderCluster]:
        prefix = f"{len(self.started)}-{side}-{query_nodes}-"
        self.started.append(side)
        yield FolderCluster(Path(tempfile.mkdtemp(prefix=prefix, dir=self._home)))


def test_only_what_milvus_passes_is_roosts_fault(forks: Forks, tmp_path: Path) -> None:
    run = SuiteRun(forks, tmp_path, "search only_roost exits both first_time skipped rbac transfer")
    assert run.states == {
        "search": Verdict.PASSED,
        "only_roost": Verdict.ONLY_ROOST_FAILS,
        "exits": Verdict.BOTH_FAIL,
        "both": Verdict.BOTH_FAIL,
        "first_time": Verdict.PASSED_ALONE,
        "skipped": Verdict.SKIPPED,
        "rbac": Verdict.PASSED,
        "transfer": Verdict.PASSED,
    }
    assert run.report.blames_roost() and run.report.is_complete()
    assert "the wrong answer" in "\n".join(run.report.lines())


def test_a_case_that_hangs_is_ended(forks: Forks) -> None:
    results = list(forks.run(cases_of(forks, "hangs skipped"), {}, seconds=2))
    assert results == [Result("failed", 2, "no result within 2 s")]


def test_no_case_follows_on_the_cluster_of_one_that_was_ended(forks: Forks, tmp_path: Path) -> None:
    run = SuiteRun(forks, tmp_path, "hangs first_time", replace(LIMITS, case_seconds=3))
    assert run.states == {"hangs": Verdict.BOTH_FAIL, "first_time": Verdict.PASSED}
    assert not run.runner.troubles


def test_a_broken_cluster_is_replaced_before_the_next_case(forks: Forks, tmp_path: Path) -> None:
    run = SuiteRun(forks, tmp_path, "breaks after_the_break")
    assert run.states == {"breaks": Verdict.BOTH_FAIL, "after_the_break": Verdict.PASSED}
    assert run.started[:3] == [Side.ROOST, Side.ROOST, Side.MILVUS]
    assert run.runner.troubles[0] == (Side.ROOST, "a node ended")


def test_a_run_resumes_although_labels_change_and_a_line_is_torn(forks: Forks, tmp_path: Path) -> None:
    SuiteRun(forks, tmp_path, "search search#1")
    Journal(tmp_path / "journal").record(cases_of(forks, "only_roost")[0], Trial.ROOST, Result("failed", 0))
    with (tmp_path / "journal").open("a") as journal:
        journal.write('{"case": "test_o')
    names = "search search#1 index only_roost"
    late = SuiteRun(forks, tmp_path, names, replace(LIMITS, deadline=0))
    assert (late.states["index"], late.states["only_roost"], late.started) == (NOT_RUN, UNDECIDED, [])
    assert not late.report.is_complete()
    with forks_of(SUITE, tmp_path) as again:
        assert SuiteRun(again, tmp_path, names).started == [Side.MILVUS, Side.ROOST, Side.ROOST]
        assert SuiteRun(again, tmp_path, names).started == []


def test_a_forgotten_case_runs_again(forks: Forks, tmp_path: Path) -> None:
    SuiteRun(forks, tmp_path, "search")
    Journal(tmp_path / "journal").forget(cases_of(forks, "search")[0])
    assert SuiteRun(forks, tmp_path, "search").started == [Side.ROOST]


def test_each_function_runs_once_before_further_parameters(forks: Forks) -> None:
    ordered = in_order(cases_of(forks, "search search#1 index index#1"))
    assert [short(case) for case in ordered] == ["index", "search", "index#1", "search#1"]


def test_needs_are_recognised(forks: Forks) -> None:
    assert list(left_out(forks.functions)) == ["left out: 1 functions that need a server of models"]
    assert [case.alone for case in cases_of(forks, "search rbac transfer")] == [False, True, True]


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        ([1], Verdict.PASSED),
        ([1.1], Trial.MILVUS),
        ([5, 2], Verdict.PASSED),
        ([5.1, 2], Trial.ROOST_ALONE),
        ([5.1, 2, 3.1], Trial.MILVUS_ALONE),
        ([5.1, 2, 3.1, 1], Verdict.SLOW),
        ([5.1, 2, 3, 1], Verdict.PASSED),
    ],
)
def test_slow_is_over_twice_as_long_plus_a_second(seconds: list[float], expected: Verdict | Trial) -> None:
    results = {trial: Result("passed", each) for trial, each in zip(Trial, seconds, strict=False)}
    assert judge(results, quick_seconds=1) == expected


def test_a_file_that_cannot_be_collected_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(SuiteError, match="could not collect"), forks_of("import what_is_missing", tmp_path):
        pass
