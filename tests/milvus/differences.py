"""Compares the requests of Milvus' coordinators with Roost's, and the result with recorded/differences.toml."""

import re
import tomllib
from dataclasses import dataclass, field, replace
from pathlib import Path

from calls import Call
from decoding import decode
from fields import PRESENT, Collector, Field, row_counts

RECORDED = Path(__file__).parent / "recorded"
RECORDINGS = {"2.6": RECORDED / "milvus.jsonl.xz", "3.0": RECORDED / "milvus-3.jsonl.xz"}


@dataclass(frozen=True)
class Difference:
    request: str
    field: str  # empty if only one side sends this kind of request
    milvus: frozenset[str]  # the values that only Milvus sent
    roost: frozenset[str]

    def __str__(self) -> str:
        return f"{self.request}: {self.field}: only Milvus {sorted(self.milvus)}, only Roost {sorted(self.roost)}"


@dataclass(frozen=True)
class Accepted:
    """An entry of differences.toml. That file documents the keys."""

    reason: str
    requests: list[str]
    fields: list[str] = field(default_factory=lambda: [""])
    milvus: list[str] = field(default_factory=list)
    roost: list[str] = field(default_factory=list)
    nodes: str = "any"
    life: str = "any"
    version: str = "any"
    since: str = "2.6"
    timing: bool = False

    def holds_for(self, release: str) -> bool:
        is_of_version = self.version == "any" or numbers(release)[:2] == numbers(self.version)
        return is_of_version and numbers(release) >= numbers(self.since)

    def covers(self, difference: Difference) -> bool:
        return matches(difference.request, self.requests) and matches(difference.field, self.fields)


def numbers(release: str) -> list[int]:
    return [int(part) for part in release.split(".")]


def matches(text: str, patterns: list[str]) -> bool:
    return any(re.fullmatch(re.escape(pattern).replace(r"\*", ".*"), text) for pattern in patterns)


def compare(milvus_calls: list[Call], roost_calls: list[Call], exact_rows: bool) -> list[Difference]:
    of_milvus = [decode(call) for call in milvus_calls]
    of_roost = [decode(call) for call in roost_calls]
    milvus = Collector(of_milvus, row_counts(of_roost) if exact_rows else None).values
    roost = Collector(of_roost, row_counts(of_milvus) if exact_rows else None).values

    def is_comparable(path: Field) -> bool:
        """A message that only one side sends counts as one difference, not as one per field."""
        return len(path) == 1 or PRESENT in milvus[path[:-1]] & roost[path[:-1]]

    paths = [path for path in sorted({*milvus, *roost}) if milvus[path] != roost[path] and is_comparable(path)]
    return [
        Difference(
            path[0], ".".join(path[1:]), frozenset(milvus[path] - roost[path]), frozenset(roost[path] - milvus[path])
        )
        for path in paths
    ]


def complaints(differences: list[Difference], accepted: list[Accepted]) -> list[str]:
    """Lists the differences that no entry accepts, and the entries that match no difference."""
    found = []
    used = set()
    for difference in differences:
        milvus = set(difference.milvus)
        roost = set(difference.roost)
        for entry in (entry for entry in accepted if entry.covers(difference)):
            of_milvus = {value for value in difference.milvus if matches(value, entry.milvus)}
            of_roost = {value for value in difference.roost if matches(value, entry.roost)}
            if of_milvus or of_roost:
                used.add(entry.reason)
            milvus -= of_milvus
            roost -= of_roost
        if milvus or roost:
            found.append(str(difference))
    stale = [entry for entry in accepted if entry.reason not in used and not entry.timing]
    return found + [f"differs no more: {entry.reason}" for entry in stale]


def listed(nodes: str, life: str, release: str) -> list[Accepted]:
    entries = tomllib.loads((RECORDED / "differences.toml").read_text(encoding="utf-8"))["difference"]
    accepted = [Accepted(**entry) for entry in entries]
    accepted = [entry for entry in accepted if entry.holds_for(release)]
    return [entry for entry in accepted if entry.nodes in ("any", nodes) and entry.life in ("any", life)]


def check(milvus_calls: list[Call], roost_calls: list[Call], nodes: str, release: str) -> None:
    """`nodes` says what Roost's requests went to: real or simulated."""
    differences = compare(milvus_calls, roost_calls, exact_rows=nodes == "real")
    found = complaints(differences, listed(nodes, "long", release))
    assert not found, f"{len(found)} entries of differences.toml are missing or stale:\n" + "\n".join(found)


def check_short_life(milvus_calls: list[Call], roost_calls: list[Call], release: str) -> None:
    """Does not report unused entries as stale, because the configuration determines which are needed."""
    accepted = [replace(entry, timing=True) for entry in listed("real", "short", release)]
    found = complaints(compare(milvus_calls, roost_calls, exact_rows=True), accepted)
    assert not found, f"{len(found)} differences have no entry in differences.toml:\n" + "\n".join(found)
