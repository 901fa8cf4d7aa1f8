"""Derives a verdict from a case's results, or the next trial to run if they are inconclusive."""

from dataclasses import dataclass
from enum import Enum, StrEnum


class Side(StrEnum):
    ROOST = "Roost"
    MILVUS = "Milvus"


class Trial(Enum):
    """Trials run in this order. The first two run alongside other cases, which may interfere. The others run alone."""

    ROOST = 0
    MILVUS = 1
    ROOST_ALONE = 2
    MILVUS_ALONE = 3

    @property
    def side(self) -> Side:
        return Side.ROOST if self in (Trial.ROOST, Trial.ROOST_ALONE) else Side.MILVUS

    @property
    def alone(self) -> bool:
        return self in (Trial.ROOST_ALONE, Trial.MILVUS_ALONE)


class Verdict(StrEnum):
    PASSED = "passed"
    PASSED_ALONE = "passed when repeated alone"
    SKIPPED = "skipped or expected to fail by the suite"
    BOTH_FAIL = "fail under Milvus' coordinators too"
    SLOW = "slow under Roost"
    ONLY_ROOST_FAILS = "fail only under Roost"


@dataclass(frozen=True)
class Result:
    outcome: str  # passed, failed or skipped
    seconds: float
    reason: str = ""

    @property
    def failed(self) -> bool:
        return self.outcome == "failed"


Results = dict[Trial, Result]


def is_slow(roost: Result, milvus: Result) -> bool:
    return not milvus.failed and roost.seconds > 2 * milvus.seconds + 1


def judge(results: Results, quick_seconds: float) -> Verdict | Trial:
    """A case that Roost passes within `quick_seconds` is not compared."""
    first = results.get(Trial.ROOST)
    if first is None:
        return Trial.ROOST
    if first.outcome == "skipped":
        return Verdict.SKIPPED
    if not first.failed and first.seconds <= quick_seconds and Trial.MILVUS not in results:
        return Verdict.PASSED
    if Trial.MILVUS not in results:
        return Trial.MILVUS
    if not first.failed and not is_slow(first, results[Trial.MILVUS]):
        return Verdict.PASSED
    return judge_suspect(results)


def judge_suspect(results: Results) -> Verdict | Trial:
    roost = results.get(Trial.ROOST_ALONE)
    if roost is None:
        return Trial.ROOST_ALONE
    if roost.failed and not results[Trial.MILVUS].failed:
        return Verdict.ONLY_ROOST_FAILS
    milvus = results.get(Trial.MILVUS_ALONE)
    if milvus is None:
        return Trial.MILVUS_ALONE
    if roost.failed:
        return Verdict.BOTH_FAIL if milvus.failed else Verdict.ONLY_ROOST_FAILS
    if is_slow(roost, milvus):
        return Verdict.SLOW
    return Verdict.PASSED_ALONE if results[Trial.ROOST].failed else Verdict.PASSED
