"""Collects each field's values over all requests of a kind, normalised so that two clusters can be compared.

An id is replaced by what it identifies, such as `<segment>`, a time by its unit, and a file size by `<size>`.
"""

import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from decoding import Request

# The kind of request, and the path to the field.
Field = tuple[str, ...]
Values = dict[Field, set[str]]

UNSET = "unset"
PRESENT = "present"

ID_FIELD = re.compile(r"(collection|partition|segment|index|build|log|replica|db)_?ids?$", re.IGNORECASE)
NODE_FIELD = re.compile(r"(source|target|node)_?id$|serverid", re.IGNORECASE)
SIZE_FIELDS = {"log_size", "memory_size", "index_size", "segment_size", "serialized_size", "mem_size"}
ROW_FIELD = re.compile(r"entries_num|(num|num_of|total|lack_binlog)_rows?|sealed_segment_row_count|field_null_counts")
# Which segments get these requests depends on timing. Any shard matches, as does any row count seen on both sides.
FOR_SOME_SEGMENTS = re.compile(r"LoadSegments|SyncDistribution|JsonKeyIndexJob")
# Their values differ in each run.
OPAQUE_FIELDS = {"msgID", "request_id", "create-producer", "address", "encrypted_password", "sha256_password"}
# The first of these fields tells the elements of a list apart.
NAMING_FIELDS = ("name", "index_name", "fieldID", "field_id", "rt", "domain")
LARGE = 10**9
# Milliseconds since 1970, for the years 2023 to 2036.
PRESENT_DAY = range(1_700_000_000_000, 2_100_000_000_000)
UNITS = {"seconds": 1e-3, "milliseconds": 1, "nanoseconds": 1e6, "timestamp": 2**18}
# The higher bits of a generated primary key come from common.clusterID.
KEY_BITS = 60


def leaves(value: Any, name: str = "") -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict):
        for key, item in value.items():
            yield from leaves(item, name if key.isdigit() else key)
    elif isinstance(value, list):
        for item in value:
            yield from leaves(item, name)
    else:
        yield name, value


def subjects(requests: list[Request]) -> dict[int, set[str]]:
    """Returns what each id identifies. An id that was put into a wrong field gets two subjects, and so stands out."""
    found = defaultdict(set)
    for request in requests:
        for name, value in leaves(request.fields):
            if isinstance(value, int) and value > LARGE and (subject := ID_FIELD.search(name)):
                found[value].add(subject[1].lower())
    return dict(found)


def row_counts(requests: list[Request]) -> set[int]:
    found = (leaf for request in requests for leaf in leaves(request.fields))
    return {int(value) for name, value in found if value and ROW_FIELD.fullmatch(name)}


def label(element: dict[str, Any]) -> str:
    """An unlimited rate gets its own label, so that accepting it as a difference does not also accept a finite rate."""
    name = next((element[key] or 0 for key in NAMING_FIELDS if key in element), "each")
    return f"{name} unlimited" if element.get("r") == sys.float_info.max else str(name)


class Collector:
    def __init__(self, requests: list[Request], other_rows: set[int] | None) -> None:
        """`other_rows` are the other cluster's row counts. If it is None, all row counts compare equal."""
        self.values: Values = defaultdict(set)
        self._subjects = subjects(requests)
        self._other_rows = other_rows
        for request in requests:
            self._kind = request.kind
            self._receiver = request.fields["metadata"].get("serverid")
            self._add((request.kind,), "", request.fields)

    def _add(self, field: Field, name: str, value: Any) -> None:
        if isinstance(value, dict):
            self.values[field].add(PRESENT)
            for key, item in value.items():
                # In a map keyed by id, the values take the field name of the map itself.
                self._add((*field, self._text(key)), name if key.isdigit() else key, item)
        elif isinstance(value, list) and value and isinstance(value[0], dict):
            self.values[field].add(PRESENT)
            for item in value:
                self._add((*field, self._text(label(item))), name, item)
        else:
            self.values[field].add(self._shown(name, value))

    def _shown(self, name: str, value: Any) -> str:
        if value is None:
            return UNSET
        if isinstance(value, list):
            return self._list(name, value)
        if name in OPAQUE_FIELDS or isinstance(value, bytes):
            return "<opaque>"
        if name in SIZE_FIELDS:
            return "<size>"
        if ROW_FIELD.fullmatch(name) and int(value) and self._is_any_count(int(value)):
            return "<rows>"
        if NODE_FIELD.search(name) and int(value) > 0:
            return "<receiver>" if str(value) == self._receiver else "<node>"
        return self._text(str(value))

    def _is_any_count(self, rows: int) -> bool:
        return self._other_rows is None or bool(FOR_SOME_SEGMENTS.search(self._kind) and rows in self._other_rows)

    def _list(self, name: str, items: list[Any]) -> str:
        shown = [self._shown(name, item) for item in items]
        # Column order matters: it is the order in the file. Segment and file counts depend on timing.
        if name != "child_fields":
            shown = sorted(shown if "partition" in name.lower() else set(shown))
        return f"[{' '.join(shown)}]"

    def _text(self, text: str) -> str:
        text = re.sub(r"(?<=-dml_)\d+", "N", text)
        if FOR_SOME_SEGMENTS.search(self._kind):
            text = re.sub(r"(?<=\d)v\d+$", "vN", text)
        return re.sub(r"\d{10,}", lambda digits: self._number(int(digits[0])), text)

    def _number(self, number: int) -> str:
        if number in self._subjects:
            return f"<{'+'.join(sorted(self._subjects[number]))}>"
        units = (f"<{unit}>" for unit, factor in UNITS.items() if int(number / factor) in PRESENT_DAY)
        if unit := next(units, None):
            return unit
        cluster, rest = divmod(number, 2**KEY_BITS)
        if cluster and int(rest / UNITS["timestamp"]) in PRESENT_DAY:
            return f"<key of cluster {cluster:03b}>"
        return str(number)
