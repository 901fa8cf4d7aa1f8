"""Runs Milvus' tests/python_client under Roost. Ends with 1 for a fault of Roost, and with 3 if cases remain."""

import argparse
import logging
import math
import re
import sys
import time
from functools import partial
from pathlib import Path

from deployment import V3_SETTINGS, Milvus

from suite import clusters
from suite.cases import in_order
from suite.forks import Forks, SuiteError, collected
from suite.journal import Journal
from suite.report import LISTED, Report, left_out
from suite.runner import Limits, Runner
from suite.verdicts import Side, Verdict

# The other folders deploy clusters of their own in Kubernetes.
FOLDERS = ["testcases", "milvus_client", "milvus_client_v2"]


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def parsed() -> argparse.Namespace:
    parser = argparse.ArgumentParser("scripts/test --milvus PROGRAM --suite DIR", description=__doc__)
    for from_script in ("--program", "--configs", "--python", "--suite"):
        parser.add_argument(from_script, type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--libraries", required=True, help=argparse.SUPPRESS)
    option = parser.add_argument
    option("paths", nargs="*", metavar="PATH", help="files or folders within DIR")
    option("--only", type=re.compile, default="", metavar="REGEX", help="the cases whose FILE::CLASS::NAME#N matches")
    option("--results", type=Path, required=True, metavar="FOLDER", help="of the journal and the logs")
    option("--minutes", type=float, default=math.inf, help="begin no case after this time; 0 only reports")
    option("--again", action="store_true", help="forget the results of the chosen cases that failed or were slow")
    option("--storage-v3", action="store_true", help="turn it on, as the tests of Milvus 3.0 expect")
    option("--jobs", type=positive, default=4, help="cases at a time (default: 4)")
    option("--case-seconds", type=positive, default=300, metavar="S", help="a case fails after this (default: 300)")
    option("--quick-seconds", type=float, default=1, metavar="S", help="compare no time below this (default: 1)")
    return parser.parse_intermixed_args()


def run(chosen: argparse.Namespace, forks: Forks, limits: Limits) -> int:
    possible = [case for function in forks.functions if not function.lacks() for case in function.cases()]
    cases = in_order([case for case in possible if chosen.only.search(case.key)])
    if not cases:
        raise SuiteError("no case was chosen")
    journal = Journal(chosen.results / "journal.jsonl")
    if chosen.again:
        earlier = Report(cases, journal, limits.quick_seconds)
        for state in (*LISTED, Verdict.BOTH_FAIL):
            for case in earlier.by_state[state]:
                journal.forget(case)
    settings = V3_SETTINGS if chosen.storage_v3 else {}
    milvus = Milvus(chosen.program, chosen.configs, chosen.libraries, "woodpecker", settings)
    runner = Runner(forks, journal, partial(clusters.started, milvus, chosen.results / "clusters"), limits)
    runner.run(cases)
    report = Report(cases, journal, limits.quick_seconds)
    broken = [f"a cluster under {side} broke: {trouble}" for side, trouble in runner.troubles]
    print(*report.lines(), *left_out(forks.functions), *broken, f"journal and logs: {chosen.results}", sep="\n")
    if report.blames_roost() or any(side == Side.ROOST for side, _ in runner.troubles):
        return 1
    return 0 if report.is_complete() else 3


def main() -> int:
    chosen = parsed()
    chosen.results = chosen.results.resolve()
    chosen.paths = chosen.paths or [folder for folder in FOLDERS if (chosen.suite / folder).is_dir()]
    # pymilvus logs each retry with a traceback.
    logging.getLogger("pymilvus").setLevel(logging.CRITICAL)
    limits = Limits(time.monotonic() + 60 * chosen.minutes, chosen.case_seconds, chosen.quick_seconds, chosen.jobs)
    try:
        with collected(chosen.python, chosen.suite, chosen.paths, chosen.results / "pytest") as forks:
            return run(chosen, forks, limits)
    except SuiteError as error:
        print(f"error: {error}", file=sys.stderr)
        return 2


sys.exit(main())
