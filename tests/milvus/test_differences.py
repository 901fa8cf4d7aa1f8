"""Tests that the request comparison ignores cluster-specific values, and detects all other differences."""

import sys

from calls import Call
from differences import Accepted, compare, complaints
from protocol import request_type

METHOD = "milvus.proto.query.QueryNode/LoadSegments"
# Field 99 with the value 1.
UNKNOWN_FIELD = bytes([0x98, 0x06, 0x01])


def load(first_id: int, node: int = 1, appended: bytes = b"", **changed: object) -> list[Call]:
    collection, partition, segment = range(first_id, first_id + 3)
    log = {"log_path": f"files/insert_log/{collection}/{partition}/{segment}", "log_size": first_id % 1000}
    info = {"segmentID": segment, "partitionID": partition, "binlog_paths": [{"binlogs": [log]}], "num_of_rows": 5}
    request = request_type(METHOD)(collectionID=collection, dst_nodeID=node, infos=[info | changed])
    return [Call("querynode", METHOD, {"serverid": str(node)}, request.SerializeToString() + appended)]


MILVUS = load(471221559477142620)
ID = 471300000000000100


def differing(roost: list[Call]) -> list[str]:
    return [difference.field for difference in compare(MILVUS, roost, exact_rows=True)]


def test_ids_nodes_and_sizes_may_differ() -> None:
    assert differing(load(ID, node=7)) == []


def test_each_other_change_is_a_difference() -> None:
    assert differing(load(ID, num_of_rows=6)) == ["infos.each.num_of_rows"]
    assert differing(load(ID, is_sorted=True)) == ["infos.each.is_sorted"]
    assert differing(load(ID, binlog_paths=[])) == ["infos.each.binlog_paths"]
    assert differing(load(ID, appended=UNKNOWN_FIELD)) == ["#99"]
    assert "infos.each.partitionID" in differing(load(ID, partitionID=ID))
    assert differing([]) == [""]


def test_an_entry_accepts_only_its_values_and_must_be_needed() -> None:
    entry = Accepted("a reason", ["* LoadSegments *"], ["*.num_of_rows"], milvus=["5"], roost=["6"])
    assert complaints(compare(MILVUS, load(ID, num_of_rows=6), exact_rows=True), [entry]) == []
    assert len(complaints(compare(MILVUS, load(ID, num_of_rows=7), exact_rows=True), [entry])) == 1
    assert complaints([], [entry]) == ["differs no more: a reason"]


def test_a_generated_key_keeps_its_cluster() -> None:
    def having(key: int) -> list[Call]:
        return load(ID, flush_time=key)

    assert compare(having(5 << 60 | ID + 50), having(5 << 60 | ID + 90), exact_rows=True) == []
    for other in ID + 50, 3 << 60 | ID + 50:
        assert len(compare(having(5 << 60 | ID + 50), having(other), exact_rows=True)) == 1


def test_a_limit_is_not_accepted_as_an_unlimited_rate() -> None:
    def rates(*more: dict[str, object]) -> list[Call]:
        method = "milvus.proto.proxy.Proxy/SetRates"
        request = request_type(method)(rootLimiter={"limiter": {"rates": [{"rt": "DMLInsert", "r": 1}, *more]}})
        return [Call("proxy", method, {}, request.SerializeToString())]

    entry = Accepted("a reason", ["* SetRates"], ["*.DDL* unlimited"], roost=["present"], timing=True)
    for rate, expected in (sys.float_info.max, 0), (5, 1):
        found = compare(rates(), rates({"rt": "DDLFlush", "r": rate}), exact_rows=True)
        assert len(complaints(found, [entry])) == expected


def test_an_entry_holds_from_its_release_on() -> None:
    releases = ["2.6.9", "2.6.20", "2.6.22", "3.0.0"]
    entry = Accepted("a reason", ["*"], since="2.6.22")
    assert [release for release in releases if entry.holds_for(release)] == ["2.6.22", "3.0.0"]
    entry = Accepted("a reason", ["*"], version="2.6", since="2.6.20")
    assert [release for release in releases if entry.holds_for(release)] == ["2.6.20", "2.6.22"]
