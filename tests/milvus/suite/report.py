"""Summarises the journal's results for the selected cases."""

from collections import Counter, defaultdict
from collections.abc import Iterator

from suite.cases import Case, Function
from suite.journal import Journal
from suite.verdicts import Results, Trial, Verdict, judge

FAULTS = (Verdict.ONLY_ROOST_FAILS, Verdict.SLOW)
UNDECIDED = "failed under Roost, and wait for a repetition"
UNTIMED = "passed, and wait for a comparison of times"
NOT_RUN = "not run"
LISTED = (Verdict.PASSED_ALONE, UNDECIDED, *FAULTS)


class Report:
    def __init__(self, cases: list[Case], journal: Journal, quick_seconds: float) -> None:
        self._cases = cases
        self._journal = journal
        self.by_state: dict[str, list[Case]] = defaultdict(list)
        for case in cases:
            self.by_state[state_of(journal.of(case), quick_seconds)].append(case)

    def blames_roost(self) -> bool:
        return any(self.by_state[fault] for fault in FAULTS)

    def is_complete(self) -> bool:
        return not any(self.by_state[state] for state in (UNDECIDED, UNTIMED, NOT_RUN))

    def lines(self) -> Iterator[str]:
        for state in LISTED:
            if self.by_state[state]:
                yield f"{state}:"
            for case in self.by_state[state]:
                yield f"  {case}\n    {evidence(self._journal.of(case))}"
        for state in (*Verdict, UNDECIDED, UNTIMED, NOT_RUN):
            yield f"{len(self.by_state[state]):6} {state}"
        functions = {case.function for case in self._cases}
        begun = {case.function for case in self._cases if self._journal.of(case)}
        yield f"{len(begun)} of {len(functions)} functions have run; they have {len(self._cases)} cases in all"


def state_of(results: Results, quick_seconds: float) -> str:
    judged = judge(results, quick_seconds)
    if isinstance(judged, Verdict):
        return judged
    if judged == Trial.ROOST:
        return NOT_RUN
    return UNDECIDED if any(result.failed for result in under_roost(results).values()) else UNTIMED


def under_roost(results: Results) -> Results:
    return {trial: result for trial, result in results.items() if trial.side == Trial.ROOST.side}


def evidence(results: Results) -> str:
    trials = ", ".join(f"{trial.side} {result.outcome} in {result.seconds:.1f} s" for trial, result in results.items())
    reasons = [result.reason for result in under_roost(results).values() if result.failed]
    return f"{trials}\n    {essence(reasons[-1])}" if reasons else trials


def essence(reason: str) -> str:
    """pytest marks the lines of the exception with E."""
    lines = reason.splitlines() or [""]
    return next((line for line in lines if line.startswith("E ")), lines[-1])[:300]


def left_out(functions: list[Function]) -> Iterator[str]:
    counts = Counter(function.lacks() for function in functions)
    return (f"left out: {count} functions that need {what}" for what, count in counts.items() if what)
