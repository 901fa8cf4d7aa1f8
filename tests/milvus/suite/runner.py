"""Runs each case on healthy clusters until it has a verdict."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Protocol

from suite.cases import Case, batches
from suite.forks import Forks, SuiteError
from suite.journal import Journal
from suite.verdicts import Side, Trial, Verdict, judge

# The number of cases that get their verdicts before the next round begins. Each round starts new clusters.
ROUND_CASES = 400


class Cluster(Protocol):
    def options(self) -> dict[str, object]:
        """Returns the pytest options that point the suite at this cluster."""

    def trouble(self) -> str | None:
        """Returns the reason why the cluster has become unusable, if it has."""


@dataclass(frozen=True)
class Limits:
    deadline: float  # of time.monotonic; no case begins later
    case_seconds: float
    quick_seconds: float
    jobs: int


@dataclass
class Runner:
    forks: Forks
    journal: Journal
    start: Callable[[Side, int], AbstractContextManager[Cluster]]  # with this many query nodes
    limits: Limits
    troubles: list[tuple[Side, str]] = field(default_factory=list)
    _trouble: str | None = None  # of the current cluster
    _is_littered: bool = False  # a killed case may have left groups, roles or builds that make others fail

    def run(self, cases: list[Case]) -> None:
        # What an earlier run left undecided comes first.
        begun = [case for case in cases if self._needs(case) and self.journal.of(case)]
        new = [case for case in cases if not self.journal.of(case)]
        self._decide(begun)
        for start in range(0, len(new), ROUND_CASES):
            self._decide(new[start : start + ROUND_CASES])

    def _needs(self, case: Case) -> Trial | None:
        judged = judge(self.journal.of(case), self.limits.quick_seconds)
        return None if isinstance(judged, Verdict) else judged

    def _decide(self, cases: list[Case]) -> None:
        for trial in Trial:
            for query_nodes in sorted({case.query_nodes for case in cases}):
                fitting = [case for case in cases if case.query_nodes == query_nodes]
                while self._waiting(fitting, trial) and not self._is_late():
                    self._on_new_cluster(fitting, trial, query_nodes)

    def _waiting(self, cases: list[Case], trial: Trial) -> list[Case]:
        return [case for case in cases if self._needs(case) == trial]

    def _is_late(self) -> bool:
        return time.monotonic() >= self.limits.deadline

    def _on_new_cluster(self, cases: list[Case], trial: Trial, query_nodes: int) -> None:
        waiting = self._waiting(cases, trial)
        print(f"{len(waiting)} cases under {trial.side}{', one at a time' if trial.alone else ''}", flush=True)
        with self.start(trial.side, query_nodes) as cluster:
            if trouble := cluster.trouble():
                raise SuiteError(f"a new cluster does not work: {trouble}")
            self._trouble, self._is_littered = None, False
            solitary = [case for case in waiting if case.alone or trial.alone]
            sociable = [case for case in waiting if case not in solitary]
            for chosen, jobs in ((solitary, 1), (sociable, self.limits.jobs)):
                with ThreadPoolExecutor(jobs) as pool:
                    list(pool.map(partial(self._run_batch, cluster, trial), batches(chosen)))
        if self._trouble:
            self.troubles.append((trial.side, self._trouble))

    def _run_batch(self, cluster: Cluster, trial: Trial, batch: list[Case]) -> None:
        """Continues in a new process if a case terminates the current one."""
        while (waiting := self._waiting(batch, trial)) and not self._must_stop():
            with closing(self.forks.run(waiting, cluster.options(), self.limits.case_seconds)) as results:
                for case, result in zip(waiting, results, strict=False):
                    if result.failed and (trouble := cluster.trouble()):
                        self._trouble = trouble
                        result = replace(result, reason=f"{result.reason}\n{trouble}")
                    self._is_littered |= result.seconds >= self.limits.case_seconds
                    self.journal.record(case, trial, result)
                    print(f"  {result.outcome} {result.seconds:.1f} s {case}", flush=True)
                    if self._must_stop():
                        return
            self._trouble = cluster.trouble() or self._trouble

    def _must_stop(self) -> bool:
        return self._trouble is not None or self._is_littered or self._is_late()
