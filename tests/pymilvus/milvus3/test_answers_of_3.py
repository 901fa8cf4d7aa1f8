"""The answers of a real Milvus 3.0.0 under its own coordinators, compared with Roost's on simulated 3.0 nodes.

`recorded/milvus-3.jsonl.xz` has the calls of the two recordings of 2.6, and scenarios with the new methods. They were
answered by Milvus' Go code without its C++ engine. A call is left out if the engine decides it: if 2.6.20 answers it
differently with and without the engine. `recorded/exceptions-3.json` lists the answers that differ, with their reasons.
"""

from test_recorded_answers import recorded, replay, simulated


def test_every_call_is_answered_as_by_milvus_3(tmp_path):
    with simulated(tmp_path, "3.0.0") as milvus:
        replay(milvus, recorded("milvus-3"), "exceptions-3.json")
