"""The results of all runs, one line each. A run continues where the last one ended."""

import json
import threading
from collections import defaultdict
from dataclasses import asdict
from pathlib import Path
from typing import Any

from suite.cases import Case
from suite.verdicts import Result, Results, Trial


class Journal:
    def __init__(self, file: Path) -> None:
        self._file = file
        self._lock = threading.Lock()
        self._results: dict[str, Results] = defaultdict(dict)
        file.touch()
        # A run that was killed may have left half a line.
        whole = file.read_bytes().rfind(b"\n") + 1
        with file.open("r+") as lines:
            lines.truncate(whole)
            for line in lines:
                self._apply(json.loads(line))

    def of(self, case: Case) -> Results:
        return self._results[case.key]

    def record(self, case: Case, trial: Trial, result: Result) -> None:
        self._append({"case": case.key, "trial": trial.name, "result": asdict(result)})

    def forget(self, case: Case) -> None:
        self._append({"case": case.key})

    def _append(self, entry: dict[str, Any]) -> None:
        with self._lock, self._file.open("a") as lines:
            print(json.dumps(entry), file=lines)
            self._apply(entry)

    def _apply(self, entry: dict[str, Any]) -> None:
        results = self._results[entry["case"]]
        if "trial" in entry:
            results[Trial[entry["trial"]]] = Result(**entry["result"])
        else:
            results.clear()
